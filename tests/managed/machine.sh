# The tests of mod.rs about what a service needs, its end, and maintenance. site.sh has the commands.

# needy NAME: a service on the node a with a directory, and a key that is generated once.
needy() {
  service "$1" a
  echo "directories = [{ path = '$D/a/$1-data', mode = '0750' }]"
  echo "setup = [{ run = ['sh', '-c', 'echo key >> $D/a/$1-data/key'], creates = '$D/a/$1-data/key' }]"
}

prerequisites_come_once_and_outlive_a_revert() {
  web_and_mail
  eccfg bootstrap --clustername default --wc me
  printf '%s\n' "$(needy app)" "check = ['test', '-s', '$D/a/app-data/key']" >> me/a/services.toml
  (cd me; eccfg diff --rendered 2>&1) | has "a revert cannot undo: the directory $D/a/app-data"
  test ! -e a/app-data
  eccfg commit --wc me -m App --wait
  first=$(revision)
  stat -c %a a/app-data | has 750
  reloaded a app
  put default/app/conf two --wait
  eccfg revert --commit "$(revision)" --repo default --wait
  revert "$first"
  test ! -e a/app/conf
  echo "<$(xargs < a/app-data/key)>" | has '<key>'
}

failed_setup_is_named_and_changes_nothing() {
  web_and_mail
  declare_app() { put a/services.toml "$(service web a)\n$(service mail a)\n$(service app a)\nsetup = [$1]" --wait; }
  fails declare_app "{ run = ['true'] }" | has 'needs a condition'
  fails declare_app "{ run = ['sh', '-c', 'echo no role; exit 3'], unless = ['false'] }" | has 'setup of app failed'
  fails declare_app "{ run = ['true'], creates = '$D/never' }" | has "has not made $D/never"
  test ! -e a/app/conf
  declare_app "{ run = ['sh', '-c', 'echo role >> $D/a/steps'], unless = ['false'], after_reload = true }"
  reloaded a app role
}

# The service app, whose set-up copies its file to `role`. The commands around that one fail while `early` or `late` exists.
app_with_a_role() {
  service app a
  echo "setup = [
    { run = ['false'], unless = ['test', '!', '-e', '$D/early'] },
    { run = ['cp', '$D/a/app/conf', '$D/role'], unless = ['cmp', '$D/a/app/conf', '$D/role'], after_reload = true },
    { run = ['false'], unless = ['test', '!', '-e', '$D/late'], after_reload = true },
  ]"
}

rollback_runs_the_former_setup() {
  web_and_mail "$(app_with_a_role)"
  fails put default/app/conf BAD --wait | has 'verify of app failed'
  has one < role
  revert "$(revision)"

  touch late
  fails put default/app/conf two --wait | has 'rolled back to the previous revision, and setup of app failed'
  has one < role
  touch early
  : > a/steps
  fails revert "$(revision)" | has 'app has not recovered since its rollback: setup of app failed'
  reloaded a
  rm early late role
  eccfg node retry a
  is a healthy
  has one < role
}

refused_update_runs_the_former_setup() {
  mode() { echo "setup = [{ run = ['sh', '-c', 'echo $1 > $D/mode'], unless = ['grep', '$1', '$D/mode'] }]"; }
  web_and_mail "$(service app a)\n$(mode old)"
  fails put a/services.toml "$(service web a)\n$(service mail a)\n$(service app a)\n$(mode new)\ncheck = ['false']" --wait |
    has 'check of app failed'
  has old < mode
}

# The check of app needs what the reload of web makes.
first_installation_waits_for_earlier_services() {
  server
  for name in web app; do put default/$name/conf one; done
  put a/services.toml "$(service web a)\n$(service app a)\nafter = ['web']\ncheck = ['grep', 'web', '$D/a/steps']"
  node a --managed
  eccfg wait
  reloaded a web app
}

retired_service_loses_its_files_and_returns() {
  server
  mkdir -p a/app; echo former > a/app/conf
  for name in web app mail; do put default/$name/conf one; done
  put a/services.toml "$(service web a)\n$(service mail a)\n$(needy app)\non_removal = 'retire'"
  node a --managed
  eccfg wait
  eccfg bootstrap --clustername default --wc me
  service web a > me/a/services.toml
  (cd me; eccfg diff --rendered 2>&1) > preview
  has 'retires app, which loses its files and may keep running, because it has no `units`. What stays: the directory' < preview
  has 'forgets mail, which keeps running' < preview
  eccfg commit --wc me -m 'End two services' --wait 2>&1 | has 'app: it is retired and may still run'
  eventually "{ eccfg doctor || :; } | has retirement-unconfirmed"
  eccfg node retry a
  eventually "! { eccfg doctor || :; } | has retirement-unconfirmed"
  has former < a/app/conf
  has key < a/app-data/key
  has one < a/mail/conf
  revert "$(revision)"
  has one < a/app/conf
}

renamed_service_is_not_retired() {
  web_and_mail "$(service app a)\non_removal = 'retire'"
  put a/services.toml "$(service web a)\n$(service mail a)\n$(service app a | sed s/service.app/service.shop/)" --wait
  has one < a/app/conf
}

sources_and_maintenance_need_control() {
  server
  add_dev
  put default/services.toml "[service.app]\nruns_commands = false\ndata = ['*']\nsources = 'app-sources'"
  enroll a --managed
  agent a; is a healthy; stop a
  fails as_dev put default/app-sources/app.list 'deb https://example.com/debian stable main' | has 'permission control'
  fails as_dev put a/services.toml "[service.app]\nremoves = ['atop']" | has 'permission control'
  fails as_dev eccfg node maintain a | has 'dev may not'
}

# Nodes a and b, whose maintenance logs its runs, waits for the file `go`, and fails while the file `broken` exists.
two_to_maintain() {
  web_and_mail
  put b/services.toml "$(service web b)"
  node b --managed
  for name in a b; do
    run="echo $name >> $D/runs; until test -e $D/go; do sleep 0.1; done; ! cat $D/$name/broken"
    put $name/services.toml "$(service web $name)\n[maintenance]\nrun = ['sh', '-c', '$run']" --wait
  done
}

maintenance_stops_at_a_failure_and_resumes() {
  two_to_maintain
  touch go
  echo 'no space left' > a/broken
  fails eccfg node maintain --all | has 'no space left'
  eccfg node maintain --status | has 'a has stopped at the step running'
  { eccfg doctor --json || :; } | grep maintenance-stopped | has 'a has stopped at the step running'
  fails eccfg node maintain b | has 'another maintenance'
  rm a/broken
  eccfg node maintain --resume | has "  cat: $D/b/broken"
  echo "<$(xargs < runs)>" | has '<a a b>'
  eccfg node maintain --status | has 'No maintenance'
  eccfg doctor --json > findings || :
  fails grep '"maintenance-' findings
}

maintenance_runs_once_although_its_drivers_die() {
  two_to_maintain
  "$E" eccfg node maintain a b & driver=$!
  eventually 'test -s runs'
  kill -9 $driver
  stop a; agent a
  touch go
  eccfg node maintain --resume
  echo "<$(xargs < runs)>" | has '<a b>'
}

# Its health fails while the file `down` exists, and for the word deadly until the file `warm` exists.
app_with_health() {
  local health="test ! -e $D/down && { ! grep -q deadly $D/a/app/conf || test -e $D/warm; }"
  web_and_mail "$(service app a)\nhealth = ['sh', '-c', '$health']\nhealth_interval = '50ms'"
  eventually 'eccfg service list --node a | grep ^app | has healthy'
}

wait_outlasts_a_warm_up() {
  app_with_health
  put default/app/conf deadly
  is a degraded
  fails eccfg wait --timeout 2s | has 'health check of app is pending'
  touch warm
  eccfg wait > said 2>&1
  has 'is healthy on 1 node' < said
  fails grep degraded said

  # No commit is to blame for a service that has failed before it.
  touch down
  is a degraded
  fails put default/app/conf three --wait | has 'a  degraded'
  has three < a/app/conf
}

# redeclare_app KEYS [OPTION…]: commits the services of app_with_health, with these keys in place of its health.
redeclare_app() { put a/services.toml "$(service web a)\n$(service mail a)\n$(service app a)\n$1" "${@:2}"; }

wait_awaits_a_changed_health() {
  app_with_health
  : > a/steps
  redeclare_app "health = ['false']\nhealth_interval = '50ms'"
  is a degraded
  fails eccfg wait --timeout 2s | has 'health check of app is pending'

  # The probation ends with the health. The first probe of a new one does not wait for the interval.
  redeclare_app '' --wait
  redeclare_app "health = ['touch', '$D/probed']\nhealth_interval = '1h'" --wait
  test -e probed
  reloaded a
}

changed_health_that_fails_is_blamed() {
  app_with_health
  fails redeclare_app "health = ['false']\nhealth_interval = '50ms'" --wait | has 'health of app failed'
  bad=$(revision)
  put default/web/conf two --wait
  fails eccfg doctor > findings
  has "rollout-stopped (default:$bad)" < findings
  has "eccfg revert --commit $bad" < findings
  revert "$bad"
}

# The ring tolerates the failure, so no pin comes. The node has to roll back by itself.
commit_that_breaks_health_fails() {
  app_with_health
  tolerate_failures
  fails put default/app/conf deadly --wait | has 'health of app failed'
  bad=$(revision)
  eventually 'has one < a/app/conf'
  put default/web/conf two --wait 2>&1 | has 'another change has failed'
  has one < a/app/conf
  fails eccfg wait "$bad" | has "eccfg revert --commit $bad"
  revert "$bad" > said 2>&1
  fails grep degraded said
}

node_that_was_off_rolls_a_deadly_change_back() {
  app_with_health
  stop a
  is a silent
  put default/app/conf deadly
  bad=$(revision)
  eventually "eccfg rollout --json | tr -d ' \n' | has '\"rings\":[]'"
  : > a/steps
  agent a
  eventually "eccfg node list | has 'went back by itself'"
  has one < a/app/conf
  reloaded a app app
  fails eccfg wait "$bad" | has 'health of app failed'
  put default/app/conf three --wait
}
