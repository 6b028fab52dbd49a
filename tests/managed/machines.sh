# The tests of mod.rs in which machines move, leave, or lose their state. site.sh and alone.sh have the commands.

# east: a copy of default with its history, in which web has another text. Its working copy is me.
east() {
  eccfg subcluster copy --with-history default east
  eccfg bootstrap --clustername east --wc me
  mkdir -p me/default/web
  echo east > me/default/web/conf
  eccfg commit --wc me --add-all -m East
}

moved_node_follows_and_retires_nothing() {
  web_and_mail "$(service app a)\non_removal = 'retire'"
  east
  printf '%s\n' "$(service web a)" "$(service mail a)" > me/a/services.toml
  eccfg commit --wc me -m 'East has no app'
  eccfg node move a east | has 'Moved a from default to east'
  eventually 'has east < a/web/conf'
  is a healthy
  reloaded a web
  has one < a/app/conf
  git -C a/conf remote get-url origin | has /east.git
  eccfg node move a east | has 'a is in east already'

  echo later > me/default/mail/conf
  eccfg commit --wc me -m Later --wait
  has later < a/mail/conf
}

failed_move_keeps_the_former_files() {
  web_and_mail
  east
  echo BAD > me/default/web/conf
  eccfg commit --wc me -m Bad
  eccfg node move a east
  is a "waits for a decision"
  has one < a/web/conf
  put default/web/conf back
  eccfg node move a default
  eventually 'has back < a/web/conf'
  is a healthy
}

moved_node_keeps_its_secret_in_use() {
  web_and_mail
  east
  echo BAD > me/default/web/conf
  # A copied declaration would wait for its acceptance.
  echo '# In east' >> me/a/services.toml
  eccfg commit --wc me -m Bad
  echo old > value
  eccfg secret set pw=value --service web --group all
  put default/web/key.j2 "{{ secret('pw') }}" --wait
  old=$(version_of pw)

  # The move drops the node's report.
  stop a
  eccfg node move a east
  echo new > value
  eccfg secret set pw=value
  eccfg secret list pw | grep '^a ' | has "$old"
  fails eccfg secret destroy pw "$old" | has 'is in use'

  agent a
  is a failed
  has old < a/web/key
  fails eccfg secret destroy pw "$old" | has 'is in use'

  echo good > me/default/web/conf
  eccfg commit --wc me -m Good --wait
  eccfg secret list pw > listed
  fails grep '^a ' listed
  eccfg secret destroy pw "$old"
}

node_enrolled_elsewhere_keeps_its_working_copy() {
  web_and_mail
  east
  stop a
  eccfg node remove a
  token=$(eccfg node token --client --node a --subcluster east)
  ECCLUSTER_CONFIG=$D/a/etc eccfg node enroll --replace --managed --token "$token" --node a
  agent a
  # The copy does not know with which rights its history was committed.
  eventually 'eccfg service accept a | grep a/services.toml'
  eventually 'has east < a/web/conf'
  is a healthy
}

several_nodes_are_removed_or_none() {
  server
  for name in a b c; do enroll $name; done
  fails eccfg node remove a d | has 'no such node: d'
  fails eccfg node remove a n1 | has 'without a voter'
  eccfg node remove b a | xargs | has 'Removed a Removed b'
  eccfg node list | grep -o '^[abc] ' | xargs | grep -x c
}

agent_recovers_from_damaged_state_and_packs() {
  web_and_mail
  stop a
  truncate --size 20 a/data/state.json
  for pack in a/.conf.eccfg/objects/default.git/objects/pack/*.pack; do
    chmod u+w "$pack"
    echo 'not what was here' | dd of="$pack" bs=1 seek=20 conv=notrunc
  done
  agent a
  put default/web/conf two
  eventually 'has two < a/web/conf'
  is a healthy
  has one < a/mail/conf
  git -C a/conf fsck --full
}
