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

failed_service_holds_back_only_its_ties() {
  web_and_mail "$(service app a)\nafter = ['web']"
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

existing_repository_keeps_its_services_together() {
  export ECCLUSTER_AS_VERSION=3
  web_and_mail
  fails put .rollout.toml 'partial = true' | has 'cluster version 4'
  stop a; stop n1
  unset ECCLUSTER_AS_VERSION
  agent a; server
  fails put default/web/conf BAD --wait
  fails put default/mail/conf two --wait | has 'partial = true'
  has one < a/mail/conf
  put .rollout.toml 'partial = true'
  eventually 'has two < a/mail/conf'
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

stopped_rollout_reverts_only_the_failed_service() {
  web_and_mail
  canary 1h
  put default/mail/conf two --wait
  # These two wait, and form the next rollout.
  put default/web/conf 'BAD and private'
  bad=$(revision)
  put default/mail/more kept
  eccfg rollout promote
  eventually 'eccfg log --repo default --limit 1 | has Revert'
  eventually 'has kept < a/mail/more'
  eccfg bootstrap --clustername default --wc me
  cat me/default/{mail/more,web/conf} | xargs | has 'kept one'
  fails eccfg wait "$bad"
  eccfg rollout | has 'It is a commit of admin'
  eccfg log --repo default --limit 1 --json > message
  has 'verify of web failed' < message
  fails grep private message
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

blocked_canary_is_replaced_as_a_witness() {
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

canary_that_had_failed_is_no_witness() {
  web_and_mail
  put b/services.toml "$(service web b)\n$(service mail b)"
  node b --managed
  echo 'by hand' > a/web/conf
  fails put default/web/conf two --wait
  put .rollout.toml "[[ring]]\nnodes = ['a']" --wait
  put default/web/conf three
  eventually 'has three < b/web/conf'
  eventually "eccfg rollout | has 'change of web, so b joins it'"
  eccfg log --repo default --limit 1 | has 'Change default/web/conf'
}

unproven_service_loses_only_its_commits() {
  web_and_mail
  put b/services.toml "$(service web b)\n$(service mail b)"
  node b --managed
  fails put default/web/conf BAD --wait
  put .rollout.toml "[[ring]]\nnodes = ['a']\nhold = '1h'\ntimeout = '10s'" --wait
  put default/mail/conf two --wait
  # These two wait, and form the next rollout.
  put default/web/conf 'BAD again'
  put default/mail/more kept
  eccfg rollout promote
  eventually "eccfg rollout | has 'has accepted the change of web'"
  eventually 'eccfg log --repo default --limit 1 | has Revert'
  eccfg bootstrap --clustername default --wc me
  cat me/default/{web/conf,mail/more} | xargs | has 'BAD kept'
}

canary_keeps_its_dependants_healthy() {
  web_and_mail "$(service app a)\nafter = ['web']\nhealth = ['sh', '-c', '! grep -q deadly $D/a/web/conf']\nhealth_interval = '50ms'"
  canary 1h
  eventually "eccfg service list --node a | grep ^app | has healthy"
  put default/mail/conf two --wait
  # These two wait, and form the next rollout.
  put default/web/conf deadly
  put default/mail/more kept
  eccfg rollout promote
  eventually "eccfg rollout | has 'health of web failed: app, which comes after it'"
  eventually 'eccfg log --repo default --limit 1 | has Revert'
  eventually "cat {a,b}/web/conf a/mail/more | xargs | has 'one one kept'"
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

canary_has_to_stay_healthy() {
  web_and_mail "health = ['sh', '-c', '! grep -q deadly $D/a/mail/conf']\nhealth_interval = '50ms'"
  canary 1h
  eventually "eccfg service list --node a | grep ^mail | has healthy"
  put default/mail/conf deadly
  eventually "eccfg rollout | has 'health of mail failed'"
  eventually 'has one < a/mail/conf'
  has one < b/mail/conf
}

promote_names_the_awaited_confirmation() {
  web_and_mail
  canary 0s
  put default/web/conf two --confirm 1h
  risky=$(revision)
  eventually 'has two < a/web/conf'
  eventually "eccfg rollout promote; fails eccfg rollout promote | has $risky"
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

# The following stories begin with all programs at the release 0.3.0, which is $RELEASED.
upgraded_agent_ends_a_begun_update() {
  local new=$E E=$RELEASED NEWEST=3
  web_and_mail
  for point in begun install-begun exchanged installing installed recorded; do
    for text in $point BAD; do
      stop a
      put default/mail/conf $text
      ECCFG_FAULT=agent.$point agent a
      # A failed update is never recorded.
      if [ $point/$text = recorded/BAD ]; then is a failed; stop a; else wait $! || :; fi
      E=$new agent a
      if [ $text = BAD ]; then fails eccfg wait | has 'verify of mail failed'; else eccfg wait; fi
      cat a/{web,mail}/conf | xargs | has "one $point"
    done
  done
}

upgraded_agent_ends_a_begun_rollback() {
  local new=$E E=$RELEASED NEWEST=3
  web_and_mail
  for point in failed back-exchanged back-activated; do
    stop a
    put default/mail/conf "BAD $point"
    ECCFG_FAULT=agent.$point agent a
    wait $! || :
    E=$new agent a
    fails eccfg wait | has 'verify of mail failed'
    eventually "cat a/{,conf/default/}mail/conf | xargs | has 'one one'"
  done
}

upgraded_agent_follows_confirm_and_abort() {
  local new=$E E=$RELEASED NEWEST=3
  web_and_mail
  put default/web/conf kept --confirm 1h --wait
  has unconfirmed < a/data/way-back.json
  stop a
  E=$new agent a
  eccfg confirm
  eventually '! grep unconfirmed a/data/way-back.json'
  has kept < a/web/conf
  reloaded a web

  # Only a revert brings back the file that the machine had.
  stop a
  echo 'of the machine' > a/web/own
  agent a
  put default/web/own risky --confirm 1h --wait
  has risky < a/web/own
  stop a
  E=$new agent a
  eccfg rollout abort
  eventually "has 'of the machine' < a/web/own"
}

upgraded_agent_takes_an_interrupted_commit_back() {
  local new=$E E=$RELEASED NEWEST=3
  web_and_mail
  stop a
  put default/web/conf risky --confirm 30s
  ECCFG_FAULT=agent.installed agent a
  wait $! || :
  stop n1
  has risky < a/web/conf
  E=$new agent a
  eventually 'has one < a/web/conf'
  # The first reload ends the update, and the second one takes it back.
  eventually "xargs < a/steps | has 'web web'"
}

upgraded_agent_takes_an_unconfirmed_commit_back() {
  local new=$E E=$RELEASED NEWEST=3
  web_and_mail
  put default/web/conf risky --confirm 30s --wait
  stop n1; stop a
  : > a/steps
  E=$new agent a
  eventually 'has one < a/web/conf'
  eventually 'has web < a/steps'
}
