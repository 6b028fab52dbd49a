# The tests of mod.rs. managed/site.sh has the commands.

# add NAME: commits default/app/NAME with plain git.
add() { echo "$1" > "default/app/$1"; git add .; git commit -qm "Add $1"; }
pull() { git pull -q --no-rebase --no-edit; }
shown() { echo "<$(eccfg show "$1" --repo default | sed -n 's|^diff .*/||p' | xargs)>"; }
files() { pull; echo "<$(ls default/app | xargs)>"; }

commands_show_and_revert_the_step() {
  server
  put default/app/a a
  export GIT_SSL_CAINFO=$ECCFG_CA GIT_CONFIG_NOSYSTEM=1 GIT_CONFIG_GLOBAL=$D/gitconfig
  git config --global user.name Ann
  git config --global user.email ann@example.org
  git clone -q "https://token:$(eccfg token create git --role admin)@$LISTEN/default.git" clone

  # The colleague is faster, so the push has a merge.
  put default/app/theirs theirs
  cd clone
  add mine; pull; git push -q
  merge=$(git rev-parse HEAD)
  shown 4 | has '<mine>'
  shown "$merge" | has '<mine>'
  eccfg log default/app/mine | has 'r4 '
  eccfg log default/app/theirs | fails grep '^r4 '
  eccfg revert --commit "$merge" --repo default
  files | has '<a theirs>'

  # The number stands for both commits of a push, and an id for one of them.
  add one; add two; git push -q
  shown 6 | has '<one two>'
  eccfg revert --commit "$(git rev-parse HEAD)" --repo default 2>&1 | has '`eccfg revert --commit 6` undoes them all'
  files | has '<a one theirs>'
  add three; add four; git push -q
  eccfg revert --commit 8 --repo default
  files | has '<a one theirs>'

  # A merge that is pushed behind a later commit is no revision.
  add early
  (cd ..; put default/app/more more)
  pull
  merge=$(git rev-parse HEAD)
  add late; git push -q
  shown 11 | has '<early late>'
  eccfg revert --commit "$merge" --repo default
  files | has '<a late more one theirs>'
}

colleague() { (cd "$D"; put default/app/a "$1"); }
served() { eccfg pull --wc "$D/other" > /dev/null; cat "$D/other/default/app/a"; }

set_up_git() {
  export GIT_SSL_CAINFO=$ECCFG_CA GIT_CONFIG_NOSYSTEM=1 GIT_CONFIG_GLOBAL=$D/gitconfig
  git config --global user.name Ann
  git config --global user.email ann@example.org
  git config --global credential.helper "!printf 'username=token\npassword=%s\n' $(eccfg token create git --role admin); :"
}

eccfg_follows_git_pull_and_push() {
  server
  put default/app/a four
  for copy in me other; do eccfg bootstrap --clustername default --wc $copy; done
  set_up_git
  cd me

  # An edit leads back to the former base.
  colleague eight; pull
  eccfg status --local 2>&1 | has 'git has moved default'
  echo four > default/app/a
  eccfg commit -m Back
  served | has four
  colleague eight; pull
  eccfg status 2>&1 | fails grep -e 'local commit' -e 'git has moved'
  echo four > default/app/a
  eccfg pull
  has four < default/app/a

  # A colleague undoes what git has pulled or pushed.
  eccfg revert default/app/a
  colleague wrong; pull; colleague eight
  echo x > default/app/x
  eccfg commit --add-all -m 'Only x'
  served | has eight
  echo wrong > default/app/a
  git commit -qam Wrong; git push -q; colleague eight
  echo y > default/app/y
  eccfg commit --add-all -m 'Only y'
  served | has eight

  # The pulled line is neither a conflict nor an edit.
  colleague sixty; pull
  echo seventy > default/app/a
  eccfg commit -m Seventy
  served | has seventy
  colleague fifty; pull
  echo typo > default/app/a
  eccfg revert default/app/a
  has fifty < default/app/a
}

discard_after_git_pull_undoes_no_commit() {
  server
  put default/app/a four
  put default/app/b one
  eccfg bootstrap --clustername default --wc other
  set_up_git
  node canary
  node web1
  put .rollout.toml "[[ring]]\nnodes = ['canary']\nhold = '1h'" --wait
  # The rings keep this commit from web1. Git does not.
  colleague eight
  cd web1/conf
  pull
  has eight < default/app/a
  echo typo > default/app/b
  eccfg node discard web1
  cat default/app/{a,b} | xargs | has 'four one'

  git fetch -q
  echo two > default/app/b
  eccfg commit -m 'Only b'
  served | has eight
  has two < "$D/other/default/app/b"
}

discard_drops_edits_in_the_index() {
  server
  local file=default/app/a
  put $file one
  node web1
  for edit in 'rm .git/index' "git rm -q --cached $file" "echo x > $file; git add $file; git show HEAD:$file > $file"; do
    (cd web1/conf; eval "$edit")
    fails put $file "$edit" --wait | has overlap
    eccfg node discard web1 | has $file
    eventually "cmp text web1/conf/$file"
    is web1 healthy
  done
}

busy_agent_reports_edits() {
  server
  put default/app/a one
  put default/app/b one
  node web1 --managed
  echo "cd $D; if [ -e gate ]; then touch busy; fi; while [ -e busy ]; do sleep 0.05; done" > reload
  put default/services.toml "[service.app]\ninstall = [{ from = 'app', to = '$D/web1/app' }]
reload = ['sh', '$D/reload']\nsettle = '0s'\ndebounce = '0s'" --wait
  touch gate
  put default/app/a two
  eventually 'test -e busy'
  echo edited > web1/app/b

  # Each reload ends only after the next commit.
  next_update() { put default/app/a "$(revision)"; rm busy; eventually 'test -e busy'; }
  eventually "next_update; eccfg node list 2>&1 | has 'edited by hand: $D/web1/app/b'"
  rm gate busy
}

discard_removes_only_new_files_that_block() {
  server
  put default/app/a one
  node web1
  echo stays > web1/conf/default/app/state
  for kind in untracked added; do
    local file=default/app/$kind
    echo "$kind by hand" > web1/conf/$file
    [ $kind = untracked ] || git -C web1/conf add $file
    fails put $file committed --wait | has overlap
    eccfg node discard web1 | has $file
    eventually "cmp text web1/conf/$file"
    is web1 healthy
    grep -rqs --exclude-dir=.conf.eccfg "$kind by hand" "$D"
  done
  has stays < web1/conf/default/app/state
}

edit_holds_only_its_service_after_a_pull() {
  server
  for name in blog wiki; do put default/$name/a one; done
  put default/services.toml "[service.blog]\n$(keys blog web1 blog)\n[service.wiki]\n$(keys wiki web1 wiki)"
  node web1 --managed
  eccfg wait
  stop web1
  echo edited > web1/blog/a
  for name in blog wiki; do put default/$name/a two; done
  eccfg pull --wc web1/conf
  has two < web1/conf/default/wiki/a
  agent web1
  eventually 'has two < web1/wiki/a'
  has edited < web1/blog/a
  has two < web1/conf/default/blog/a
  eccfg node discard web1
  eventually 'has two < web1/blog/a'
  is web1 healthy
}

failure_beside_an_edit_keeps_a_pull() {
  server
  for name in blog wiki mail notes; do put default/$name/a one; done
  local services="[service.blog]\n$(keys blog web1 blog)\n[service.wiki]\n$(keys wiki web1 wiki)"
  services+="\n[service.mail]\ninstall = [{ from = 'mail', to = '$D/web1/mail' }]\nreload = ['grep', 'one', '$D/web1/mail/a']"
  services+="\n[service.notes]\npaths = ['default/notes/**']\nreload = ['cp', '$D/web1/conf/default/notes/a', '$D/loaded']"
  put default/services.toml "$services"
  node web1 --managed
  eccfg wait
  stop web1
  echo edited > web1/blog/a
  for name in blog wiki mail notes; do put default/$name/a two; done
  eccfg pull --wc web1/conf
  agent web1
  eventually "has 'reload of mail failed' < web1/log"
  eventually 'has two < web1/wiki/a && has two < loaded && has one < web1/mail/a'
  has two < web1/conf/default/notes/a
  has edited < web1/blog/a
}

status_calls_no_loading_service_healthy() {
  server
  put default/app/a one
  local steps="verify = ['sh', '-c', 'while test -e $D/busy; do sleep 0.1; done']\nhealth = ['true']\ntimeout = '2m'"
  put default/services.toml "[service.app]\n$(keys app web1 app)\n$steps"
  node web1 --managed
  eventually "eccfg status --node web1 | has 'service app is healthy'"
  touch busy
  put default/app/a two
  eventually "eccfg status --node web1 | has 'service app passed its last probe; the update is not verified yet'"
  (eccfg doctor || true) | fails grep 'app is healthy'
  rm busy
  eventually "(eccfg doctor || true) | has 'app is healthy'"
  eventually "eccfg status --node web1 | has 'service app is healthy'"
}

shell_stays_in_its_working_copy() {
  server
  put default/app/a one
  eccfg bootstrap --clustername default --wc me
  cd me/default/app
  (cd "$D"; put default/app/a two)
  eccfg pull 2>&1 | fails grep replaced
  has two < a

  # The commit brings the colleague's file along.
  (cd "$D"; put default/app/b theirs)
  echo three > a
  eccfg commit -m Three
  has theirs < b
  [ . -ef "$D/me/default/app" ]

  # The next command brings the directory back.
  (cd "$D"; put default/app/a four)
  if ! ECCFG_FAULT=exchange.after eccfg pull; then
    eccfg status 2>&1 | fails grep replaced
  fi
  has four < a
  [ . -ef "$D/me/default/app" ]
}

# readers_on_a_node_get_every_update PROGRAM: the logd of this program follows the agent's working copy, and so does a
# service that has entered one of its directories.
readers_on_a_node_get_every_update() {
  server
  put default/app/a 0
  enroll a
  cat > a/etc/agent.toml <<END
[[service]]
name = "app"
paths = ["default/app/**"]
reload = ["sh", "-c", "test ! -e $D/held || cat $D/held/a >> $D/a/steps"]
settle = "0s"
END
  agent a
  is a healthy
  exec {held}< a/conf/default/app
  ln -s "/proc/$$/fd/$held" held
  ECCLUSTER_CONFIG=$D/a/etc ECCLUSTER_RUN=$D/a/run "$1" logd run --conf "$D/a/conf" --data "$D/a/logd" --listen 127.0.0.1:0 >> a/log 2>&1 &
  for round in 1 2 3; do
    put default/app/a $round --wait
    reloaded a $round
    put default/logd.toml "[log.app]\ninput = 'unix:$D/a/socket$round'"
    eventually "test -S a/socket$round"
  done
}
