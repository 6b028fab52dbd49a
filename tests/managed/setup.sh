# The tests of mod.rs about set-up commands. site.sh and alone.sh have the commands.

# set_up COMMAND [OPTION…]: commits the service app with this set-up command.
set_up() { put a/services.toml "$(service web a)\n$(service mail a)\n$(service app a)\nsetup = [$1]" "${@:2}"; }

# unpacking THEN: a set-up command that begins the directory `result`, runs THEN, and completes the directory.
unpacking() { echo "{ run = ['sh', '-ec', 'mkdir $D/result; $1; touch $D/result/last'], creates = '$D/result' }"; }

doctor() { eccfg doctor || :; }

half_a_result_waits_for_its_removal() {
  web_and_mail
  fails set_up "$(unpacking "test -e $D/works")" --wait | has 'setup of app failed'
  touch works
  fails eccfg node retry a | has "$D/result may be incomplete"
  test ! -e a/app/conf
  rmdir result
  eccfg node retry a
  test -e result/last
  reloaded a app
}

half_a_result_of_a_crash_is_accepted() {
  web_and_mail
  set_up "$(unpacking 'sleep 600')"
  eventually 'test -e result'
  stop a; agent a
  fails eccfg wait | has '`eccfg node discard a app`'
  eccfg node discard a app | has "Accepted  $D/result"
  eccfg rollout retry --wait
  test ! -e result/last
  reloaded a app
}

changed_command_is_skipped_with_a_warning() {
  writing() { echo "{ run = ['sh', '-c', 'echo $1 > $D/key'], creates = '$D/key' }"; }
  web_and_mail
  set_up "$(writing one)" --wait
  set_up "$(writing two)" --wait 2>&1 | has "was skipped, because $D/key exists"
  has one < key
  put default/app/conf two --wait > said 2>&1
  fails grep skipped said
}

vanished_result_is_found_and_made_again() {
  web_and_mail "$(service app a)\nsetup = [$(unpacking true)]"
  rm -r result
  eventually "doctor | has '$D/result has vanished'"
  test ! -e result
  eccfg node retry a
  eventually 'test -e result/last'
  eventually '! doctor | has setup-result-missing'
  is a healthy
  reloaded a app
}

mistakes_of_migrations_are_refused() {
  server
  refused() { fails put default/services.toml "[service.app]\nsetup = [{ run = ['true'], $1 }]" | grep services.toml:2 | has "$2"; }
  refused 'before_reload = true' 'needs a condition'
  refused "creates = '/a', unless = ['true']" 'cannot have both'
  refused 'on_change = true, before_reload = true, after_reload = true' 'either before or after'
  refused "on_change = true, user = '-x'" 'not the name of a user'
  refused "on_change = true, directory = 'opt'" 'not an absolute path'
  refused "on_change = true, timeout = '0s'" 'more than 0'
}

migration_has_its_user_directory_and_timeout() {
  migration() { echo "{ run = ['sh', '-c', '$1'], before_reload = true, on_change = true, $2 }"; }
  web_and_mail
  chmod 755 .; mkdir -m 777 open
  set_up "$(migration 'echo $(id -un) $USER $(id -G) > who' "user = 'nobody', directory = '$D/open'")" --wait
  echo "<$(cat open/who)>" | has "<nobody nobody $(id -G nobody)>"
  mkdir -m 700 closed; mkdir closed/inner; ln -s "$D/closed/inner" open/link
  fails set_up "$(migration true "user = 'nobody', directory = '$D/open/link'")" --wait | has 'setup of app failed'
  fails set_up "$(migration true "user = 'no-such-user'")" --wait | has 'there is no user no-such-user'
  fails set_up "$(migration true "directory = '$D/none'")" --wait | has "there is no directory $D/none"
  fails set_up "$(migration 'sleep 600' "timeout = '1s'")" --wait > said
  has 'timeout of 1s' < said
  has 'has run in part' < said
}
