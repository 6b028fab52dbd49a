# The stories of mod.rs. managed/site.sh has further commands. A machine of the pool has its files in a directory such as
# `x`, and the servers choose the name of its node.

# pool [OPTION…]: writes a token of the pool `web` to the file `token`.
pool() { eccfg node token --pool web --network 127.0.0.0/8 "$@" > token; }

# balancer: a server, and the node lb, whose file lists the members. Their service fails with the word BAD in its file,
# hangs with the word HANG, and is not healthy while the machine has the file `cold`.
balancer() {
  server
  put lb/backends/list.j2 "<{{ groups.web | default([]) | sort | join(' ') }}>"
  put lb/services.toml "[service.backends]\n$(keys backends lb backends)"
  put web/app/conf one
  put web/services.toml "[service.app]
    paths = ['web/app/**']
    reload = ['sh', '-c', 'while grep HANG \$EC_WC/web/app/conf; do touch \$EC_WC/../hangs; sleep 0.2; done']
    verify = ['sh', '-c', '! grep BAD \$EC_WC/web/app/conf']
    health = ['sh', '-c', 'test ! -e \$EC_WC/../cold']
    health_interval = '200ms'
    settle = '0s'"
  node lb --managed
}

on() { ECCLUSTER_CONFIG=$D/$1/etc ECCLUSTER_RUN=$D/$1/run "$E" "${@:2}"; }
name() { sed '1d; /END/Q' "$1/etc/identity/cert.pem" | base64 -d | LC_ALL=C grep -aoE 'web-[0-9a-f]{12}' | sed -n 1p; }

# Without units, `join` fails after the enrolment.
enrol() { fails on "$1" join --token-file token "${@:2}" | has 'Joined the pool web'; }
arrive() { enrol "$@"; agent "$1"; }
refused() { fails on refused join --token-file token --timeout 1s | has "$1"; test ! -e refused/etc/identity; }

# backends MACHINE…: waits until the balancer lists these and no others.
backends() {
  local names
  names=$(for machine; do name "$machine"; done | sort | xargs)
  eventually "has '<$names>' < lb/backends/list"
}

# committed PATH: prints the newest content of a file.
committed() {
  if [ -d me ]; then eccfg pull --wc me; else eccfg bootstrap --clustername default --wc me; fi >&2
  cat "me/$1"
}

entries() { committed global/cluster.toml; }
findings() { eccfg doctor --json || :; }
is_silent() { eventually "eccfg node list | grep '^$(name "$1") ' | has silent"; }

member_is_listed_only_while_it_serves() {
  balancer
  pool 2>&1 | has 'can read the repositories default and global, and gets the traffic of the group web'
  arrive x
  backends x
  has 'existing = "replace"' < x/etc/agent.toml
  stat --format %a x/etc/pool-token | has 600

  mkdir y
  touch y/cold
  arrive y
  eventually "eccfg service list --node $(name y) | grep ^app | has failing"
  entries | has 'ready = false'
  eventually "has $(name y) < lb/conf/global/cluster.toml"
  backends x

  # An operator's label outlasts the replacement of the entry.
  entries | sed "/^\[node.$(name y)\]/a labels = ['new']" > text
  eccfg put text global/cluster.toml -m Label
  rm y/cold
  backends x y
  entries | has 'labels = ["new"]'
  eventually "eccfg node list | grep -F 'web-*' | has '2 healthy'"
  eccfg node list --pool web | has "$(name y)"

  # It stays listed while it is sick, because the balancer has checks of its own.
  touch y/cold
  eventually "eccfg service list --node $(name y) | grep ^app | has failing"
  backends x y

  left=$(name y)
  on y leave --json | has '"ending": "removed"'
  test ! -e y/etc/pool-token
  backends x
  entries | fails grep "$left"
  eccfg audit list | grep node.remove | has "$left"
}

token_admits_only_within_its_terms() {
  server
  add_dev
  fails as_dev pool | has 'administrator'
  fails eccfg node token --pool web | has '--network'
  fails eccfg node token --pool Web --network 127.0.0.0/8 | has 'a-z'
  fails pool --group n1 | has 'has the name of a node'
  put db-0242ac110002/motd planned
  fails eccfg node token --pool db --network 127.0.0.0/8 | has 'db-0242ac110002 would count as a member'

  eccfg node token --pool web --network 192.0.2.0/24 --max-members 1 > token
  eccfg audit list | grep pool.token | has admin
  refused '`eccfg node token --pool web --network 192.0.2.0/24 --network 127.0.0.1/32`'
  pool 2>&1 | has 'no longer has 192.0.2.0/24'
  fails pool --group other | has 'are fixed'
  pool
  fails on x join --token-file token --as-server | has 'admits no server'
  fails on x join --token-file token --node x | has 'the servers choose the name'
  enrol x
  refused 'the pool web is full'
  fails eccfg node token --node "$(name x)" | has 'pool'

  # The entry keeps it out of DuraVIP, and it manages no logs.
  entries | sed "/^\[node.$(name x)\]/,\$ s/duravip = false/duravip = true/" > text
  fails eccfg put text global/cluster.toml -m DuraVIP | has 'takes no part in DuraVIP'
  fails put default/logd.toml "[managers.$(name x)]" | has 'cannot be a manager'
  entries | sed 's/^groups = .*/groups = ["web", "db"]/' > text
  fails eccfg put text global/cluster.toml -m Groups | has "$(name x) is a member of the pool web, so the servers set"

  eccfg node remove "$(name x)" 2>&1 | has 'eccfg node token revoke ID'
  for id in $(eccfg node token list | awk '/web-\*/ { print $1 }'); do eccfg node token revoke "$id"; done
  refused 'was revoked'
  eventually 'eccfg audit list | has pool.remove'
}

pool_outlives_the_account_that_made_it() {
  server
  eccfg user add alice --role admin --password-stdin <<< 'a long password'
  ECCFG_USERNAME=alice ECCFG_PASSWORD='a long password' pool
  eccfg user remove alice
  eccfg node token list | grep -F 'web-*' | has alice
  eccfg user made alice | xargs | has 'pool web alice'
  enrol x
}

commit_passes_the_entries_of_a_pool() {
  server
  pool
  enrol x
  entries
  enrol y
  on x leave
  printf '\n[node.planned]\nduravip = false\n' >> me/global/cluster.toml
  eccfg commit --wc me -m 'Plan a machine'
  entries | grep -o '^\[node[^]]*' | sort | xargs | grep -Fx "[node.n1 [node.planned [node.$(name y)"
}

secrets_need_the_administrators_word() {
  balancer
  pool
  arrive x
  backends x
  echo swordfish > password
  eccfg secret set password=password --service keys --group web
  put web/keys/password.j2 "{{ secret('password') }}"
  { committed web/services.toml; echo '[service.keys]'; keys keys x keys | grep -v ^reload; echo "reload = ['true']"; } > text
  fails eccfg put text web/services.toml -m Keys --wait | has '--allow-secrets'
  test ! -e x/keys/password

  pool --allow-secrets 2>&1 | has 'the traffic and the secrets'
  eccfg node retry "$(name x)"
  eventually 'has swordfish < x/keys/password'
}

refused_entry_names_the_template() {
  balancer
  put lb/backends/ports.j2 "{% for name in groups.web | default([]) %}{{ hostvars[name].port }}{% endfor %}" --wait
  pool
  arrive x
  eventually 'findings | has lb/backends/ports.j2'
  backends
  put web/vars.toml 'port = 8000'
  backends x
  has 8000 < lb/backends/ports
  eventually '! findings | grep node-unlisted'
}

others_see_only_addresses_among_facts() {
  balancer
  pool
  arrive x
  backends x
  eventually "committed $(name x)/facts.toml"
  put "$(name x)/facts.toml" "hostname = 'chosen'\ninterfaces = ['eth0']\nlocal = { key = 'reviewed' }
    default_ipv4 = { address = '127.0.0.2', alias = 'chosen' }
    eth0 = { device = 'chosen', ipv6 = [{ address = '::1', scope = 'chosen' }] }"
  put lb/backends/facts.j2 "{{ hostvars[groups.web[0]].ansible_facts | to_json }}" --wait
  for shown in 127.0.0.2 ::1 reviewed; do has $shown < lb/backends/facts; done
  fails grep chosen lb/backends/facts
  put web/own.j2 '{{ ansible_hostname }}'
  committed web/own.j2
  eccfg render --wc me own --node "$(name x)" | has chosen
}

cidr_refuses_a_departed_member() {
  balancer
  pool
  enrol x
  enrol y
  cp -rL x/etc/identity kept
  ECCLUSTER_CONFIG=$D/lb/etc ECCLUSTER_RUN=$D/lb/run \
    "$E" cidr run --server "$ECCFG_SERVER" --data "$D/lb/cidr" --listen "$DAEMON" >> lb/log 2>&1 &
  ask="curl -sS --noproxy '*' --cacert $ECCFG_CA --cert kept/cert.pem --key kept/key.pem --connect-to ::$DAEMON"
  eventually "$ask --fail https://lb/cluster/interfaces"
  on x leave
  for path in cluster/interfaces series; do eventually "$ask https://lb/$path | has 'has no entry'"; done
}

start_proxy() {
  printf 'Listen 127.0.0.1\nPort %s\nTimeout 600\n' "${DAEMON#*:}" > proxy/conf
  tinyproxy -d -c proxy/conf >> proxy/log &
  echo $! > proxy/pid
}

outage_of_a_proxy_removes_no_member() {
  ip link set lo up
  mkdir proxy
  start_proxy
  balancer
  pool --remove-after 10s
  for machine in x y; do arrive $machine --proxy "$DAEMON"; done
  arrive direct
  backends x y direct
  former=$(name x)

  stop proxy
  stop direct
  # That takes longer than the pool's time.
  is_silent x
  eventually "findings | has 'all members behind the proxy or gateway 127.0.0.1 are silent'"
  backends x y

  # Once x is back, the silence of y counts, from the beginning.
  stop y
  start_proxy
  eventually '! findings | grep pool-unreachable'
  entries | has "$(name y)"
  backends x
  name x | has "$former"
}

entries_pass_a_hold_and_a_pause() {
  balancer
  pool
  arrive x
  backends x
  put .rollout.toml "[[ring]]\nnodes = ['$(name x)']\nhold = '1h'" --wait
  put web/app/conf two --first-ring
  eccfg rollout pause
  arrive y
  backends x y
  has one < y/conf/web/app/conf

  # The pin of the change leaves the entries alone.
  eccfg rollout abort
  eventually 'has one < x/conf/web/app/conf'
  arrive z
  backends x y z
  on y leave
  backends x z
}

entries_wait_behind_a_commit_to_global() {
  balancer
  node a
  pool
  put .rollout.toml "[[ring]]\nnodes = ['a']\nhold = '1h'" --wait
  put global/motd one --first-ring
  arrive x
  eventually "entries | has $(name x)"
  eventually "eccfg node list --pool web --json | has unlisted"
  backends

  # The pin holds the user's commit back, and not the entry.
  eccfg rollout abort
  backends x
  eventually 'test ! -e a/conf/global/motd'
}

ring_replaces_a_member_that_has_left() {
  balancer
  pool
  arrive x
  arrive y
  backends x y
  put .rollout.toml "[[ring]]\nnodes = ['$(name x)']\nhold = '5s'" --wait
  put web/app/conf two --first-ring
  change=$(revision)
  on x leave
  eccfg wait "$change" --all-rings
  has two < y/conf/web/app/conf
  backends y
}

failure_of_a_member_stops_a_rollout() {
  balancer
  pool
  arrive x
  arrive y
  backends x y
  put .rollout.toml "[[ring]]\nnodes = ['$(name x)']" --wait
  fails put web/app/conf BAD --wait | has 'verify of app failed'
  eccfg rollout | has 'Pinned in default: app'
  has one < y/conf/web/app/conf
  backends x y
}

silent_member_is_removed_and_enrols_again() {
  balancer
  pool --remove-after 10s
  arrive x
  arrive y
  backends x y
  former=$(name x)
  committed "$former/facts.toml" | has hostname
  committed "$former/facts.toml" | fails grep -P '^address = "(?!127\.)'

  # An operator has removed y.
  removed=$(name y)
  eccfg node remove "$removed"
  eventually "has 'an operator has removed' < y/log"
  name y | has "$removed"
  has "with the pool's token" < y/log
  fails grep 'enroll --replace' y/log

  kill -STOP "$(cat x/pid)"
  backends
  eventually "fails committed $former/facts.toml"
  eccfg audit list | grep "$former" | has 'it was silent'
  kill -CONT "$(cat x/pid)"
  eventually "test \$(name x) != $former"
  backends x
  eccfg wait
}

silence_counts_only_against_a_fetched_change() {
  balancer
  pool --max-members 2
  arrive x
  arrive y
  backends x y
  stop x
  put web/app/conf HANG
  change=$(revision)
  eventually 'test -e y/hangs'
  stop y
  is_silent x
  is_silent y
  fails eccfg wait "$change" --timeout 5s > said
  has "$(name y)" < said
  fails grep "$(name x)" said
  findings | has pool-member-silent
  findings | fails grep node-silent

  # The member that has failed counts for a fix. In a retry it does not, and silent members leave their places to new ones.
  fails put web/app/conf three --wait | has 'eccfg rollout retry'
  eccfg rollout retry --wait
  arrive z
  backends x y z
}

silent_canary_stays_as_evidence() {
  balancer
  pool --remove-after 10s
  arrive x
  arrive y
  backends x y
  put .rollout.toml "[[ring]]\nnodes = ['$(name x)']\nhold = '1h'" --wait
  put web/app/conf two --first-ring
  stop x
  eventually "eccfg rollout | has 'it is silent'"
  backends y
  has one < y/conf/web/app/conf
}

silence_is_not_counted_in_an_outage() {
  balancer
  pool --remove-after 10s
  arrive x
  backends x
  stop lb
  stop x
  # That takes longer than the pool's time.
  is_silent x
  entries | has "$(name x)"
  eventually "findings | has 'most nodes outside of it are silent too'"
  agent lb
  backends
}

rotation_of_the_ca_ends_the_token() {
  server
  pool
  eccfg cluster rotate-ca 2>&1 | has 'this ends the tokens of these pools'
  refused 'has not joined the pool'
  eventually 'findings | has pool-token-ends'
  eccfg node token list | has '(ended)'
  eccfg cluster rotate-ca --finish --yes
  pool
  eventually '! findings | grep pool-token-ends'
  enrol x
}

# source/stories.sh has the commands of a project.
deployments_leave_the_members_alone() {
  balancer
  pool
  project
  deploy
  arrive x
  backends x
  write web/app/conf two
  save Second
  deploy
  has two < x/conf/web/app/conf
  committed "$(name x)/facts.toml" | has hostname

  stop x
  is_silent x
  write web/app/conf three
  save Third
  deploy
  backends x
}
