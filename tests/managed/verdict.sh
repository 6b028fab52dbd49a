# The tests of mod.rs about the one verdict, and about commits that rings leave alone. site.sh and alone.sh have the commands.

clone() {
  export GIT_SSL_CAINFO=$ECCFG_CA GIT_{AUTHOR,COMMITTER}_{NAME,EMAIL}=dev
  git clone --quiet "https://admin:$(cat n1/data/admin-password)@$LISTEN/default.git" clone
}

# push PATH TEXT: commits one file in the clone, and prints what the server says.
push() {
  git -C clone pull --quiet
  echo "$2" > "clone/$1"
  git -C clone add "$1"
  git -C clone commit --quiet -m "Change $1"
  git -C clone push -o wait 2>&1
}

browse() { curl --silent --show-error --fail --cacert "$ECCFG_CA" -b jar -c jar "https://$LISTEN$1" "${@:2}"; }
log_in() { browse /login --data username=admin --data-urlencode "password=$(cat n1/data/admin-password)"; }

# spoil KIND NODE: prepares a kind of failure of web on a node, and sets $text to a content of its file that meets it.
spoil() {
  text=new-$RANDOM
  case $1 in
    check) text=TYPO ;;
    verify) text=BAD ;;
    health) text=SICK ;;
    edit) echo 'by hand' > "$2/web/conf" ;;
  esac
}

# checked_web NODE: the table of web, with a word that fails each of its commands.
checked_web() {
  service web "$1"
  echo "check = ['sh', '-c', '! grep -r TYPO \$EC_WC/default/web']"
  echo "health = ['sh', '-c', '! grep -r SICK $D/$1/web']\nhealth_fall = 1\nhealth_interval = '1s'\ntimeout = '3s'"
}

# all_agree KIND WORD OUTCOME REASON: a push, a wait, the console, a ring and a deployment all meet one kind of failure.
all_agree() {
  server
  put default/web/conf one
  put a/services.toml "$(checked_web a)"
  node a --managed
  eccfg wait
  clone
  log_in
  outcome() { tr -d ' \n' | has "\"outcome\":\"$1\""; }

  spoil "$1" a
  fails push default/web/conf "$text" | grep "a  $2: " | has "$4"
  bad=$(revision)
  fails eccfg wait "$bad" | grep "a  $2: " | has "$4"
  eccfg rollout "$bad" --json | outcome "$3"
  browse "/rollouts/default/${bad#r}" | has "title=\"a: $2\""
  eccfg node discard a
  revert "$bad"

  # A ring pins what has failed, and keeps what is blocked.
  put .rollout.toml "[[ring]]\nnodes = ['a']\nhold = '1h'" --wait
  spoil "$1" a
  fails put default/web/conf "$text" --first-ring | has "$4"
  bad=$(revision)
  if [ "$3" = failed ]; then
    pinned "$4"
  else
    eventually "eccfg rollout $bad | has 'is running'"
    eccfg rollout "$bad" --json | outcome "$3"
    eccfg rollout abort
    eccfg node discard a
  fi
  revert "$bad"
  eventually 'eccfg wait --all-rings'

  eccfg user add ci --role admin --password-stdin <<< a-long-password
  eccfg source set default --account ci --url https://git.example.com/config
  git -C clone pull --quiet
  git -C clone rm --quiet .rollout.toml
  deploy() {
    git -C clone commit --quiet --all -m Deploy
    ECCFG_USERNAME=ci ECCFG_PASSWORD=a-long-password eccfg deploy clone --repo default --force
  }
  (deploy > deployed 2>&1) &
  eventually 'eccfg rollout promote; has "is healthy" < deployed'
  spoil "$1" a
  echo "$text" > clone/default/web/conf
  fails deploy | grep "a  $2: " | has "$4"
}

all_agree_on_a_failed_check() { all_agree check failed failed 'check of web failed'; }
all_agree_on_a_failed_verify() { all_agree verify failed failed 'verify of web failed'; }
all_agree_on_a_failed_probe() { all_agree health failed failed 'health failed'; }
all_agree_on_an_edit() { all_agree edit 'waits for a decision' blocked 'edited by hand'; }

commit_says_what_it_did() {
  web_and_mail
  put default/web/old one
  for name in b c; do put $name/services.toml "$(service web $name)"; done
  put c/web/conf own
  for name in b c; do node $name --managed; done
  eccfg wait
  eccfg bootstrap --clustername default --wc me
  echo two > me/default/web/conf
  eccfg diff --rendered --wc me 2>&1 | has_lines 'note: a, b  would reload web
note: c  c/web/conf overrides the change'
  eccfg try --wc me 2>&1 | has_lines 'a: ok; would reload web
note: c  c/web/conf overrides the change'
  eccfg commit --wc me -m Two --wait | has_lines 'a, b  healthy: reloaded web
c  unchanged: c/web/conf overrides the change
Revision 9 of default is healthy on 2 nodes'
  eccfg wait | has 'c     unchanged: c/web/conf overrides'
  rm me/default/web/old
  eccfg commit --wc me --delete-all -m Old --wait | has "healthy: reloaded web, removed $D/a/web/old"

  echo 'by hand' > b/web/conf
  eventually "eccfg node list | has 'edited by hand'"
  put default/web/conf three 2>&1 | has "$D/b/web/conf was edited by hand"
  is b 'waits for a decision'
  eccfg status --node b 2>&1 | grep "web lacks $(revision) of default" | has 'edited by hand'
  add_dev
  as_dev eccfg doctor > said 2>&1 || :
  has 'edited by hand' < said
  fails as_dev eccfg doctor --deep
}

machine_that_is_off_fails_only_its_own_commits() {
  web_and_mail
  put b/services.toml "$(service web b)"
  node b --managed
  eccfg wait
  stop b
  is b silent
  put default/mail/conf two --wait 2>&1 | has 'b is unreachable, but the revision changes no service there'
  fails put default/web/conf two --wait | has 'b  silent'
  eccfg wait --allow-absent 2>&1 | has 'has not reached b, which fell silent before it'
  fails put b/web/conf own --wait --allow-absent | has 'no node has proven the change of web'
}

queued_commit_names_what_is_ahead() {
  web_and_mail
  canary 1h
  eccfg user add dev --role admin --password-stdin <<< 'a long password'
  as_dev put default/web/conf two --first-ring
  first=$(revision)
  put default/mail/conf two > said 2>&1
  has "queued behind $first of default by dev, whose hold lasts" < said
  has '`eccfg rollout promote --repo default`' < said
  eccfg status --node b 2>&1 | has "mail lacks $(revision) of default: it is queued behind $first"
  fails eccfg rollout promote "$(revision)" | has "queued behind $first"
  fails script --quiet --return --command "$E eccfg rollout promote" /dev/null <<< n | has 'nothing was promoted'
  eccfg rollout promote "$first" | has "This releases $first of default by dev to b"
}

commit_that_no_node_uses_has_no_hold() {
  web_and_mail
  canary 1h
  put README.md 'Who is on call'
  put global/cluster.toml "$(sed "s/^\[node.a\].*/&\nlabels = ['ssd']/" a/conf/global/cluster.toml)"
  eccfg wait --all-rings
  # On a node that is not managed, a program that no service declares may read it.
  node c
  put .rollout.toml "[[ring]]\nnodes = ['c']\nhold = '1h'" --wait
  put default/undeclared one --first-ring
  eventually "fails eccfg wait --all-rings --timeout 1s | has 'the end of a hold'"
}

revert_of_a_revert_is_checked() {
  server
  put default/web/conf one
  put a/services.toml "$(checked_web a)"
  node a --managed
  put .rollout.toml "[[ring]]\nnodes = ['a']" --wait
  fails put default/web/conf TYPO --wait
  revert "$(revision)"
  clone
  git -C clone revert --no-edit HEAD
  fails git -C clone push -o wait | has 'check of web failed'
  pinned 'commit a fix'
  curl --silent --fail --cacert "$ECCFG_CA" --user "admin:$(cat n1/data/admin-password)" \
    "https://$LISTEN/api/v1/repos/default/reverts" | fails grep "$(git -C clone rev-parse HEAD)\",\"replaced"
}

stopped_canary_keeps_its_commit() {
  web_and_mail
  canary 1h
  put default/web/conf two --first-ring
  kill "$(cat a/pid)"
  is a silent
  eccfg rollout | has 'is running'
  agent a
  eventually "eccfg rollout | has '1 of 1 healthy'"
  stop a
  eventually "eccfg rollout | has 'stopped: ring ring1: a: it is silent'"
}
