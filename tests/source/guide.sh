# What docs/change/git-hosts.md leaves to its reader. hosts.sh has the git hosts, of which $HOST names one.

PROJECT=https://git.example.com/ops/config.git

# shop_node NODE SUBCLUSTER: its service accepts only a number of workers in digits.
shop_node() {
  local token
  token=$(eccfg node token --client --node "$1" --subcluster "$2")
  ECCLUSTER_CONFIG=$D/$1/etc eccfg node enroll --token "$token" --node "$1"
  cat > "$1/etc/agent.toml" <<END
[[service]]
name = 'shop'
runs_commands = true
$(keys shop "$1" shop)
verify = ['grep', '-q', '^workers [0-9]', '$D/$1/shop/shop.conf']
END
  agent "$1"
}

before_guide() {
  "${HOST}_start"
  server
  set_up_git
  cp "$ECCFG_CA" ca.pem
  mkdir bin
  ln -s "$E" bin/eccfg
  PATH=$D/bin:$PATH
  eccfg subcluster create staging
  for repo in default staging; do eccfg secret set db --generate --service shop --group all --repo $repo; done
  put default/shop/shop.conf 'workers 4'
  put default/shop/db.conf.j2 'password {{ secret("db") }}'
  put .rollout.toml "[[ring]]\nname = 'canary'\nnodes = ['st1', 'web1']\nhold = '0s'"
  eccfg subcluster copy default staging
  shop_node st1 staging
  shop_node web1 default
  shop_node web2 default
  for name in st1 web1 web2; do is $name healthy; done
  echo 0 > pulls
}

# on MACHINE: begins a session. A job has a fresh checkout, and no login but its token.
on() {
  case $1 in
    'runner, for the pull request') open_pull; check_out "refs/pull/$(cat pulls)/head" preview ;;
    'runner, for main') merge_pull; check_out main ci ;;
    deployer) set_up_deployer ;;
  esac
}

set_up_deployer() {
  mkdir deployer
  cp ca.pem ci.token deployer/
  export HOME=$D/deployer
  git config --global "url.$("${HOST}_url" deployer).insteadOf" $PROJECT
}

# Runs poll.sh as cron does: in the home directory, and with none of our variables.
poll() {
  env --ignore-environment --chdir "$D/deployer" HOME="$D/deployer" PATH="$D/bin:/usr/bin:/bin" \
    ECCLUSTER_CONFIG="$D/runner" ECCLUSTER_RUN="$D/runner" sh poll.sh
}

# Whether the deploy machine has fetched the commit that is checked out here.
is_polled() { git -C "$D/deployer/config.git" cat-file -e "$(git rev-parse HEAD)" 2> /dev/null; }

check_out() {
  export ECCLUSTER_CONFIG=$D/runner ECCLUSTER_RUN=$D/runner GIT_ASKPASS=false
  ECCFG_TOKEN=$(cat "$2.token")
  export ECCFG_TOKEN
  rm -rf checkout
  git init --quiet checkout
  cd checkout
  git fetch --quiet $PROJECT "$1"
  git checkout --quiet FETCH_HEAD
}

# Keeps the status of the last deploy.sh. With Gitea, the deploy machine runs the first job of each commit.
sh() {
  local status=0
  if [ "$HOST $1" = 'gitea deploy.sh' ] && ! is_polled; then
    poll || status=$?
  else
    command sh "$@" || status=$?
  fi
  [ "$1" != deploy.sh ] || echo $status > "$D/job"
  return $status
}

# The pull request is that of the laptop's branch.
open_pull() {
  branch=$(git -C config branch --show-current)
  title=$(git -C config log -1 --format=%s)
  if [ "$branch" = main ] || [ -e "opened-$branch" ]; then return; fi
  touch "opened-$branch"
  echo $(($(cat pulls) + 1)) > pulls
  "${HOST}_open" "$(cat pulls)" "$branch" "$title"
}

merge_pull() {
  open_pull
  if [ "$branch" = main ] || [ -e "merged-$branch" ]; then return; fi
  touch "merged-$branch"
  "${HOST}_squash" "$(cat pulls)" "$branch" "$title (#$(cat pulls))"
}

nodes_run_main() {
  local name
  rm -rf main
  git clone --quiet $PROJECT main || return
  for name in st1 web?; do
    diff -r main/site/default "$name/conf/default" || return
    cmp main/site/default/shop/shop.conf "$name/shop/shop.conf" || return
  done
}

# After every session: the nodes run the host's tree, or the job has failed, or a finding says so.
nothing_is_hidden() {
  [ ! -e job ] || nodes_run_main || [ "$(cat job)" != 0 ] || eventually differs
}

after_section() {
  case $1 in
    'Set the project up on the host')
      "${HOST}_protect"
      git clone --quiet $PROJECT direct
      git -C direct commit --quiet --allow-empty -m Direct
      fails git -C direct push | has 'protected branch'
      ;;
    'Set up a deploy machine')
      sed -i "s/n1.example:2027/$LISTEN/" deployer/poll.sh
      ;;
    'Preview a pull request')
      has '+workers 8' < checkout/preview.md
      "${HOST}_comment" 1 checkout/preview.md
      has 'workers 4' < web1/shop/shop.conf
      ;;
    'When a change fails')
      eccfg rollout --repo staging | has 'shop stays at'
      for name in st1 web1 web2; do has 'workers 8' < $name/shop/shop.conf; done
      cp web2/shop/db.conf former-secret
      ;;
    'Rotate a secret, and add a node')
      shop_node web3 default
      is web3 healthy
      eventually '! cmp former-secret web2/shop/db.conf'
      eccfg rollout --repo staging | has 'shop stays at r4'
      cp web2/shop/db.conf rotated-secret
      ;;
  esac
}

# deploy.sh meets an eccfg that fails for global.
failed_global_spares_production() {
  mkdir failing
  printf '#!/bin/sh\necho "$4"\n[ "$4" != global ]\n' > failing/eccfg
  chmod +x failing/eccfg
  fails env PATH="$D/failing:$PATH" sh config/deploy.sh > tried
  test "$(xargs < tried)" = 'global staging'
}

# Bob may push, but not merge. The deploy machine runs nothing of his, whatever he calls it.
deploy_machine_runs_only_main() {
  poll
  git clone --quiet "$("${HOST}_url" Bob)" bob
  echo 'echo unreviewed' > bob/deploy.sh
  git -C bob commit --quiet --all -m Unreviewed
  fails git -C bob push origin HEAD:refs/heads/main | has 'protected branch'
  git -C bob push --quiet origin HEAD:refs/heads/unreviewed HEAD:refs/tags/main
  if [ "$HOST" = gitea ]; then gitea_refuses_merge $(($(cat pulls) + 1)) unreviewed; fi
  poll > polled
  test ! -s polled
}

after_guide() {
  failed_global_spares_production
  nodes_run_main
  eventually '! differs'
  cmp rotated-secret web3/shop/db.conf
  fails cmp rotated-secret st1/shop/db.conf
  has node.web3 < web3/conf/global/cluster.toml
  eccfg audit list --action commit.emergency | has 'the database is overloaded'
  test "$(git -C main log --format=%s | wc -l)" = 5
  deploy_machine_runs_only_main
}
