# The tests of mod.rs. site.sh has the commands.

only_managed_nodes_follow_the_layers() {
  server
  put default/app/conf.j2 '{{ node.name }}'
  put default/db/conf one
  put default/.recipes/database.toml "$(keys db a db)"
  put default/services.toml "[service.app]\n$(keys app a app)\nafter = ['db']\n[service.db]\nuse = 'database'"
  node a --managed
  node b
  has a < a/app/conf
  reloaded a db app
  reloaded b
  eventually "eccfg service list | tr -s ' ' | grep '^app a ' | has 'yes installed'"

  # Another probe needs no reload, and another command does.
  put a/services.toml "[service.app]\nhealth = ['true']" --wait
  eventually "eccfg service list --node a --json | has healthy"
  reloaded a
  put a/.recipes/database.toml "$(keys db a other)" --wait
  reloaded a other

  # A restart changes nothing, and the machine's own entry wins.
  stop a
  printf '[[service]]\nname = "app"\n%s\n' "$(keys app a own)" > a/etc/agent.toml
  agent a
  put default/app/conf.j2 two --wait
  reloaded a own

  # A service that is no longer declared keeps its files.
  put a/services.toml "[service]\nunset = ['db']" --wait
  has one < a/db/conf
  reloaded a
  eventually "! eccfg service list | grep ^db"

  # A running machine can agree later.
  put b/services.toml "unset = ['service']\n[service.db]\n$(keys db b late)" --wait
  echo 'managed = true' >> b/etc/boot.toml
  eventually 'has late < b/steps'
  is b healthy
}

wait_names_a_log_input_in_use() {
  server
  node a
  fails put default/logd.toml '[log.app]' --wait | has 'a  failed: logd does not run'
  ECCLUSTER_CONFIG=$D/a/etc ECCLUSTER_RUN=$D/a/run "$E" logd run --conf "$D/a/conf" --data "$D/a/logd" --listen 127.0.0.1:0 >> a/log 2>&1 &
  eventually "ECCLUSTER_RUN='$D/a/run' '$E' logd logs"
  put default/logd.toml "[log.app]\ninput = 'syslog:tcp://$LISTEN'" --wait > said 2>&1
  has "warning: a: logd: app: the input tcp://$LISTEN cannot be opened" < said
}

gate_names_mistakes_of_declarations() {
  server
  node a --managed
  refused() { fails put default/services.toml "$1" | has "$2"; }
  refused "[service.a]\nuse = 'nginx'\npakages = []" 'services.toml:3:'
  refused "[service.a]\nuse = 'ngnix'" 'did you mean "nginx"'
  refused "[service.a]\nuse = 'nginx'\nname = 'b'" 'the name of its table'
  refused "[service.a]\npackages = ['exim4-']" 'not the name of a package'
  refused "[service.a]\nunits = ['--all']" 'not the name of a unit'
  refused "[service.a]\ninstall = [{ from = 'a' }]" '"to" is missing'
  refused "[service.a]\nuse = 'nginx'\nafter = ['b']\n[service.b]\nuse = 'bind'\nafter = ['a']" 'cycle among a, b'
  refused "[[service]]\nuse = 'nginx'" 'services.toml:1:'
  refused "[metrics]\nagent = 'everywhere'" 'services.toml:2:'
  fails put default/.recipes/app.toml "[on.debian]\nrelaod = []" | has 'app.toml:2:'

  # The node has not reported this service, and its templates are rendered all the same.
  stop a
  put default/.recipes/app.toml "$(keys app a app)"
  put default/services.toml "[service.app]\nuse = 'app'"
  fails put default/app/conf.j2 '{{ vars.missing }}' | has 'conf.j2:1'
  eccfg bootstrap --clustername default --wc me; rm me/default/.recipes/app.toml
  fails eccfg commit --wc me --delete-all -m Delete | has 'no recipe "app"'
  refused '' 'no entries left'
}

failures_and_reverts_restore_declarations() {
  server
  node a --managed
  mkdir a/app; echo original > a/app/conf
  put default/app/conf ours
  put default/app/more ours --wait
  fails put default/services.toml "[service.app]\n$(keys app a one)\nverify = ['false']" --wait | has 'verify of app'
  has original < a/app/conf
  revert "$(revision)"

  put default/services.toml "[service.app]\n$(keys app a one)" --wait
  first=$(revision)
  has ours < a/app/conf
  : > a/steps
  fails put a/services.toml "[service.app]\n$(keys app a/moved two)\nverify = ['false']" --wait
  reloaded a two one
  test ! -e a/moved/app/conf
  revert "$(revision)"
  fails put a/services.toml "[service.app]\n$(keys misspelt a one)" --wait | has 'without any file'
  revert "$(revision)"

  revert "$first"
  has original < a/app/conf
  test ! -e a/app/more
}

trial_checks_new_services_and_installs_nothing() {
  server
  put default/app/conf one
  put default/services.toml '[service]'
  node a --managed
  eccfg bootstrap --clustername default --wc me
  echo new > me/default/app/new
  fails eccfg try --wc me | has 'to include them, repeat the command with -A'
  rm me/default/app/new
  printf '[service.app]\n%s\ncheck = ["false"]\n' "$(keys app a app)" > me/default/services.toml
  fails eccfg try --wc me --node a | has 'check of app failed'
  echo 'packages = ["eccluster-test-absent"]' >> me/default/services.toml
  eccfg try --wc me --node a | has 'does not install eccluster-test-absent'
  put default/app/conf two --wait
  reloaded a
  test ! -e a/app
}

declarations_and_their_inputs_need_control() {
  server; add_dev
  node a --managed
  stop a
  put default/vars.toml 'port = 1'
  put default/app/conf.j2 '{{ vars.port }}'
  put default/services.toml "[service.app]\n$(keys app a app)\ndata = ['table']"
  put lab/services.toml "[service.tools]\nhealth = ['true']"
  for path in later/services.toml global/services.toml default/.recipes/app.toml a/.accepted default/app/new; do
    fails as_dev put $path '# nothing' | has control
  done
  fails as_dev put default/vars.toml 'port = 2' | has 'service app on a'
  fails as_dev put global/cluster.toml "$(group a lab)" | has 'service tools on a'
  as_dev put default/app/table entry
  agent a
  eventually 'has entry < a/app/table'
}

planted_files_wait_for_acceptance() {
  server; add_dev
  put default/vars.toml "word = 'usual'"
  put default/app/conf.j2 '{{ vars.word }}'
  put default/services.toml "[service.app]\n$(keys app a app)"
  as_dev put a/vars.toml "word = 'planted'"
  enroll a --managed; agent a
  eventually 'eccfg service list 2>&1 | has "without control: a/vars.toml"'
  test ! -e a/app
  has 'not been installed' < a/etc/orders/a/hold
  fails as_dev eccfg service accept a | has control
  eccfg service accept a --list | has 'a: a/vars.toml'
  eccfg service accept a
  is a healthy
  has planted < a/app/conf
  eventually 'test ! -e a/etc/orders/a/hold'

  # The same for a later declaration. A change with control accepts a file too.
  as_dev put default/jobs/job planted --wait
  fails put a/services.toml "[service.jobs]\n$(keys jobs a jobs)" --wait | has default/jobs/job
  test ! -e a/jobs
  put default/jobs/job reviewed --wait
  has reviewed < a/jobs/job
}

variables_change_declarations_only_with_control() {
  server; add_dev
  node a --managed; node b --managed; node c
  put default/app/conf one
  put default/vars.yml 'word: first'
  put default/services.toml "variables = true\n[service.app]\n$(keys app '{{ node.name }}' '{{ word }}')" --wait
  reloaded a first; reloaded b first
  has one < b/app/conf

  put a/vars.yml 'word: second' --wait
  reloaded a second; reloaded b
  fails as_dev put a/vars.yml 'word: planted' | has 'it changes what the service app on a gets from default:a/vars.yml'
  as_dev put a/vars.yml 'word: second\nunused: 1' --wait
  fails put default/vars.yml 'other: 1' | has 'default/services.toml:4: word is undefined (node b)'
  eccfg bootstrap --subcluster default --wc me
  mv me/default/services.toml{,.j2}
  fails eccfg commit -A -m Rename --wc me | has 'services.toml cannot be a template'
  # The servers have judged that change for these templates, so the next declaration needs no acceptance.
  put a/services.toml "[service.app]\nreload = ['sh', '-c', 'echo {{third}} >> $D/a/steps']" --wait
  reloaded a '{{third}}'; reloaded b
}

planted_variables_wait_for_acceptance() {
  server; add_dev
  put default/app/conf one
  put default/vars.yml 'word: usual'
  put default/services.toml "variables = true\n[service.app]\nruns_commands = false\n$(keys app '{{ node.name }}' '{{ word }}')"
  node b --managed
  as_dev put a/vars.yml 'word: planted'
  enroll a --managed; agent a
  eventually 'eccfg service list 2>&1 | has "without control: a/vars.yml"'
  reloaded a
  eccfg service accept a
  is a healthy
  reloaded a planted

  # The same for a later service.
  as_dev put b/vars.yml 'job: planted' --wait
  put default/jobs/job one
  fails put b/services.toml "variables = true\n[service.jobs]\n$(keys jobs b '{{ job }}')" --wait | has 'control: b/vars.yml'
  reloaded b usual
  put b/vars.yml 'job: reviewed' --wait
  reloaded b reviewed

  # And for a service that exists, and begins to use a variable.
  as_dev put b/vars.yml 'job: reviewed\nnext: planted' --wait
  fails put b/services.toml "variables = true\n[service.jobs]\n$(keys jobs b '{{ next }}')" --wait | has 'control: b/vars.yml'
  reloaded b
}

new_node_sends_facts_that_declarations_need() {
  server
  put default/app/conf one
  put default/services.toml "variables = true\n[service.app]\n$(keys app a '{{ ansible_architecture }}')"
  node a --managed
  reloaded a "$(uname -m)"
}

acceptance_covers_later_rings() {
  server; add_dev
  node a --managed; node b --managed
  as_dev put default/app/conf planted --wait
  put .rollout.toml "[[ring]]\nnodes = ['a']" --wait
  put default/services.toml "[service.app]\n$(keys app a app | grep -v ^install)\npaths = ['default/app/**']"
  eventually "eccfg service accept a --list | has 'a: default/app/conf'"
  # The rollout has not reached b, whose target has no such service.
  eccfg service accept b --list | has 'b: default/app/conf'
  eccfg service accept a b
  eventually 'has app < b/steps'
}

ring_gets_an_affected_node_for_a_declaration() {
  server
  node a --managed; node b --managed; node c
  put .rollout.toml "[[ring]]\nnodes = ['c']" --wait
  service="[service.app]\npaths = ['default/app/**']\n$(keys app a app | grep -v ^install)"
  fails put default/services.toml "$service\nverify = ['false']" --wait | has 'verify of app'
  pinned 'app, working copy stay at'
  # One of the two has joined the ring, and the other has never seen the service.
  test "$(grep -l app a/steps b/steps | wc -l)" = 1
}

enrolment_commits_only_harmless_facts() {
  server
  put .templates.toml 'rules = "ansible"'
  put default/app/own.j2 '{{ ansible_architecture }}'
  put default/app/other.j2 "{{ hostvars.b.ansible_architecture | default('none') }}"
  put a/services.toml "[service.app]\n$(keys app a app)"
  node a --managed
  has "$(uname -m)" < a/app/own
  node b --managed
  test ! -e b/conf/b/facts.toml
  has none < a/app/other
  eventually '{ eccfg doctor || :; } | has "eccfg node facts b --commit"'
  eccfg node facts b --commit --wait
  has "$(uname -m)" < a/app/other
}

# Node a has the peers of the manual's example, and b gets a new key.
only_facts_that_change_a_plan_are_outdated() {
  outdated() { eccfg doctor | grep -o 'new facts would.*\|facts-outdated' || :; }
  set_fact() { mkdir -p "$1/etc/facts.d"; echo "$3" > "$1/etc/facts.d/$2.fact"; chmod 644 "$1/etc/facts.d/$2.fact"; }
  server
  put .templates.toml 'rules = "ansible"'
  set_fact a wireguard '{"public_key": "key+a="}'
  set_fact b wireguard '{"public_key": "key+b="}'
  node a --managed
  node b --managed
  eventually 'test -e a/conf/b/facts.toml'
  put a/wireguard/wg0.conf.j2 "$(sed -n '/^{% for peer in/,/^{% endfor/p' "$0/../docs/change/templates.md")"
  put b/motd/name.j2 '{{ facts.hostname }}'
  put b/services.toml "[service.motd]\n$(keys motd b motd)"
  put a/services.toml "[service.wireguard]\n$(keys wireguard a wireguard)" --wait
  has 'PublicKey = key+b=' < a/wireguard/wg0.conf

  # The bridge of a counts only while a template prints it.
  put a/wireguard/bridge.j2 "{{ facts.local.bridge | default('none') }}" --wait
  set_fact a bridge '{"mac": "02:00:00:00:00:02"}'
  set_fact b wireguard '{"public_key": "new+b="}'
  stop a; agent a
  stop b; agent b
  eventually 'outdated | has "change a/wireguard/bridge.j2 on a; the machine differs from a/facts.toml in: local"'
  eventually 'outdated | has "change a/wireguard/wg0.conf.j2 on a; the machine differs from b/facts.toml in: local"'
  put a/wireguard/bridge.j2 '{{ facts.hostname }}' --wait
  eccfg node facts b --commit --wait
  has 'PublicKey = new+b=' < a/wireguard/wg0.conf
  eventually 'test -z "$(outdated)"'
}

replaced_node_holds_until_it_has_its_services() {
  server
  put default/app/conf one
  printf '[[service]]\nname = "app"\n%s\n' "$(keys app a app)" > agent.toml
  enroll a; cp agent.toml a/etc; agent a; is a healthy
  test ! -e a/etc/orders
  stop a; rm -r a
  enroll a; agent a
  eventually 'has "lacks services that a had before: app" < a/etc/orders/a/hold'
  stop a; agent a
  put default/app/conf two --wait
  test -e a/etc/orders/a/hold
  cp agent.toml a/etc
  eventually 'test ! -e a/etc/orders/a/hold'
  has two < a/app/conf
}

# At cluster version 2, `services.toml` was an ordinary file that any committer could write.
upgraded_declarations_wait_for_control() {
  use_previous_release 2
  server; add_dev
  put default/app/conf one
  as_dev put a/services.toml "[service.app]\n$(keys app a app)"
  as_dev put a/.accepted "$(sha256sum < text | cut -c -64)  a/services.toml"
  as_dev put b/services.toml "[service.app]\n$(keys app b app)"
  as_dev put other/services.toml 'of_another_program = 1'
  upgrade_server
  put other/services.toml 'of_another_program = 2'
  for name in a b; do
    enroll $name --managed; agent $name
    eventually "eccfg service list 2>&1 | grep 'without control.*$name/services.toml'"
    reloaded $name
  done
  eccfg service accept a
  put b/services.toml "[service.app]\n$(keys app b changed)"
  is a healthy; is b healthy
  reloaded a app
  reloaded b changed
}

killed_agent_finishes_with_the_new_declaration() {
  server
  put default/app/conf one
  node a --managed
  for point in begun exchanged installed; do
    stop a
    put default/services.toml "[service.app]\n$(keys app a $point)"
    ECCFG_FAULT=agent.$point agent a
    wait $! || :
    agent a; is a healthy
    reloaded a $point
    has one < a/app/conf
  done
}

node_without_servers_takes_a_declaration_back() {
  server
  put default/app/conf one
  put default/db/conf one
  put default/services.toml "[service.app]\n$(keys app a old)"
  node a --managed
  put default/services.toml "[service.app]\n$(keys app a new)\n[service.db]\n$(keys db a db)" --confirm 30s
  eventually 'has db < a/steps'; is a healthy
  stop n1; stop a
  reloaded a old new db
  agent a
  eventually 'has db < a/steps'
  reloaded a old db
  test ! -e a/db/conf
}
