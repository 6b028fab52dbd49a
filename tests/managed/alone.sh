# The tests of mod.rs in which one service fails and others go on. site.sh has the commands.

# service NAME NODE: its table. It logs its reloads with its name, and the word BAD in a file fails its verify.
service() {
  echo "[service.$1]"
  keys "$1" "$2" "$1"
  echo "verify = ['sh', '-c', '! grep -r BAD $D/$2/$1']"
}

# web_and_mail [MORE TABLES]: a server, and the healthy managed node a.
web_and_mail() {
  server
  for name in web mail app; do put default/$name/conf one; done
  put a/services.toml "$(service web a)\n$(service mail a)\n${1:-}"
  node a --managed
  eccfg wait
  : > a/steps
}

# canary HOLD: the nodes a and b, and a ring with the first.
canary() {
  put b/services.toml "$(service web b)\n$(service mail b)"
  node b --managed
  put .rollout.toml "[[ring]]\nnodes = ['a']\nhold = '$1'" --wait
}

# in_hold PATH TEXT: a rollout of this file in its hold. It has been restarted, so further commits wait for it.
in_hold() {
  put "$1" "not $2" --first-ring
  put "$1" "$2" --first-ring
}

# pinned TEXT: waits for a stop with these words.
pinned() { eventually "eccfg rollout | sed -n '/^Pinned in/,\$p' | has '$1'"; }

failed_service_holds_back_only_its_ties() {
  web_and_mail "$(service app a)\nafter = ['web']"
  tolerate_failures
  fails put default/web/conf BAD --wait | has 'verify of web failed'
  bad=$(revision)
  reloaded a web web

  # The failed files are not loaded again for the commit of another service.
  put default/mail/conf two --wait 2>&1 | has 'another change has failed'
  has two < a/mail/conf
  reloaded a mail
  fails eccfg wait | has "$bad of default"
  fails put default/app/conf two --wait | has "blocked by $bad"
  eventually "eccfg node list | has 'app waits for web'"

  # One commit arrives whole or not at all.
  eccfg bootstrap --clustername default --wc me
  echo three > me/default/mail/conf
  echo three > me/default/web/more
  fails eccfg commit --wc me --add-all -m Both --wait | has "blocked by $bad"
  both=$(revision)
  fails put default/mail/more four --wait | has "mail waits for web, because $both of default changes both"
  has two < a/mail/conf

  put default/web/conf mended --wait
  cat a/{web,mail,app}/conf | xargs | has 'mended three two'
  eccfg wait
}

# counts PAGE PATTERN: what a page of the console counts after the first match of the pattern, which is without blanks.
counts() {
  curl --silent --show-error --fail --cacert "$ECCFG_CA" --user "admin:$(cat n1/data/admin-password)" \
    --header 'Accept: application/json' "https://$LISTEN$1" | tr -d ' "\n' | grep -oP "$2.*?\Khealthy:.*?]" | sed -n 1p
}

console_agrees_with_the_commands() {
  web_and_mail
  tolerate_failures
  fails put default/web/conf BAD --wait
  bad=$(revision)
  put default/mail/conf two --wait
  eccfg rollout | has 'is done, but another change has failed on 1 of its nodes'
  counts / message:Changedefault/mail/conf | has 'healthy:1,failed:0,pinned:0,blocked:0'
  counts / message:Changedefault/web/conf | has 'healthy:0,failed:1,pinned:0,blocked:0'
  fails put default/web/more two --wait
  counts /rollouts/default rollouts: | has "healthy:0,failed:0,pinned:0,blocked:1,blocked_by:[${bad}ofdefault]"
}

console_preview_names_what_a_correction_lets_in() {
  web_and_mail "$(service app a)\nafter = ['web']"
  tolerate_failures
  fails put default/web/conf BAD --wait
  bad=$(revision)
  fails put default/app/conf two --wait
  browse() { curl --silent --show-error --fail --cacert "$ECCFG_CA" -b jar -c jar "https://$LISTEN$1" "${@:2}"; }
  token_of() { browse "$1" | grep -oP 'name="csrf" value="\K[^"]*' | sed -n 1p; }
  browse /login --data "username=admin" --data-urlencode "password=$(cat n1/data/admin-password)"
  preview_of() {
    browse /configuration/default/edit --data "csrf=$(token_of /)&base=$(revision | tr -d r)&path=$1&to=$1&text=new&step=check"
  }
  preview_of default/mail/conf | grep "On a, app runs $bad of default" | has 'It waits for web.'
  preview_of default/web/conf | has 'If this change corrects web, app can follow.'
}

each_service_shows_its_own_revision() {
  web_and_mail "health = ['true']\n$(service app a)\nhealth = ['true']"
  listed() { eventually "eccfg service list | tr -s ' ' | grep -E '^$1'"; }
  put default/app/conf two --wait
  good=$(revision)
  fails put default/app/conf BAD --wait
  put default/mail/conf two --wait
  newest=$(revision)
  listed "app a default ${good#r}, global [0-9]+ no healthy"
  listed "mail a default ${newest#r}, global [0-9]+ yes healthy"
  eccfg node list | has "default ${good#r} to ${newest#r}, global"

  # A newer revision concerns only the services that it changes.
  stop a
  put default/web/conf two
  listed "web a default ${newest#r}, global [0-9]+ no"
  listed "mail a default ${newest#r}, global [0-9]+ yes"
}

new_node_gets_the_services_that_work() {
  server
  put default/web/conf BAD
  put default/mail/conf one
  put default/app/conf one
  put default/services.toml "$(service web a)\n$(service mail a)\n$(service app a)\nafter = ['web']"
  enroll a --managed; agent a
  eventually "eccfg node list | has 'app waits for web'"
  has one < a/mail/conf
  test ! -e a/web/conf
  test ! -e a/app/conf
  has 'not been installed' < a/etc/orders/a/hold
  put default/web/conf mended --wait
  has one < a/app/conf
  eventually 'test ! -e a/etc/orders/a/hold'
}

revert_changes_only_its_own_service() {
  web_and_mail "$(service app a)"
  put default/web/conf two --wait
  page=$(revision)
  echo 'by hand' > a/app/conf
  stop a
  put default/app/conf two
  put a/services.toml "$(service web a)\n$(service mail a | sed "s/from = 'mail'/from = 'mial'/")\n$(service app a)"
  eccfg revert --commit "$page" --repo default
  agent a
  eventually 'has one < a/web/conf'
  has one < a/mail/conf
  has 'by hand' < a/app/conf

  # The removal of a service stays a removal.
  put default/web/conf three --wait
  page=$(revision)
  stop a
  put a/services.toml "$(service web a)"
  eccfg revert --commit "$page" --repo default
  agent a
  eccfg wait
  cat a/{web,mail}/conf | xargs | has 'one one'
}

killed_agent_finishes_a_partial_update() {
  web_and_mail
  tolerate_failures
  # The first try of each update ends with the plan of web.
  fails put a/services.toml "$(service web a | sed "s/from = 'web'/from = 'none'/")\n$(service mail a)" --wait
  for point in begun exchanged installed recorded; do
    stop a
    put default/mail/conf $point
    ECCFG_FAULT=agent.$point agent a
    wait $! || :
    agent a
    eccfg wait "$(revision)"
    cat a/{web,mail}/conf | xargs | has "one $point"
    reloaded a mail
  done
  fails eccfg wait | has 'web would be left without any file'
}

stopped_rollout_pins_only_the_failed_service() {
  web_and_mail
  canary 1h
  in_hold default/mail/conf two
  # These two wait, and form the next rollout.
  put default/web/conf 'BAD and private'
  bad=$(revision)
  put default/mail/more kept
  eccfg rollout promote
  pinned "web stays at r$((${bad#r} - 1)) on all nodes"
  eventually 'has kept < a/mail/more'
  has one < a/web/conf
  fails eccfg wait "$bad" --first-ring | has "commit a fix, or run \`eccfg revert --commit $bad\`"
  pinned "It holds back $bad of default by admin"
  eventually 'examine; has rollout-stopped < findings'
  has 'verify of web failed' < findings
  fails grep private findings

  eventually "eccfg rollout | has '1 of 1 healthy'"
  eccfg rollout promote
  put default/web/conf mended --first-ring --skip-holds
  eccfg wait --all-rings
  cat b/{web/conf,mail/more} | xargs | has 'mended kept'
  eccfg rollout "$bad" | has 'is replaced'
}

waiting_correction_gets_its_own_try() {
  web_and_mail
  canary 0s
  stop a
  put default/web/conf BAD
  put default/web/conf mended
  agent a
  eccfg wait --all-rings
  has mended < b/web/conf
  eccfg log --repo default --limit 1 | has 'Change default/web/conf'
}

blocked_canary_is_replaced_by_another_node() {
  web_and_mail "$(service app a)\nafter = ['web']"
  put b/services.toml "$(service web b)\n$(service app b)"
  put c/services.toml "$(service app c)"
  node b --managed
  node c --managed
  echo 'by hand' > a/web/conf
  fails put default/web/conf two --wait
  put .rollout.toml "[[ring]]\nnodes = ['a']\nhold = '1h'" --wait

  # On the canary, app waits behind web.
  put default/app/conf two
  eventually "eccfg rollout | has 'can test the change of app, so b joins it'"
  eventually 'has two < b/app/conf'
  cat {a,c}/app/conf | xargs | has 'one one'
  eccfg rollout promote
  eventually 'has two < c/app/conf'
}

canary_that_had_failed_proves_nothing() {
  web_and_mail
  put b/services.toml "$(service web b)\n$(service mail b)"
  node b --managed
  echo 'by hand' > a/web/conf
  fails put default/web/conf two --wait
  put .rollout.toml "[[ring]]\nnodes = ['a']" --wait
  put default/web/conf three
  eventually 'has three < b/web/conf'
  eventually "eccfg rollout | has 'is not healthy on 1 of its nodes'"
}

service_that_fails_everywhere_tests_its_fix() {
  web_and_mail
  put b/services.toml "$(service web b)\n$(service mail b)"
  node b --managed
  fails put default/web/conf BAD --wait
  put .rollout.toml "[[ring]]\nnodes = ['a']\nhold = '1h'\ntimeout = '10s'" --wait
  in_hold default/mail/conf two
  # These two wait, and form the next rollout.
  put default/web/conf 'BAD again'
  put default/mail/more kept
  eccfg rollout promote
  pinned 'a: verify of web failed'
  eventually 'has kept < a/mail/more'
  fails grep -r again b/log
}

canary_keeps_its_dependants_healthy() {
  web_and_mail "$(service app a)\nafter = ['web']\nhealth = ['sh', '-c', '! grep -q deadly $D/a/web/conf']\nhealth_interval = '50ms'"
  canary 1h
  eventually "eccfg service list --node a | grep ^app | has healthy"
  in_hold default/mail/conf two
  # These two wait, and form the next rollout.
  put default/web/conf deadly
  put default/mail/more kept
  eccfg rollout promote
  eventually "eccfg rollout | has 'health of web failed: app, which comes after it'"
  pinned 'web stays at'
  eventually "cat {a,b}/web/conf a/mail/more | xargs | has 'one one kept'"
}

corrected_revision_fails_without_rings_too() {
  web_and_mail "$(service app a)\ncheck = ['test', '!', '-e', '$D/broken']"
  for correction in one two; do
    fails put default/web/conf BAD --wait
    bad=$(revision)
    fails put default/web/$correction waits --wait
    waiting=$(revision)
    put default/web/conf $correction --wait
    fails eccfg wait "$bad" | has "has failed, and the nodes get revision $(revision | tr -d r) instead"
    # The cause of its failure was in another file.
    eccfg wait "$waiting"
  done

  # A revision that has run stays healthy when its lines change.
  touch broken
  fails put default/app/conf two --wait
  retried=$(revision)
  rm broken
  eccfg node retry a
  put default/app/conf three --wait
  eccfg wait "$retried"
}

reverted_revision_is_never_healthy() {
  web_and_mail
  fails put default/web/conf BAD --wait
  revert "$(revision)"
  fails eccfg wait r$(($(revision | tr -d r) - 1)) | has "$(revision) by admin"
  put default/web/conf two --wait
  good=$(revision)
  revert "$good"
  fails eccfg wait "$good" | has "reverts $good of default"
  revert "$(revision)"
  eccfg wait "$good"

  # A push brings the revert among other commits.
  put default/mail/conf two --wait
  good=$(revision)
  export GIT_SSL_CAINFO=$ECCFG_CA GIT_{AUTHOR,COMMITTER}_{NAME,EMAIL}=dev
  eccfg user add pusher --role admin --password-stdin <<< a-long-password
  git clone "https://pusher:a-long-password@$LISTEN/default.git" clone
  git -C clone revert --no-edit HEAD
  echo more > clone/default/web/conf
  git -C clone commit --all -m More
  git -C clone push
  fails eccfg wait "$good" | has "reverts $good of default"
}

each_failed_service_has_its_remedy() {
  web_and_mail "$(service app a)"
  echo 'by hand' | tee a/{mail,app}/conf
  fails put default/web/conf BAD --wait
  bad=$(revision)
  fails put default/mail/conf two --wait | has 'eccfg node discard a mail'
  eventually "fails eccfg doctor | has 'eccfg node discard a mail'"
  fails eccfg doctor | has "eccfg revert --commit $bad"
  eccfg node discard a mail
  eventually 'has two < a/mail/conf'
  has 'by hand' < a/app/conf
}

discard_loads_a_bad_change_only_once() {
  web_and_mail
  echo 'by hand' > a/web/conf
  fails put default/web/conf BAD --wait | has 'eccfg node discard a web'
  eccfg node discard a web
  put default/mail/conf two --wait
  [ "$(grep -c 'step="verify" ok=false' a/log)" = 1 ]
  has one < a/web/conf
}

canary_has_to_stay_healthy() {
  web_and_mail "health = ['sh', '-c', '! grep -q deadly $D/a/mail/conf']\nhealth_interval = '50ms'"
  canary 1h
  mail_is a healthy
  put default/mail/conf deadly
  eventually "eccfg rollout | has 'health of mail failed'"
  eventually 'has one < a/mail/conf'
  has one < b/mail/conf
}

failure_before_an_update_pins_nothing() {
  web_and_mail "health = ['test', '!', '-e', '$D/dead']\nhealth_interval = '1h'\nhealth_fall = 1"
  canary 0s
  mail_is a healthy
  touch dead
  put default/mail/conf two
  eventually 'has two < b/mail/conf'
  eventually "eccfg rollout | has 'is not healthy on 1 of its nodes'"
  eccfg service list --node a | grep ^mail | has failing
  has two < a/mail/conf
}

slow_failures_before_an_update_pin_nothing() {
  web_and_mail "health = ['sh', '-c', 'test ! -e $D/dead || ! sleep 0.4']\nhealth_interval = '1h'\nhealth_fall = 5
check = ['test', '!', '-e', '$D/dead']"
  canary 0s
  mail_is a healthy
  touch dead
  put default/mail/conf two
  eventually "eccfg rollout | has 'is not healthy on 1 of its nodes'"
  has two < b/mail/conf
}

# mail_node NAME INTERVAL: a node whose mail fails `verify` and `health` while NAME/dead exists, and `health` with NAME/ill.
# If STEP is `check`, that fails in place of `verify`. `health` first sleeps for the seconds in NAME/delay.
mail_node() {
  local lives="test ! -e $D/$1/dead"
  local delay="test ! -e $D/$1/delay || xargs sleep < $D/$1/delay"
  put "$1/services.toml" "[service.mail]\n$(keys mail "$1" mail)\nhealth_interval = '$2'\nhealth_fall = ${FALL:-1}
${STEP:-verify} = ['sh', '-c', '$lives && ! grep -r BAD $D/$1/mail']
health = ['sh', '-c', '$delay; $lives && test ! -e $D/$1/ill && ! grep -r deadly $D/$1/mail']"
  node "$1" --managed
  mail_is "$1" healthy
}
mail_is() { eventually "eccfg service list --node $1 | grep ^mail | has $2"; }

# mail_needs_a_database INTERVAL [HOLD [FURTHER_NODES]]: the canary a, and b.
mail_needs_a_database() {
  server
  put default/mail/conf one
  for name in a b ${3:-}; do mail_node "$name" "$1"; done
  put .rollout.toml "[[ring]]\nnodes = ['a']\nhold = '${2:-0s}'" --wait
}

# commit_survives BROKEN_NODE OTHER_NODE
commit_survives() {
  put default/mail/conf two
  eventually "has two < $2/mail/conf"
  eventually "eccfg rollout | has 'is not healthy on 1 of its nodes'"
  fails eccfg wait --all-rings | has "${STEP:-verify} of mail failed"
  has one < "$1/mail/conf"
  has two < "$2/mail/conf"

  rm "$1/dead"
  eccfg node retry "$1"
  eventually "has two < $1/mail/conf"
}

canary_that_just_broke_pins_nothing() {
  mail_needs_a_database 1h
  touch a/dead
  commit_survives a b
}

broken_node_of_the_last_ring_pins_nothing() {
  mail_needs_a_database 200ms
  touch b/dead
  mail_is b failing
  commit_survives b a
}

last_node_that_just_broke_pins_nothing() {
  FALL=5 mail_needs_a_database 1h
  touch b/dead
  commit_survives b a
}

# hanging_service_pins_nothing HANGING_NODE OTHER_NODE
hanging_service_pins_nothing() {
  FALL=3 mail_needs_a_database 1h
  echo 600 > "$1/delay"
  touch "$1/dead"
  put default/mail/conf two
  eventually "eccfg rollout | has 'is not healthy on 1 of its nodes'"
  cat {"$1","$2"}/mail/conf | xargs | has 'one two'
}
hanging_canary_pins_nothing() { hanging_service_pins_nothing a b; }
hanging_last_node_pins_nothing() { hanging_service_pins_nothing b a; }

late_answer_excuses_no_bad_commit() {
  mail_needs_a_database 1h
  echo 3 > a/delay
  : > b/steps
  put default/mail/conf deadly
  eventually 'examine; has rollout-stopped < findings'
  eventually 'has one < a/mail/conf'
  test ! -s b/steps
}

two_nodes_that_just_broke_pin_nothing() {
  FALL=5 mail_needs_a_database 1h 0s c
  touch a/dead b/dead
  # A late answer is no outage, so c can test the commit.
  echo 3 > c/delay
  put default/mail/conf two
  eventually "eccfg rollout | has 'is not healthy on 2 of its nodes'"
  cat {a,b,c}/mail/conf | xargs | has 'one one two'
}

shared_outage_spreads_no_untested_commit() {
  FALL=5 mail_needs_a_database 1h 1h 'c d'
  touch {a,b,c,d}/dead
  put default/mail/conf two
  pinned 'mail stays at'
  # The ring may borrow b.
  reloaded c mail
  reloaded d mail
}

canary_that_breaks_a_later_node_is_pinned() {
  mail_needs_a_database 1h
  ln -s "$D/a/mail/new" b/dead
  put default/mail/new file
  pinned 'mail stays at'
  eventually 'test ! -e a/mail/new'
}

# A good commit, which b refuses because its database is down.
commit_during_an_outage() {
  STEP=check mail_needs_a_database 200ms
  touch b/dead
  mail_is b failing
  put default/mail/conf two
}

commit_for_one_failing_node_is_pinned_until_its_retry() {
  commit_during_an_outage
  eventually "eccfg rollout | has 'is not healthy on 1 of its nodes'"

  # No other node can test it, so the failing one counts.
  fails put b/mail/more kept --wait | has 'check of mail failed'
  pinned 'mail stays at'

  rm b/dead
  mail_is b healthy
  eccfg node retry b
  has kept < b/mail/more
}

earlier_rollout_names_the_nodes_that_lack_it() {
  commit_during_an_outage
  local refused shared
  refused=$(revision)
  eventually "eccfg rollout | has 'is not healthy on 1 of its nodes'"
  put global/mail/more shared
  shared=$(eccfg log --repo global --limit 1 | grep -o -m1 '^r[0-9]*')
  eventually "eccfg rollout --repo global | has 'is not healthy on 1 of its nodes'"
  put a/mail/own file --wait

  eventually "eccfg rollout $refused | has 'b  failed: check of mail failed'"
  eccfg rollout "$refused" | has 'is not healthy on 1 of its nodes'
  eccfg rollout "$shared" --repo global | has 'of global in default is not healthy on 1 of its nodes'
  eccfg rollout "$shared" --repo global --json | has '"b":'

  eccfg subcluster copy default second
  put global/motd later
  without_rings() { eccfg rollout "$shared" --repo global --json | grep -c '"rings": *\[\]'; }
  eventually 'without_rings | has 2'
  eccfg rollout "$shared" --repo global | has 'of global in second is done'
  eventually "eccfg rollout $shared --repo global | has 'of global in default is not healthy on 1 of its nodes'"
  eccfg rollout "$shared" --repo global --json | grep -c '"b":' | has 1
}

doctor_names_all_commits_that_waited() {
  commit_during_an_outage
  good=$(revision)
  fails eccfg wait --all-rings
  put .rollout.toml '[[ring]]\nmax_failed = 1000'
  put b/mail/more deadly
  bad=$(revision)
  eventually "eccfg rollout | has 'Revision ${bad#r} of default is not healthy on 1 of its nodes'"

  rm b/dead
  mail_is b healthy
  fails eccfg node retry b
  eventually 'test ! -e b/mail/more'
  eventually "examine; grep 'Any of' findings | grep '$good of default' | has '$bad of default'"
}

retry_shows_why_a_service_fails_now() {
  web_and_mail "health = ['sh', '-c', '! cat $D/outage']\nhealth_interval = '50ms'"
  tolerate_failures
  echo 'old reason' > outage
  mail_is a failing
  echo 'new reason' > outage
  fails put default/mail/conf two --wait
  eccfg node retry a 2>&1 | has 'a: mail is failing: health failed: new reason'
}

outage_of_the_later_nodes_stops_a_rollout() {
  mail_needs_a_database 200ms 0s c
  put .rollout.toml "[[ring]]\nnodes = ['a']\nhold = '5s'\ntimeout = '10s'" --wait
  for name in b c; do ln -s "$D/a/mail/new" $name/ill; done
  put default/mail/new file
  pinned 'no node of the ring others has proven the change of mail'
  for name in b c; do mail_is $name healthy; done
}

recovery_of_the_later_nodes_ends_a_rollout() {
  mail_needs_a_database 200ms 0s c
  for name in b c; do ln -s "$D/a/mail/new" $name/ill; done
  put default/mail/new file
  eventually "eccfg rollout | has 'b, c: mail is failing'"
  rm b/ill c/ill
  eccfg wait --all-rings --timeout 2m
}

pending_probe_is_not_called_a_failure() {
  web_and_mail "health = ['sh', '-c', 'while test -e $D/hang; do sleep 0.05; done']\nhealth_timeout = '5m'"
  tolerate_failures
  fails put default/web/conf BAD --wait
  touch hang
  put default/mail/conf two
  eventually "fails eccfg wait --timeout 1s | has 'pending: the health check of mail'"
  rm hang
  fails eccfg wait | has 'verify of web failed'
}

repair_during_a_hold_pins_nothing() {
  mail_needs_a_database 1h 1h
  touch a/dead
  put default/mail/conf two
  eventually 'has two < b/mail/conf'
  mail_is a failing
  # A new agent probes at once, and tries the update again.
  stop a
  rm a/dead
  agent a
  mail_is a healthy
  eventually 'has two < a/mail/conf'
  eccfg rollout promote
  eccfg wait --all-rings
  has two < b/mail/conf
}

outage_during_a_rollout_counts() {
  mail_needs_a_database 200ms 1h
  put default/mail/conf two --first-ring
  touch b/dead
  mail_is b failing
  eccfg rollout promote
  eventually 'has one < a/mail/conf'
}

restart_excuses_no_failed_rollback() {
  mail_needs_a_database 200ms 0s c
  put a/services.toml "[service.mail]\n$(keys mail a mail)\nhealth_interval = '200ms'\nhealth_fall = 1
verify = ['sh', '-c', 'grep two $D/a/mail/conf && touch $D/a/dead $D/tried; test ! -e $D/a/dead']
health = ['test', '!', '-e', '$D/a/dead']" --wait
  eccfg wait --all-rings
  put .rollout.toml "[[ring]]\nnodes = ['a', 'b']\nmax_failed = 1\nhold = '1h'" --wait
  eccfg wait --all-rings
  : > c/steps
  put default/mail/conf two
  eventually "eccfg rollout | has 'verify of mail failed'"
  eventually 'has two < b/mail/conf'
  mail_is a failing

  stop a
  rm tried
  agent a
  eventually 'test -e tried && has one < a/mail/conf'
  eventually "eccfg rollout | has 'verify of mail failed'"
  touch b/ill
  pinned 'mail stays at'
  reloaded c
}

unrecorded_failed_rollback_survives_a_restart() {
  server
  put default/mail/conf one
  put a/services.toml "[service.mail]\n$(keys mail a mail)\nverify = ['test', '!', '-e', '$D/dead']"
  node a --managed
  eccfg wait
  rm -f a/data/health.json
  mkdir a/data/health.json
  touch dead
  fails put default/mail/conf two --wait
  fails put default/mail/conf one --wait

  stop a
  rmdir a/data/health.json
  agent a
  eventually 'has "verify of mail failed" < a/data/health.json'
  put default/other unrelated --wait
  is a failed
  rm dead
  eccfg node retry a
  is a healthy
}

damaged_record_hides_no_failed_rollback() {
  server
  for name in web mail; do put default/$name/conf one; done
  put a/services.toml "$(service web a)\n[service.mail]\n$(keys mail a mail)\nverify = ['test', '!', '-e', '$D/dead']"
  node a --managed
  eccfg wait
  touch dead
  fails put default/mail/conf two --wait
  fails put default/mail/conf one --wait

  # At its start, the agent tries only the failed service again.
  for loss in 'truncate --size 20' rm; do
    stop a
    : > a/steps
    $loss a/data/health.json
    agent a
    eventually 'has mail < a/steps'
    put default/other "$loss" --wait
    is a failed
    fails grep web a/steps
  done

  rm dead
  eccfg node retry a
  stop a
  : > a/steps
  rm a/data/health.json
  agent a
  put default/web/conf two --wait
  is a healthy
  reloaded a web
}

lost_inventory_leaves_no_deleted_file() {
  web_and_mail
  for loss in 'truncate --size 20' rm; do
    put default/web/old one --wait
    stop a
    $loss a/data/installed.json
    eccfg revert --commit "$(revision)" --repo default
    : > a/steps
    agent a
    eccfg wait
    test ! -e a/web/old
    reloaded a web
  done
}

lost_record_makes_no_first_installation() {
  web_and_mail
  eccfg secret set pw --generate --service web --node a
  put default/web/pw.j2 '{{ secret("pw") }}' --wait
  for loss in 'truncate --size 20' rm; do
    stop a
    $loss a/data/state.json
    put default/web/conf BAD
    : > a/steps
    agent a
    fails eccfg wait | has 'rolled back to the previous revision'
    revert "$(revision)"
    test -s a/web/pw
    fails grep mail a/steps
  done
  fails grep 'removed a file with a secret' a/log
}

reload_warns_of_edits_that_it_activates() {
  # Both app and web install in the directory web.
  web_and_mail "[service.app]\ninstall = [{ from = 'app', to = '$D/a/app' }, { from = 'top', to = '$D/a/web' }]
reload = ['true']"
  put default/web/shop one --wait
  rm a/web/shop
  put default/web/conf two --wait 2>&1 | has "manual edits override the repository's $D/a/web/shop"
  eventually "eccfg node list | has 'edited by hand'"
  put default/app/conf two --wait > said 2>&1
  fails grep 'manual edits' said

  eccfg node discard a web
  eventually 'has one < a/web/shop'
  put default/web/conf three --wait > said 2>&1
  fails grep warning said
}

revert_warns_of_the_edits_that_it_replaces() {
  web_and_mail
  put default/web/conf two --wait
  chmod 600 a/web/conf
  revert "$(revision)" 2>&1 | has "the revert has saved and replaced the manual edits of $D/a/web/conf"
  has one < a/web/conf
}

revert_warns_of_a_lost_original() {
  web_and_mail
  echo mine > a/web/own
  put default/web/own two --wait
  rm -r a/data/saved
  revert "$(revision)" 2>&1 | has "not reverted, because no copy of the original is saved: $D/a/web/own"
  has two < a/web/own
}

broken_canary_excuses_no_bad_commit() {
  mail_needs_a_database 200ms
  touch a/dead
  mail_is a failing
  put default/mail/conf BAD
  eventually "eccfg rollout | has 'b: ${STEP:-verify} of mail failed'"
  pinned 'mail stays at'
  has one < b/mail/conf
}

check_of_broken_canary_pins_nothing() { STEP=check canary_that_just_broke_pins_nothing; }
check_of_broken_last_node_pins_nothing() { STEP=check broken_node_of_the_last_ring_pins_nothing; }
check_of_broken_canary_excuses_no_commit() { STEP=check broken_canary_excuses_no_bad_commit; }
repair_after_a_failed_check_pins_nothing() {
  STEP=check mail_needs_a_database 5s 1h
  touch a/dead
  put default/mail/conf two
  eventually 'has two < b/mail/conf'
  mail_is a failing
  rm a/dead
  mail_is a healthy
  eccfg rollout promote
  eventually "eccfg rollout | has 'is not healthy on 1 of its nodes'"
  has two < b/mail/conf
}

ended_outage_excuses_no_failed_check() {
  STEP=check mail_needs_a_database 1h
  touch a/dead
  put default/unused one
  eccfg wait --all-rings
  rm a/dead
  put default/mail/conf BAD
  pinned 'mail stays at'
  fails grep 'step="check" ok=false' b/log
}

replacement_without_its_services_is_a_finding() {
  web_and_mail "health = ['test', '!', '-e', '$D/ill']\nhealth_interval = '50ms'"
  printf '[[service]]\nname = "app"\n%s\n' "$(keys app a app)" > agent.toml
  cp agent.toml a/etc
  eventually 'has one < a/app/conf && eccfg service list | has app'
  missing() { examine; echo "<$(grep -oP 'had the service \K\w+' findings | sort | xargs)>"; }
  replace_a() { stop a; rm -r a; enroll a "$@"; agent a; is a degraded; }

  replace_a
  eventually "missing | has '<app mail web>'"
  has 'web, but the new one is not managed' < findings
  replace_a --managed
  eventually "missing | has '<app>'"
  has 'app, but the new one lacks it in agent.toml' < findings
  fails put default/web/conf BAD --wait
  fails eccfg node retry a
  put default/web/conf two --wait 2>&1 | has 'a: app is missing since the machine was replaced'
  touch ill
  mail_is a failing
  eccfg node retry a
  rm ill
  mail_is a healthy
  eccfg wait | has '1 degraded'
  missing | has '<app>'
  fails grep 'mail is healthy' findings

  # A service that was restored may be removed like any other.
  cp agent.toml a/etc
  eventually "eccfg service list | has app && missing | has '<>'"
  echo '# no services' > a/etc/agent.toml
  eventually '! eccfg service list | grep ^app'
  replace_a
  eventually "missing | has '<mail web>'"
  eccfg node retry a 2>&1 | has 'are dismissed'
  is a healthy
  eventually "missing | has '<>'"
}

borrowed_node_that_fails_is_not_replaced() {
  mail_needs_a_database 1s 1h c
  touch a/dead
  mail_is a failing
  : > c/steps
  put default/mail/conf deadly
  pinned 'mail stays at'
  eventually 'has one < b/mail/conf'
  reloaded c
}

ring_of_broken_nodes_keeps_a_tested_commit() {
  mail_needs_a_database 200ms 0s c
  touch {a,b}/dead
  for name in a b; do mail_is $name failing; done
  put default/mail/conf two
  eventually "eccfg rollout | has 'is not healthy on 2 of its nodes'"
  has two < c/mail/conf
}

retry_waits_for_health() {
  server
  put default/mail/conf one
  mail_node a 1s
  touch a/dead
  fails put default/mail/conf deadly --wait | has 'verify of mail failed'
  mail_is a failing
  rm a/dead
  mail_is a healthy
  fails eccfg node retry a | has 'health of mail failed'
}

ring_borrows_beside_an_outage_from_its_wait() {
  server
  put default/mail/conf one
  for name in a b c d; do mail_node $name 200ms; done
  put b/web/conf one
  put b/services.toml "$(service web b)\n$(service mail b)\nafter = ['web']" --wait
  fails put b/web/conf BAD --wait
  put .rollout.toml "[[ring]]\nnodes = ['a']\nhold = '1h'\n[[ring]]\nnodes = ['b', 'c']" --wait
  put default/mail/conf two --first-ring
  touch c/ill
  mail_is c failing
  eccfg rollout promote
  eventually 'has two < d/mail/conf'
}

one_failed_probe_excuses_no_update() {
  local probe="! rm $D/hiccup && ! grep -q deadly $D/a/mail/conf"
  web_and_mail "health = ['sh', '-c', '$probe']\nhealth_interval = '1h'\nhealth_fall = 2"
  canary 0s
  mail_is a healthy
  touch hiccup
  put default/mail/conf deadly
  eventually "eccfg rollout | has 'health of mail failed'"
  has one < b/mail/conf
}

mostly_failing_service_stops_its_ring() {
  echo "grep -q shaky $D/\$EC_NODE/mail/conf || exit 0; echo >> $D/probes; test \$((\$(wc -l < $D/probes) % 3)) = 1" > probe
  web_and_mail "health = ['sh', '$D/probe']\nhealth_interval = '1s'"
  canary 1h
  mail_is a healthy
  put default/mail/conf shaky
  eventually 'test -s probes'
  eventually 'has one < a/mail/conf'
  has one < b/mail/conf
}

confirm_needs_a_node_that_runs_it() {
  web_and_mail
  fails put default/web/conf BAD --wait
  bad=$(revision)
  fails put default/web/more risky --confirm 1h --wait
  risky=$(revision)
  pinned 'web stays at'
  fails eccfg confirm | has 'no commit waits for a confirmation'

  # The failure does not concern the commit of another service.
  put default/mail/conf two --confirm 1h --wait
  eccfg confirm "$(revision)"
  fails revert "$bad" | has "keeps $risky of default"
  has risky < a/web/more
  eccfg confirm | has "Confirmed revision ${risky#r}"
}

wait_lasts_until_the_rollout_ends() {
  web_and_mail
  canary 1h
  in_hold default/web/conf two
  # These two wait, and form the next rollout.
  put default/mail/conf two
  rotation=$(revision)
  put default/web/more risky --confirm 1h
  eccfg rollout promote
  eventually "fails eccfg wait $rotation --all-rings --timeout 500ms | has 'the end of a hold'"
  eccfg rollout promote
  eccfg wait "$rotation" --all-rings

  # The missed confirmation of another service would leave it alone.
  eccfg rollout abort
  eventually 'test ! -e a/web/more && test ! -e b/web/more'
  eccfg wait "$rotation" --all-rings
}

bare_wait_names_a_pinned_commit() {
  web_and_mail
  canary 1h
  in_hold default/web/conf two
  # These two wait, and form the next rollout.
  put default/mail/conf two
  rotation=$(revision)
  put default/web/more kept
  eccfg rollout promote
  eccfg wait --all-rings > said 2>&1 &
  job=$!
  eventually "has 'waiting for the rollout' < said"
  eccfg rollout abort "$rotation"
  eventually 'eccfg rollout promote; test -e b/web/more'
  fails wait $job
  has "$rotation is stopped" < said
  has kept < b/web/more
}

lost_files_return_without_a_server() {
  volatile=$(mktemp --directory --tmpdir=/run)
  web_and_mail "$(service app a | sed "s|$D/a/app|$volatile|")"
  stop a; stop n1
  rm -r "$volatile"
  agent a
  eventually "has one < $volatile/conf"
  eventually 'has app < a/steps'
  rm -r "$volatile"
}

cut_off_node_takes_back_a_removal_too() {
  web_and_mail
  put default/web/conf risky --confirm 30s
  eventually 'has risky < a/web/conf'
  put a/services.toml "$(service mail a)" --confirm 30s
  eventually '! eccfg service list | grep ^web'
  stop n1
  : > a/steps
  eventually 'has one < a/web/conf'
  eventually 'has web < a/steps'
}

version_on_a_held_node_is_in_use() {
  web_and_mail
  echo old > value
  eccfg secret set pw=value --service web --node a
  put default/web/key.j2 "{{ secret('pw') }}" --wait
  fails put default/web/conf BAD --wait
  echo new > value
  fails eccfg secret set pw=value --wait
  has old < a/web/key
  eccfg secret list pw | grep -c ' yes$' | has 2
  put default/web/conf mended --wait
  eccfg secret list pw | grep -c ' yes$' | has 1
}

# version_of SECRET: the version on main.
version_of() { eccfg secret list | awk -v name="$1" '$1 == name { print $3 }'; }

version_of_a_running_update_is_in_use() {
  web_and_mail "[service.app]\n$(keys app a app)\nverify = ['sh', '-c', 'while test -e $D/hold; do sleep 0.05; done']"
  eccfg secret set pw --generate --service app --node a
  put default/app/key.j2 "{{ secret('pw') }}" --wait
  first=$(version_of pw)
  touch hold
  eccfg secret set pw --generate
  second=$(version_of pw)
  eventually "eccfg secret list pw | grep '^a ' | has $second"
  eccfg secret list pw | grep '^a ' | has "$first"

  # No target has the second version any more.
  eccfg secret set pw --generate
  fails eccfg secret destroy pw "$second" | has 'is in use'
  rm hold
  eccfg wait
  eccfg secret destroy pw "$first" "$second"
}

taker_of_a_held_path_waits_too() {
  # The directory of app is inside that of web, so either can install a/web/app/page.
  web_and_mail "$(service app a | sed "s|$D/a/app|$D/a/web/app|")"
  tolerate_failures
  put default/web/app/page 'of web' --wait
  fails put default/web/conf BAD --wait
  bad=$(revision)
  put default/app/conf two --wait
  has two < a/web/app/conf

  # The page moves in two commits, so that only its path ties app to web.
  eccfg bootstrap --clustername default --wc me
  rm me/default/web/app/page
  fails eccfg commit --wc me --delete-all -m 'Give the page up' --wait | has "blocked by $bad"
  fails put default/app/page 'of app' --wait | has "blocked by $bad"
  eventually "eccfg node list | has 'app waits for web'"
  put default/mail/conf two --wait
  cat a/web/{conf,app/page} a/mail/conf | xargs | has 'one of web two'

  put default/web/conf mended --wait
  cat a/web/{conf,app/page} | xargs | has 'mended of app'
  eccfg wait
}

# A pin holds the repository of the subcluster, and follows `global`. So a variable that only the pinned template reads must not
# change without `control`.
variable_of_a_pinned_template_needs_control() {
  web_and_mail
  add_dev
  put global/vars.toml "word = 'usual'"
  put default/web/job.j2 '{{ vars.word }}' --wait
  canary 0s
  fails put default/web/job.j2 BAD --wait
  pinned 'web stays at'
  fails as_dev put global/vars.toml "word = 'planted'" | has 'on nodes that run'
  has usual < a/web/job
}

# The newest template no longer reads the variable, so only the pinned plan shows what its change does.
variable_of_a_pinned_template_joins_the_stop() {
  web_and_mail
  put global/vars.toml "word = 'usual'"
  put default/web/job.j2 '{{ vars.word }}' --wait
  canary 0s
  fails put default/web/job.j2 BAD --wait
  fails put global/vars.toml "word = 'untested'" --wait | has 'of global has stopped: web'
  cat {a,b}/web/job | xargs | has 'usual usual'
}

node_that_gains_a_pinned_service_gets_no_aborted_change() {
  web_and_mail
  canary 1h
  put default/web/conf harmful --first-ring
  eccfg rollout abort
  node c --managed
  put c/services.toml "$(service mail c)" --first-ring --skip-holds
  eventually 'eccfg service list --node c | has mail'
  fails put c/services.toml "$(service mail c)\n$(service web c)" --first-ring | has 'has stopped'
  test ! -e c/web/conf
}

# The account may change the pinned service, but could not have made the whole commit that has failed.
limited_account_does_not_end_a_stop() {
  web_and_mail
  add_dev
  eccfg user set dev --control --path 'default:default/web/**'
  canary 0s
  eccfg bootstrap --clustername default --wc me
  echo BAD > me/default/web/conf
  echo two > me/default/mail/conf
  fails eccfg commit --wc me -m 'Change both' --wait
  fails as_dev put default/web/conf mended --wait | has 'mail, web stay at'
  fails as_dev eccfg rollout retry | has 'default/mail/conf'
  has one < a/mail/conf
  eccfg rollout retry
  eccfg wait --all-rings
  cat b/{web,mail}/conf | xargs | has 'mended two'
}

# certificate NAME DAYS: writes NAME.pem.
certificate() {
  openssl genpkey -algorithm ed25519 -out "$1.key"
  openssl x509 -new -key "$1.key" -subj "/CN=$1" -days "$2" -out "$1.pem"
}

# examine: writes the output of doctor to the file `findings`.
examine() { eccfg doctor > findings || :; }

certificate_expires_until_all_nodes_have_its_successor() {
  web_and_mail
  put b/services.toml "$(service web b)"
  node b --managed
  certificate old 2
  certificate new 90
  eccfg secret set shared=old.pem --service web --node a --node b
  eccfg secret set own=old.pem --service web --node a
  put default/web/shared.j2 "{{ secret('shared') }}"
  put a/web/own.j2 "{{ secret('own') }}" --wait
  eventually "examine; has 'secret shared expires' < findings && has 'secret own expires' < findings"

  # The last node is off. The end of the other finding shows that the servers have examined the renewal.
  stop b
  eccfg secret set shared=new.pem own=new.pem
  eventually "examine; has 'secret shared expires' < findings && ! grep 'secret own' findings"
  cmp new.pem a/web/shared

  # It has tried the new certificate, and has gone back to the old one.
  put b/web/conf BAD
  agent b
  eventually "examine; has 'verify of web failed' < findings"
  cmp old.pem b/web/shared
  has 'secret shared expires' < findings

  put b/web/conf mended --wait
  cmp new.pem b/web/shared
  eventually 'examine; test -s findings && ! grep secret-expiring findings'
}

# named_reverts: the different commands `eccfg revert` that doctor names.
named_reverts() { examine; echo "<$(grep -o 'eccfg revert [^`]*' findings | sort -u)>"; }

# follow_remedy REVISION: waits until doctor names the revert of this revision and of no other, and runs that command.
follow_remedy() {
  local remedy="eccfg revert --commit $1 --repo default"
  eventually "named_reverts | has '<$remedy>'"
  $remedy
}

remedies_end_two_bad_commits() {
  web_and_mail
  tolerate_failures
  # In different files, the older one comes first. Once it is undone, it is no longer to blame.
  fails put default/web/conf BAD --wait
  older=$(revision)
  fails put default/web/more BAD --wait | has "blocked by $older"
  newer=$(revision)
  follow_remedy "$older"
  follow_remedy "$newer"
  eccfg wait
  eventually 'examine; test -s findings && ! grep update-failed findings'

  # In the same line, the revert of the older one would conflict.
  fails put default/web/conf BAD --wait
  older=$(revision)
  fails put default/web/conf 'BAD again' --wait
  newer=$(revision)
  follow_remedy "$newer"
  follow_remedy "$older"
  eccfg wait
  eventually 'examine; test -s findings && ! grep update-failed findings'
  has one < a/web/conf
  test ! -e a/web/more
}

unhealthy_canaries_count_against_max_failed() {
  # The new file of mail is deadly on a node as soon as that node has the file `weak`.
  local health="! grep -q two $D/\$EC_NODE/mail/conf || test ! -e $D/\$EC_NODE/weak"
  server
  put default/mail/conf one
  for name in a b c; do
    put $name/services.toml "$(service mail $name)\nhealth = ['sh', '-c', '$health']\nhealth_interval = '50ms'"
    node $name --managed
    eventually "eccfg service list --node $name | grep ^mail | has healthy"
  done
  put .rollout.toml "[[ring]]\nnodes = ['a', 'b']\nhold = '1h'\nmax_failed = 1" --wait
  put default/mail/conf two --first-ring
  change=$(revision)

  # One failure is allowed. It still counts when the canary has gone back and is healthy again.
  touch a/weak
  eventually "eccfg rollout | has 'health of mail failed'"
  eventually 'has one < a/mail/conf'
  eventually 'eccfg service list --node a | grep ^mail | has healthy'
  has two < b/mail/conf
  eccfg rollout "$change" | has 'is running'

  touch b/weak
  pinned 'b: during the hold, health of mail failed'
  pinned 'a: during the hold, health of mail failed'
  eventually 'has one < b/mail/conf'
  # The last ring has loaded only its first files.
  reloaded c mail
}

# upgraded_agent_ends_a_begun_update POINT TEXT: the old agent dies at that point of the update to that text.
upgraded_agent_ends_a_begun_update() {
  use_previous_release
  web_and_mail
  stop a
  put default/mail/conf "$2"
  ECCFG_FAULT=agent.$1 agent a
  # A failed update is never recorded.
  if [ "$1/$2" = recorded/BAD ]; then is a failed; stop a; else wait $! || :; fi
  upgrade_server
  agent a
  if [ "$2" = BAD ]; then
    fails eccfg wait | has 'verify of mail failed'
    # That report may be the old agent's, from before its rollback.
    eventually "cat a/{web,mail}/conf | xargs | has 'one one'"
  else
    eccfg wait
    cat a/{web,mail}/conf | xargs | has "one $2"
  fi
}

# upgraded_agent_ends_a_begun_rollback POINT: the old agent dies at that point.
upgraded_agent_ends_a_begun_rollback() {
  use_previous_release
  web_and_mail
  stop a
  put default/mail/conf BAD
  ECCFG_FAULT=agent.$1 agent a
  wait $! || :
  upgrade_server
  agent a
  fails eccfg wait | has 'verify of mail failed'
  eventually "cat a/{,conf/default/}mail/conf | xargs | has 'one one'"
}

upgraded_agent_waits_for_its_servers() {
  use_previous_release
  web_and_mail
  stop a
  E=$NEW agent a
  eventually "eccfg doctor | has 'this node keeps its files until the servers are upgraded'"
  is a healthy
  put default/web/conf two
  fails eccfg wait --timeout 3s | has 'pending'
  has one < a/web/conf
  reloaded a

  upgrade_server
  eccfg wait
  has two < a/web/conf
  reloaded a web
  eventually "! eccfg doctor | grep 'keeps its files'"
}

upgraded_server_lists_old_programs() {
  use_previous_release
  web_and_mail
  ECCLUSTER_CONFIG=$D/a/etc ECCLUSTER_RUN=$D/a/run "$E" logd run --conf "$D/a/conf" --data "$D/a/logd" 2> a/logd.log &
  echo $! > logd.pid
  upgrade_server
  eventually "eccfg cluster version | has 'release:
  agent of a'"
  eccfg doctor --json > findings || :
  has release-old < findings

  # The old agent still follows.
  put default/web/conf two --wait
  reloaded a web

  stop a
  agent a
  eventually "eccfg cluster version | tail -n +3 | xargs | grep -x 'logd of a'"
  kill "$(cat logd.pid)"
  eventually "eccfg cluster version | has 'All programs have this release'"
  is a healthy
  reloaded a
}

upgraded_agent_follows_a_confirmation() {
  use_previous_release
  web_and_mail
  put default/web/conf kept --confirm 1h --wait
  has unconfirmed < a/data/way-back.json
  stop a
  upgrade_server
  agent a
  eccfg confirm
  eventually '! grep unconfirmed a/data/way-back.json'
  has kept < a/web/conf
  reloaded a web
}

# Only a rollback brings back the file that the machine had.
upgraded_agent_follows_an_abort() {
  use_previous_release
  web_and_mail
  stop a
  echo 'of the machine' > a/web/own
  agent a
  put default/web/own risky --confirm 1h --wait
  has risky < a/web/own
  stop a
  upgrade_server
  agent a
  eccfg rollout abort
  eventually "has 'of the machine' < a/web/own"
}

upgraded_agent_takes_an_interrupted_commit_back() {
  use_previous_release
  web_and_mail
  stop a
  put default/web/conf risky --confirm 30s
  ECCFG_FAULT=agent.installed agent a
  wait $! || :
  stop n1
  has risky < a/web/conf
  E=$NEW agent a
  eventually 'has one < a/web/conf'
  # The first reload ends the update, and the second one takes it back.
  eventually "xargs < a/steps | has 'web web'"
}

upgraded_agent_takes_an_unconfirmed_commit_back() {
  use_previous_release
  web_and_mail
  put default/web/conf risky --confirm 30s --wait
  stop n1; stop a
  : > a/steps
  E=$NEW agent a
  eventually 'has one < a/web/conf'
  eventually 'has web < a/steps'
}

