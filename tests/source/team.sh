# The stories of mod.rs about what happens beside the usual path of a team. stories.sh has the commands.

# at MINUTE COMMAND…: its commits have that date.
at() { GIT_COMMITTER_DATE="2020-01-01T10:$1:00Z" "${@:2}"; }

# status_of COMMAND…: prints its exit status, and writes its output to `said`.
status_of() { "$@" > said 2>&1 && echo 0 || echo $?; }

# new_token NAME [OPTION…]: writes a token of admin to NAME.token.
new_token() { eccfg token create "$@" --role admin > "$1.token"; }

dry_run() { eccfg deploy project --repo default --dry-run "$@"; }

late_commit_needs_force() {
  server
  put default/a one
  at 01 project
  follower

  # The project was copied before this commit.
  put default/a newer
  fails deploy | has "default/a: the source has this file as it was before $(revision) by admin"
  deploy --force
  write default/a mistake
  at 02 save Mistake
  git clone --quiet project late
  write default/a corrected
  at 03 git -C project commit --quiet --all --amend -m Correction
  via_follower deploy
  test "$(status_of via_follower eccfg deploy late --repo default)" = 3
  has '(Correction), and was committed before it' < said
  shows '(Correction) of its source'

  # A pull request that is behind still gets its preview.
  eccfg deploy late --repo default --dry-run 2>&1 | has 'it is late until it is merged'

  eccfg deploy late --repo default --force | has '(Mistake) of its source'
  eccfg audit list --action deploy.override | has 'was committed before it'

  # The branch is reset to an ancestor.
  git -C project reset --quiet --hard HEAD~1
  test "$(status_of deploy)" = 3
  deploy --force | has '(First) of its source'
  eccfg bootstrap --clustername default --wc me
  has one < me/default/a
}

# The servers need half a minute to count a node as silent, so all nodes fall silent together.
absent_node_gives_only_a_note() {
  server
  eccfg subcluster create production
  for name in web mail db; do put default/$name/conf one; done
  put a/services.toml "$(service web a)\n$(service mail a)"
  put b/services.toml "$(service web b)"
  put c/services.toml "$(service web c)\n$(service mail c)\n$(service db c)"
  put d/services.toml "$(service web d)\n$(service mail d)"
  for name in a b c d; do node $name --managed; done
  project
  deploy
  git clone --quiet https://admin@n1.example:2027/global.git global
  eccfg deploy global --repo global
  promote() { eccfg deploy project --repo production --after default --force "$@"; }

  # A secret is no change of the source.
  eccfg secret set key --generate --service web --group all --repo default --wait
  stop c

  # d gets a change of global before it falls silent.
  echo changed > global/README.md
  git -C global commit --quiet --all -m Changed
  fails eccfg deploy global --repo global --timeout 100ms | has Committed
  eventually "has changed < d/conf/global/README.md"
  is d healthy
  stop d
  is c silent
  is d silent

  write default/web/conf two
  save Web
  deploy --allow-absent > said 2>&1
  has 'has not reached c and d' < said
  has two < b/web/conf
  deploy --allow-absent --json | tr -d ' \n' | has '"absent":["c","d"]'
  fails deploy | has silent
  fails promote | has 'with --allow-absent'
  promote --allow-absent | has Committed

  # A later commit does not excuse the node.
  git -C global commit --quiet --allow-empty -m Later
  fails eccfg deploy global --repo global --allow-absent | has 'may have silenced d'

  write default/db/conf two
  save Database
  fails deploy --allow-absent | has 'no node has proven the change of db'
  write default/db/conf one
  write default/mail/conf two
  save Mail
  fails deploy --allow-absent > said
  has '2 of the 3 nodes with mail are silent' < said
  fails grep 'change of db' said
  fails promote --allow-absent | has 'has not been healthy in default'
  agent d
  is d healthy
  deploy --allow-absent 2>&1 | has 'has not reached c,'
}

absent_canary_does_not_stop_the_rings() {
  web_and_mail
  put c/services.toml "$(service web c)"
  node c --managed
  canary 0s
  project
  deploy
  write default/web/conf two
  save Confirmed
  deploy --confirm 1h
  eccfg confirm "$(revision)" --repo default
  stop a
  is a silent
  write default/web/conf three
  save Three
  deploy --allow-absent 2>&1 | has 'has not reached a,'
  cat {b,c}/web/conf | xargs | has 'three three'
}

files_only_account_previews_and_asks_no_node() {
  web_and_mail
  project
  write default/web/conf two
  save Two
  eccfg group set readers --role reader
  eccfg user add dev --role reader --group readers --files-only --password-stdin <<< 'a long password'
  as_dev eccfg token create job > job.token
  job() { eccfg --token-file job.token "$@"; }
  job deploy project --repo default --dry-run > said 2>&1
  has +two < said
  has 'default/web/conf: the first deployment replaces this file' < said
  fails job unicast a agent status | has 'may not send commands'
  job node list | grep '^a ' | has hidden
  eccfg user list | grep ^dev | has 'files only'
  eccfg audit list --action user.set | has 'is limited to the files'

  stop n1
  server
  fails job unicast a agent status | has 'may not send commands'
  eccfg user set dev --files-only=false
  eventually 'job unicast a agent status'

  eccfg user set dev --files-only
  eccfg user set dev --role admin 2>&1 | has 'no longer limited to the files'
  job unicast a agent status
  fails eccfg user set dev --files-only | has 'an administrator has no limits'
}

# key LETTER: the text of a private key that consists of this letter.
key() {
  echo '-----BEGIN PRIVATE KEY-----'
  for _ in 1 2 3 4 5 6 7 8; do printf '%064d\n' 0 | tr 0 "$1"; done
  echo '-----END PRIVATE KEY-----'
}

# is_concealed: standard input has the placeholder of a key, and no data of one.
is_concealed() { cat > shown; has '<private key ' < shown; fails grep -E 'AAAAAA|BBBBBB|DDDDDD' shown; }

private_key_is_concealed_and_refused() {
  web_and_mail
  fails put default/web/old.pem "$(key A)" | has 'this is a private key'
  put .gate.toml 'private_keys = "note"'
  put default/web/old.pem "$(key A)" 2>&1 | has 'this is a private key'
  project
  deploy
  write .gate.toml 'skip_syntax = []'
  write default/web/old.pem "$(key A; echo '# a comment')"
  save Refusing
  dry_run | is_concealed
  deploy

  write default/web/new.pem "$(echo first; key B)"
  save Mistake
  fails dry_run | has 'default/web/new.pem:2: this is a private key'
  fails deploy --force | has allow_private_keys
  write .gate.toml 'allow_private_keys = ["default/web/new.*"]'
  save Allowed
  for format in --markdown --json; do dry_run $format | is_concealed; done
  deploy
  has BBBBBB < a/web/new.pem

  # The other previews, for a key that replaces one.
  eccfg bootstrap --clustername default --wc me
  key D > me/default/web/old.pem
  eccfg diff --rendered --wc me | is_concealed
  eccfg render web/old.pem --node a --wc me | is_concealed
  fails eccfg validate --wc me | has allow_private_keys
  fails eccfg commit --wc me -m Replace | has allow_private_keys
  change="{\"path\": \"default/web/old.pem\", \"content\": \"$(key D | sed 's/$/\\n/' | tr -d '\n')\"}"
  curl --silent --show-error --fail --cacert "$ECCFG_CA" --user "admin:$(cat n1/data/admin-password)" \
    --json "{\"base\": $(revision | tr -d r), \"message\": \"m\", \"changes\": [$change]}" \
    "https://$LISTEN/api/v1/repos/default/dry-run?node=a" | is_concealed

  # The file is larger than any that the gate parses.
  { yes 'a line of a dump' | head -n 600000 || :; key C; } > dump
  fails eccfg put dump default/dump -m Dump | has 'default/dump:600001: this is a private key'

  # A push brings its whole history.
  git clone --quiet https://admin@n1.example:2027/default.git clone
  cp dump clone/default/pushed.pem
  git -C clone add --all
  git -C clone commit --quiet -m Key
  fails git -C clone push origin HEAD:other | has 'default/pushed.pem:600001:1: this is a private key'
  git -C clone revert --no-edit HEAD
  fails git -C clone push | has 'a later deletion leaves it in the history'
  git -C clone reset --quiet --hard origin/main
  echo '# another comment' >> clone/default/web/old.pem
  git -C clone commit --quiet --all -m Comment
  git -C clone push --quiet origin HEAD:other

  # The history has the key already, so the revert of its removal is accepted.
  git -C project rm --quiet default/web/old.pem
  save Removal
  dry_run | is_concealed
  deploy
  revert "$(revision)"
  has AAAAAA < a/web/old.pem
}

only_new_passwords_are_refused() {
  local old='password = first-Qx81mZt' new='password = second-Lp40cWe'
  reported() { { eccfg doctor || :; } | grep -o 'has a password or a private key in .*' || :; }
  web_and_mail
  fails put default/web/db.conf "$old" > said
  has 'default/web/db.conf:1: this is a password' < said
  has 'eccfg secret set web-password --service web --group all' < said
  fails grep Qx81mZt said

  # A line from before the refusal is a finding. It may be edited around, moved and restored.
  put .gate.toml 'passwords = "note"' 2>&1 | has 'no longer refuses passwords'
  put default/web/db.conf "$old" 2>&1 | has 'this is a password'
  put .gate.toml 'allow_passwords = ["default/mail/*"]'
  eventually 'reported | has default/web/db.conf:1'
  put default/web/db.conf "port = 1\n  $old"
  fails put default/web/db.conf "$old\n$new" | has db.conf:2:
  put default/web/db.conf 'port = 2'
  eventually 'test -z "$(reported)"'
  revert "$(revision)"
  put default/web/db.conf 'port = 3'
  put global/db.conf "$old"

  # An account cannot test its guesses of a file that it may not read.
  echo a-long-password | eccfg user add guesser --role committer --path default:notes --read default:notes --password-stdin
  echo "$old" > guess
  ECCFG_USERNAME=guesser ECCFG_PASSWORD=a-long-password fails eccfg put guess notes/guess -m Guess | has 'this is a password'

  # A push brings its whole history.
  set_up_git
  git clone --quiet https://admin@n1.example:2027/default.git clone
  echo "$new" > clone/default/web/db.conf
  git -C clone commit --quiet --all -m Password
  git -C clone revert --no-edit HEAD
  fails git -C clone push | has 'a later deletion leaves it in the history'

  # The file stays on its machine, and the hint says how to adopt it.
  eccfg wait
  echo "$new" > a/web/db.conf
  eccfg adopt web --node a --dry-run 2>&1 | has 'refuse this line if it is new: default/web/db.conf:1'
  fails eccfg adopt web --node a > said
  has 'rename the file to default/web/db.conf.j2' < said
  has 'copy it to default/web/db.conf in your working copy' < said
  put default/mail/db.conf "$new" --no-wait 2>&1 | fails grep 'this is a password'
}

filtered_file_is_refused() {
  server
  set_up_git
  git init --quiet project
  write site/default/old.conf stored
  save First
  deploy site --force
  write .gitattributes $'*.conf filter=crypt\nplain.conf -filter'
  write site/default/plain.conf one
  ln -s plain.conf project/site/default/link.conf
  save Attributes
  deploy site | has Committed

  write 'site/default/d b.conf' stored
  save Filtered
  rm project/.gitattributes
  fails deploy site --force > said
  has 'site/default/d b.conf: it has the attribute filter=crypt' < said
  has 'eccfg secret set' < said
  fails grep old.conf said
  fails eccfg deploy project/site --repo default --dry-run --markdown | has '#### The deployment would be refused'
  shows '(Attributes) of its source'

  write site/default/large $'version https://git-lfs.github.com/spec/v1\noid sha256:0'
  save Pointer
  fails deploy site | has 'export --include="site/default/large"'
}

markdown_fits_and_names_omissions() {
  web_and_mail
  put b/services.toml "$(service mail b)"
  node b --managed
  project
  write default/web/large "$(seq 20000)"
  write default/mail/conf two
  save Large
  dry_run --markdown > comment
  test "$(wc -c < comment)" -le $((65536 / 3))
  grep -qx 'Left out: 1[0-9]* more lines.' comment
  has 'This preview is incomplete' < comment
  sed -n '/#### On b/,$p' comment | has +two
  test $(($(grep -c '^```' comment) % 2)) = 0
  dry_run --markdown --limit 1MiB > comment
  has +20000 < comment
  fails grep 'Left out' comment
}

unread_layer_counts_only_after_service() {
  server
  set_up_git
  eccfg subcluster create staging
  address() { printf '[topology."192.0.2.0/24"]\ninterface = "eth0"\n[vip."192.0.2.%s"]\n%s' "$1" "${2:-}"; }
  git clone --quiet https://admin@n1.example:2027/global.git global
  set_groups() {
    sed -i "/^groups/d; /^\[node.n1\]/a groups = [$1]" global/cluster.toml
    git -C global commit --quiet --all -m Groups
    git -C global push --quiet
  }
  set_groups '"production"'
  put production/duravip.toml "$(address 100)"
  git init --quiet project
  write production/duravip.toml "$(address 100)"
  save First
  eccfg deploy project --repo staging --force
  put later/duravip.toml "$(address 101)"

  # The finding about this address shows that the others have been judged.
  put default/duravip.toml "$(address 102 'labels = ["none"]')"
  eventually "examine; has 'in default may own 192.0.2.102' < findings"
  fails grep -E 'may own 192.0.2.10[01]' findings

  set_groups '"prodcution"'
  eventually "examine; has 'in default may own 192.0.2.100' < findings"
  stop n1
  server
  eventually "examine; has 'in default may own 192.0.2.100' < findings"
  fails grep -E 'in staging may own|may own 192.0.2.101' findings
}

used_token_shows_its_day_and_end() {
  server
  new_token unused --ttl 13d
  new_token lasting --ttl 15d
  new_token 'eccfg on laptop' --ttl 1d
  new_token ending --ttl 13d
  for name in lasting 'eccfg on laptop' ending; do eccfg --token-file "$name.token" user show; done
  eventually "test \$(eccfg token list | grep -cE 'Z +20[0-9]{2}-[0-9]{2}-[0-9]{2} ') = 3"
  eventually "examine; has '(ending) of admin expires' < findings"
  test "$(grep -c 'of admin expires' findings)" = 1

  applied() { eccfg info --json | grep -oP '"applied": \K[0-9]+'; }
  stop n1
  server
  eccfg token list --json | has "\"last_used\": \"20"
  before=$(applied)
  for _ in $(seq 20); do eccfg --token-file ending.token user show; done
  test $(($(applied) - before)) -lt 10

  eccfg token revoke "$(eccfg token list | sed -n 's/ .* ending$//p')"
  eventually "examine; test -s findings && ! grep 'of admin expires' findings"
}

join_token_follows_its_node() {
  server
  eccfg subcluster create staging
  ECCLUSTER_CONFIG=$D/a/etc eccfg node enroll --node a --token "$(eccfg node token --client --node a --subcluster staging)"
  ECCLUSTER_CONFIG=$D/new/etc eccfg node enroll --node a --token "$(eccfg node token --client --node a)"
  eccfg node list | grep '^a ' | has staging
  eccfg node token --client --node b --json | has '"subcluster": "default"'

  eccfg source set global --account admin
  eccfg node remove a 2>&1 | has 'has an entry for a, delete it there'
}
