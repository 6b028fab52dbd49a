# The tests of mod.rs in which an agent loses the journal of an installation. site.sh and alone.sh have the commands.

# die_at POINT: runs the agent of the node a up to this fault point.
die_at() { ECCFG_FAULT=agent.$1 agent a; wait $! || :; }

# web_with_health: the node a, whose web fails its health if the file `dead` exists and one of its files says "two".
web_with_health() {
  server
  for name in web mail; do put default/$name/conf one; done
  put a/services.toml "$(service web a)\nhealth = ['sh', '-c', 'test ! -e $D/dead || ! grep -rx two $D/a/web']
health_interval = '1s'"
  node a --managed
  eventually "eccfg service list --node a | grep ^web | has healthy"
}

update_outlasts_a_lost_journal() {
  web_and_mail
  for loss in 'truncate --size 20' rm; do
    for point in exchanged installed; do
      stop a
      put default/web/added new
      die_at $point
      $loss a/data/install.journal
      agent a
      eccfg wait
      has new < a/web/added
      revert "$(revision)"
      test ! -e a/web/added
    done
  done
}

rollback_outlasts_a_lost_journal() {
  web_and_mail
  for loss in 'truncate --size 20' rm; do
    for point in installed failed; do
      stop a
      put default/web/conf BAD
      die_at $point
      $loss a/data/install.journal
      agent a
      fails eccfg wait | has 'rolled back to the previous revision'
      has one < a/web/conf
      revert "$(revision)"
    done
  done
}

outdated_spare_journal_is_not_installed() {
  web_and_mail
  stop a
  put default/web/conf two
  die_at installed
  cp a/data/*.spare.* .
  agent a
  put default/web/conf three --wait
  stop a
  # A released agent that ends the update leaves the spare copies as they were.
  mv ./*.spare.* a/data
  : > a/steps
  agent a
  put default/mail/conf two --wait
  has three < a/web/conf
  reloaded a mail
  test ! -e a/data/install.spare.journal
}

operator_recovers_from_two_damaged_journals() {
  web_and_mail
  stop a
  put default/web/conf BAD
  die_at installed
  truncate --size 20 a/data/install.{,spare.}journal
  agent a
  fails wait $!
  has 'and its spare copy are both damaged or missing' < a/log

  # The steps of the manual.
  rm a/data/install.{,spare.}journal
  agent a
  fails eccfg wait | has "manual edits override the repository's $D/a/web/conf"
  eccfg revert --commit "$(revision)" --repo default
  eccfg node discard a
  eventually 'has one < a/web/conf'
  eccfg node retry a
  is a healthy
}

canary_rolls_back_from_a_spare_journal() {
  web_with_health
  canary 1h
  put default/web/conf two --first-ring
  rm a/data/way-back/*[0-9]
  touch dead
  eventually "eccfg rollout | has 'went back by itself'"
  has one < a/web/conf
  has 'uses its spare copy' < a/log
}

canary_without_journals_restores_its_own_file() {
  web_with_health
  canary 1h
  echo mine > a/web/own
  put default/web/own two --first-ring
  rm -r a/data/way-back
  touch dead
  eventually "eccfg rollout | has 'went back by itself'"
  has mine < a/web/own
  is a healthy
}

node_without_previous_files_claims_no_rollback() {
  web_with_health
  eccfg secret set pw --generate --service web --node a
  put a/web/pw.j2 '{{ secret("pw") }}' --wait
  canary 1h
  put default/web/conf two --first-ring
  rm a/data/{way-back,secrets}/*
  touch dead
  eventually "eccfg rollout | has 'could not restore its installed files'"
  eventually 'has one < a/web/conf'
}

node_without_a_saved_original_claims_no_rollback() {
  web_with_health
  canary 1h
  echo mine > a/web/own
  put default/web/own two --first-ring
  rm -r a/data/{saved,way-back}
  touch dead
  eventually "eccfg rollout | has 'could not restore its installed files'"
}

revert_in_a_hold_needs_no_saved_original() {
  web_with_health
  canary 1h
  echo mine > a/web/own
  put default/web/own two --first-ring
  rm -r a/data/saved
  eccfg revert --commit "$(revision)" --repo default
  eventually 'has mine < a/web/own'
}

interrupted_adoption_is_recorded() {
  web_and_mail
  echo mine > a/web/own
  stop a
  put default/web/own mine
  die_at reloaded
  remove default/web/own
  agent a
  eccfg wait
  test ! -e a/web/own
}

interrupted_revert_of_an_adoption_keeps_the_file() {
  web_and_mail
  echo mine > a/web/own
  put default/web/own mine --wait
  stop a
  eccfg revert --commit "$(revision)" --repo default
  die_at reloaded
  agent a
  put default/mail/conf two --wait
  has mine < a/web/own
}

hold_outlasts_a_lost_way_back() {
  web_with_health
  canary 1h
  put default/web/conf two --first-ring
  stop a
  rm a/data/way-back.json
  agent a
  touch dead
  eventually "eccfg rollout | has 'went back by itself'"
  has one < a/web/conf
}

# reload_logs FILE: the reload of web logs the content of this file.
reload_logs() {
  sed "s|echo web >>|cat $1 >>|" a/conf/a/services.toml > declared
  eccfg put declared a/services.toml -m 'Log a file at each reload' --wait
}

# return_killed_at POINT: the health of web fails, and the agent of the node a is killed during its return.
return_killed_at() {
  stop a
  touch dead
  die_at "$1"
  agent a
}

interrupted_return_remembers_a_lost_original() {
  web_with_health
  canary 1h
  echo mine > a/web/own
  put default/web/own two --first-ring
  rm -r a/data/{saved,way-back}
  return_killed_at install-recorded
  eventually "eccfg rollout | has 'during the hold'"
  eccfg rollout | has 'could not restore its installed files'
}

interrupted_return_lists_its_files() {
  web_with_health
  reload_logs '$EC_CHANGED'
  canary 1h
  put default/web/conf two --first-ring
  : > a/steps
  return_killed_at installed
  eventually "eccfg rollout | has 'went back by itself'"
  reloaded a "$D/a/web/conf"
}

released_entry_without_journal_goes_back() {
  web_with_health
  reload_logs "$D/a/web/conf"
  canary 1h
  put default/web/conf two --first-ring
  stop a
  # A released agent does not record whether an update has left a journal.
  sed -i '/"has_journal"/d' a/data/way-back.json
  rm -r a/data/way-back
  : > a/steps
  touch dead
  agent a
  eventually "eccfg rollout | has 'went back by itself'"
  head -n 1 a/steps | has one
}

update_without_journals_loads_its_files() {
  web_and_mail "[service.app]\ninstall = [{ from = 'app', to = '$D/a/app' }]"
  reload_logs "$D/a/web/conf"
  for point in exchanged installed; do
    stop a
    put default/web/conf $point
    die_at $point
    rm a/data/install.{,spare.}journal
    : > a/steps
    agent a
    eccfg wait
    reloaded a $point
  done

  # A service without a reload gets its files before the update ends, too.
  stop a
  put default/app/conf two
  die_at exchanged
  rm a/data/install.{,spare.}journal
  die_at recorded
  has two < a/app/conf
}

node_without_records_keeps_its_services() {
  web_and_mail
  eccfg secret set pw --generate --service web --node a
  put default/web/pw.j2 '{{ secret("pw") }}' --wait
  stop a
  rm a/data/state.{,spare.}json
  put default/web/conf BAD
  agent a
  fails eccfg wait | has 'verify of web failed'
  has one < a/web/conf
  revert "$(revision)"
  test -s a/web/pw
  fails grep 'removed a file with a secret' a/log
}

node_without_records_loads_an_interrupted_update() {
  web_and_mail
  stop a
  put default/web/conf two
  die_at installed
  rm a/data/state.{,spare.}json
  : > a/steps
  die_at staged
  agent a
  eccfg wait
  has web < a/steps
}

node_without_records_claims_no_earlier_revision() {
  web_and_mail
  stop a
  put default/web/conf BAD
  die_at installed
  rm a/data/state.{,spare.}json
  agent a
  fails eccfg wait | has 'there is no earlier revision to roll back to'
}

rollback_without_a_working_copy_reloads() {
  web_and_mail
  reload_logs "$D/a/web/conf"
  stop a
  put default/web/conf BAD
  die_at failed
  rm -r a/conf
  : > a/steps
  agent a
  fails eccfg wait | has 'rolled back to the previous revision'
  reloaded a one
}

ended_installation_is_no_lost_journal() {
  web_and_mail
  stop a
  put default/web/conf two
  die_at install-recorded
  agent a
  eccfg wait
  fails grep 'taken from the repository' a/log
}

edit_during_a_reload_is_named() {
  web_and_mail "[service.app]\ninstall = [{ from = 'app', to = '$D/a/app' }]
reload = ['sed', '-i', 's/two/one/', '$D/a/app/conf']"
  put default/app/conf two --wait 2>&1 | has "manual edits override the repository's $D/a/app/conf"
}

node_without_records_claims_no_failed_revision() {
  web_and_mail
  fails put default/web/conf BAD --wait
  bad=$(revision)
  put default/mail/conf two --wait
  stop a
  rm a/data/state.{,spare.}json
  : > a/steps
  agent a
  eventually 'has mail < a/steps'
  put default/mail/conf three
  eventually 'has three < a/mail/conf'
  eventually "eccfg service list | grep ^mail | has 'default $(revision | tr -d r),'"
  fails eccfg wait "$bad"
}

node_without_records_loads_beside_a_refusal() {
  web_and_mail
  stop a
  put default/mail/conf two
  die_at installed
  rm a/data/state.{,spare.}json
  echo edited > a/web/conf
  put default/web/conf two
  is a silent
  eventually "eccfg node list | grep '^a ' | has 'default $(revision | tr -d r),'"
  : > a/steps
  agent a
  eventually "fails eccfg wait | has 'edited by hand'"
  reloaded a mail
}
