# The tests of mod.rs in which several teams share a rollout. site.sh and alone.sh have the commands.

# shared_rollout: the canary a has a change of mail and one of web, in one rollout. They are the revisions $mail and $web.
shared_rollout() {
  web_and_mail
  canary 1h
  in_hold default/web/first one
  # These two wait, and form the next rollout.
  put default/mail/conf rotated
  mail=$(revision)
  put default/web/conf page
  web=$(revision)
  eccfg rollout promote
  eventually "eccfg rollout $web | has '1 of 1 healthy'"
  eventually 'has one < b/web/first'
  : > a/steps
  : > b/steps
}

abort_takes_only_its_own_service_back() {
  shared_rollout
  eccfg rollout abort "$web"
  eventually 'has one < a/web/conf'
  eccfg wait "$mail" --first-ring
  reloaded a web
  reloaded b
  eccfg rollout promote
  eccfg wait "$mail" --all-rings
  reloaded a
  reloaded b mail
}

pause_holds_back_no_pin() {
  shared_rollout
  eccfg rollout pause
  put default/mail/later waits
  eccfg revert --commit "$web" --repo default
  eventually 'has one < a/web/conf'
  eccfg rollout "$mail" | has 'is paused: admin has paused'
  is a healthy
  reloaded a web
  has rotated < a/mail/conf
  test ! -e a/mail/later

  # The pause ends with its rollout, and the queued commit joins the stop.
  eccfg rollout abort "$mail"
  eventually 'has one < a/mail/conf'
  eventually "eccfg rollout | has 'Pinned in default: mail stays at'"
  reloaded b
  eccfg rollout retry mail
  eventually 'has waits < a/mail/later'
}

pause_goes_on_watching_and_is_shown() {
  web_and_mail "$(service app a)\nafter = ['web']\nhealth = ['test', '!', '-e', '$D/dead']\nhealth_interval = '1h'"
  canary 0s
  eventually "eccfg service list --node a | grep ^app | has healthy"
  stop a
  put default/web/conf two
  eccfg rollout pause
  agent a
  eventually "eccfg rollout | has '1 of 1 healthy'"
  touch dead
  eventually "eccfg rollout | has 'health of web failed: app, which comes after it'"
  cat {a,b}/web/conf | xargs | has 'one one'
}

commands_name_an_aborted_commit_to_global() {
  web_and_mail
  canary 1h
  put default/web/conf two --first-ring
  eccfg rollout pause
  put global/mail/more waits
  number=$(eccfg log --repo global --limit 1 | grep -o -m1 '^r[0-9]*')
  eccfg wait --all-rings > said 2>&1 &
  job=$!
  eventually "has 'a  healthy' < said"
  eccfg rollout abort "$number" --repo global
  eventually "eccfg rollout | has 'of global has stopped: aborted by admin'"
  eccfg rollout resume
  eccfg rollout promote
  fails wait $job
  has 'of global' < said
}

ring_without_a_hold_awaits_health() {
  web_and_mail "health = ['sh', '-c', '! grep -q deadly $D/a/mail/conf']\nhealth_interval = '50ms'"
  canary 0s
  eventually "eccfg service list --node a | grep ^mail | has healthy"
  : > b/steps
  put default/mail/conf deadly
  eventually "eccfg rollout | has 'is stopped: ring ring1: a: health of mail failed'"
  eventually 'has one < a/mail/conf'
  reloaded b
}

later_override_does_not_test_a_commit() {
  web_and_mail
  put c/services.toml "$(service web c)"
  node c --managed
  canary 1h
  in_hold default/mail/conf two
  # These two wait, and form the next rollout.
  put default/web/conf BAD
  bad=$(revision)
  put a/web/conf own
  : > c/steps
  eccfg rollout promote
  eventually "eccfg rollout $bad | has 'ring ring1: b: verify of web failed'"
  reloaded c
}

# A rollout in its hold. Further commits wait, and form the next rollout after a `promote`.
rollout_holds() {
  web_and_mail
  canary 1h
  in_hold default/mail/conf two
}

queued_fix_of_the_overridden_file_counts() {
  rollout_holds
  put default/web/conf shared
  put a/web/conf BAD
  bad=$(revision)
  eccfg bootstrap --clustername default --wc me
  rm me/a/web/conf
  echo corrected > me/default/web/conf

  # The canary fails only when the fix is queued.
  stop a
  eccfg rollout promote
  eventually "eccfg rollout $bad | has 'is running'"
  eccfg commit --wc me --delete-all -m 'Share the file again'
  agent a
  eventually 'has corrected < a/web/conf'
}

queued_fix_may_restore_the_former_lines() {
  rollout_holds
  put default/mail/conf three
  put default/web/conf BAD
  bad=$(revision)
  # With a further change, the fix is no revert.
  eccfg bootstrap --clustername default --wc me
  echo one > me/default/web/conf
  echo new > me/default/web/more

  stop a
  eccfg rollout promote
  eventually "eccfg rollout $bad | has 'is running'"
  eccfg commit --wc me --add-all -m 'Move the setting to its own file'
  agent a
  eventually 'has new < a/web/more'
  eccfg wait --first-ring
  has three < a/mail/conf
  has one < a/web/conf
}

# queue_two FIRST SECOND: two versions of a file that has "one" and "old". The canary gets the first when both exist.
queue_two() {
  web_and_mail
  put default/web/conf 'one\n#\n#\n#\nold' --wait
  canary 1h
  stop a
  put default/web/conf "$1"
  bad=$(revision)
  eventually "eccfg rollout $bad | has 'is running'"
  put default/web/conf "$2"
  agent a
}

queued_fix_keeps_the_good_lines() {
  queue_two 'BAD\n#\n#\n#\nnew' 'one\n#\n#\n#\nnew'
  eventually "xargs < a/web/conf | has 'one # # # new'"
  eccfg wait --first-ring
  # The fix may join the rollout before the canary has tried the bad commit, which then has failed nowhere.
  if grep -q ok=false a/log; then fails eccfg wait "$bad" --first-ring; fi
}

fix_after_the_revert_warns_of_lost_lines() {
  web_and_mail
  put default/web/conf 'one\n#\n#\n#\nold' --wait
  eccfg bootstrap --clustername default --wc me
  sed -i 's/one/typo/; s/old/new/' me/default/web/conf
  eccfg commit --wc me -m 'Change two lines'
  revert "$(revision)"
  sed -i 's/typo/one/' me/default/web/conf
  eccfg commit --wc me -m 'Correct one line' 2>&1 | has 'your version of default/web/conf is not in the repository'
}

# The canary a in default, and c in the subcluster second. Only c uses global/web/conf.
two_subclusters() {
  web_and_mail
  canary 0s
  eccfg subcluster create second
  eccfg bootstrap --clustername second --wc me
  mkdir -p me/default/web
  service web c > me/default/services.toml
  echo one > me/default/web/more
  eccfg commit --wc me --add-all -m 'Declare web'
  ECCLUSTER_CONFIG=$D/c/etc eccfg node enroll --node c --managed --token "$(eccfg node token --client --subcluster second)"
  agent c
  is c healthy
}

each_subcluster_judges_global_for_itself() {
  two_subclusters
  printf "[[ring]]\nnodes = ['c']\n" > me/.rollout.toml
  eccfg commit --wc me --add-all -m 'Add a ring' --first-ring
  eccfg bootstrap --clustername default --wc both
  mkdir -p both/global/{web,mail}
  echo first > both/global/web/conf
  echo BAD > both/global/mail/more
  fails eccfg commit --wc both --add-all -m 'Change web and mail' --first-ring
  bad=$(eccfg log --repo global --limit 1 | grep -o -m1 '^r[0-9]*')
  pinned 'mail stays at'
  eventually "eccfg rollout $bad --repo global | has 'in second is done'"
  has first < c/web/conf
  echo fixed > both/global/mail/more
  eccfg commit --wc both -m 'Correct mail'
  eventually "eccfg rollout $bad --repo global | has 'in default is replaced'"
  has fixed < b/mail/more
}

failed_node_counts_only_in_its_subcluster() {
  two_subclusters
  put global/web/conf BAD
  bad=$(eccfg log --repo global --limit 1 | grep -o -m1 '^r[0-9]*')
  eventually "eccfg rollout $bad --repo global | has 'in second is stopped'"
  put global/web/conf fixed --first-ring
  put default/mail/conf two --first-ring
  eventually "eccfg rollout $bad --repo global | has 'in second is replaced'"
  eventually "eccfg rollout $bad --repo global | has 'in default is done'"
}

copy_of_a_bad_file_shifts_no_blame() {
  web_and_mail
  stop a
  is a silent
  put default/web/conf BAD
  bad=$(revision)
  put a/web/conf BAD
  put default/web/more good
  agent a
  follow_remedy "$bad"
}

canary_that_is_off_is_replaced() {
  web_and_mail
  canary 0s
  put c/services.toml "$(service mail c)"
  node c --managed
  eccfg wait --all-rings
  stop a
  put default/mail/conf rotated
  change=$(revision)
  eventually 'has rotated < b/mail/conf'
  eventually 'has rotated < c/mail/conf'
  test "$(revision)" = "$change"
}

# The leader asks only every few seconds which agents are heard, and calls none silent in its first 30 seconds.
arriving_nodes_are_not_silent() {
  web_and_mail
  node off
  stop off
  put .rollout.toml "[[ring]]\nhold = '1h'"
  eventually "eccfg node list | grep '^off ' | has silent"
  put default/web/conf two
  change=$(revision)
  eventually 'has two < a/web/conf'
  for name in b c d; do node $name; done
  eccfg node remove off
  eccfg rollout promote
  eccfg wait "$change" --all-rings
}

failed_first_installation_pins_nothing() {
  web_and_mail
  put b/services.toml "$(service web b)"
  put b/web/own BAD
  put .rollout.toml "[[ring]]\nhold = '1h'" --wait
  put default/web/conf two --first-ring
  enroll b --managed
  agent b
  eventually "eccfg node list | has 'verify of web failed'"
  # The leader has judged b by the time at which another node is healthy.
  node c
  eccfg rollout promote
  put default/mail/conf two
  eventually 'has two < a/mail/conf'
  has two < a/web/conf
  eccfg rollout | fails grep Pinned
}
