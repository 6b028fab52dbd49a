# The tests of mod.rs about everyday mistakes, and what the command line says about them. site.sh has the commands.

leftovers_reach_no_commit_and_no_preview() {
  operator
  put default/web/tracked.bak one --wait
  eccfg pull --wc me
  cd me
  echo two | tee default/web/{conf,tracked.bak}
  echo BAD | tee default/web/{conf~,.conf.swp,conf_LOCAL_17.j2}
  echo '= broken' > default/.#services.toml
  ln -s /nowhere 'default/web/.#conf'
  echo '{{ undefined }}' > default/web/conf_BASE_17.j2

  eccfg validate
  eccfg status > ../shown 2> ../warned
  fails grep '^?' ../shown
  has 'default/web/conf~' < ../warned
  eccfg status --json | tr -d ' ' | has '"path":"default/web/conf~"'
  eccfg diff --rendered > ../shown
  has web/tracked.bak < ../shown
  fails grep BAD ../shown
  eccfg try -A 2>&1 | has 'default/web/conf~'
  eccfg commit --quiet --add-all -m Two --wait 2>&1 | has 'eccfg put '
  ls -A ../a/web | xargs | grep -x 'conf tracked.bak'
  has two < ../a/web/tracked.bak

  echo kept > default/web/conf~
  (cd default/web; eccfg status conf~ 2>&1 | has "eccfg put 'conf~' 'conf~'"; eccfg put conf~ conf~ --wait)
  has kept < ../a/web/conf~
  eccfg status 2>&1 | fails grep 'conf~'

  # A file that is named is adopted, whatever its name.
  chmod 755 "$D"
  echo old > ../a/web/conf.old
  ECCLUSTER_RUN=$D/a/run eccfg adopt web --from "$D/a/web" "$D/a/web/conf.old" | has 'Adding    default/web/conf.old'
}

half_a_change_is_refused_without_a_terminal() {
  operator
  before=$(revision)
  echo two > me/default/web/conf
  mv me/default/app/conf me/default/app/new
  for command in 'commit -m Rename' try 'commit -m Rename --add-all'; do
    fails eccfg $command --wc me > said
    has 'default/app/conf is missing' < said
    has 'repeat the command with -A' < said
  done
  fails eccfg commit --wc me -m Rename | has 'default/app/new is new'
  [ "$(revision)" = "$before" ]
  eccfg commit -A --wc me -m Rename > shown
  has 'Adding    default/app/new' < shown
  has 'Deleting  default/app/conf' < shown
}

adopted_conflict_is_left_in_the_working_copy() {
  chmod 755 "$D"
  operator
  put default/web/conf 'a\nb\nc\nd\ne' --wait
  printf 'night\nb\nc\nd\nnight\n' > a/web/conf
  echo added > a/web/added; chmod 644 a/web/added
  fails put default/web/conf 'day\nb\nc\nd\ne' --wait > shown
  has 'hint: `eccfg node diff a web` shows' < shown
  has $'\n      to keep the version of a, run `eccfg adopt web --node a`\n' < shown
  fails eccfg adopt web --node a | has 'run this command in a working copy of your own'
  ECCLUSTER_RUN=$D/a/run fails eccfg adopt web --node a --wc a/conf | has 'in a working copy of your own'
  fails grep night a/conf/default/web/conf

  # The user's own edits are never overwritten.
  eccfg pull --wc me
  echo mine > me/default/web/conf
  fails eccfg adopt web --node a --wc me | has 'default/web/conf has local edits'
  has mine < me/default/web/conf
  (cd me; eccfg revert default/web/conf)
  rm me/default/mail/conf
  fails eccfg adopt web --node a --wc me | has 'default/mail/conf has local edits'
  test ! -e me/default/mail/conf
  (cd me; eccfg revert default/mail/conf)
  echo unrelated > me/default/mail/new

  cd me
  eccfg adopt web --node a 2> ../shown && return 1 || test $? = 3
  has '`eccfg resolve default/web/conf`' < ../shown
  has '`eccfg commit --add-all`' < ../shown
  xargs < default/web/conf | grep -x '<<<<<<< local night ======= day >>>>>>> upstream b c d night'
  has unrelated < default/mail/new
  fails eccfg commit -m Markers | has 'in conflict'

  # The node keeps the edit until the result is there.
  put default/app/conf later; rm text
  fails eccfg wait
  xargs < ../a/web/conf | grep -x 'night b c d night'
  printf 'both\nb\nc\nd\nnight\n' > default/web/conf
  eccfg resolve default/web/conf
  eccfg commit --add-all -m Merge | has default/web/added
  eccfg node discard a web
  eccfg wait
  xargs < ../a/web/conf | grep -x 'both b c d night'
}

discard_in_a_group_stops_at_a_failure() {
  server
  put default/web/conf one
  for name in a b c d; do
    put $name/services.toml "$(service web $name)\ntimeout = '1s'"
    node $name --managed
  done
  # This member of the group lacks the service.
  node aa --managed
  eccfg wait
  put global/cluster.toml "$(sed "s/^\[node.[abc]*\].*/&\ngroups = ['front']/" a/conf/global/cluster.toml)" --wait
  echo edited | tee {a,b,c,d}/web/conf

  # The reload of b fails its verification.
  echo BAD > b/web/other
  fails eccfg node discard --group front web > shown
  has "Discarded $D/a/web/conf on a" < shown
  has 'stopped at b; nothing was discarded on c' < shown
  has edited < c/web/conf

  rm b/web/other
  eccfg node discard --group front --json | has '{"node":"c","reverted":["'"$D/c/web/conf"
  cat {a,b,c,d}/web/conf | xargs | grep -x 'one one one edited'
  fails eccfg node discard --group back | has 'the group back has no node'
  fails eccfg node discard --group front mail | has 'no node of the group front has the service mail'
}

trials_name_overrides_and_silent_nodes() {
  operator
  put a/web/conf own --wait
  clone
  echo two | tee {clone,me}/default/web/conf
  git -C clone commit --quiet --all -m Two
  git -C clone push -o try 2>&1 | has 'note: a  a/web/conf overrides the change'

  stop a
  fails eccfg try --wc me --timeout 1s > shown
  has 'a: not checked: ' < shown
  has 'error: the edits were not checked on a, which did not answer' < shown
}

refusal_names_the_command_that_grants() {
  operator
  eccfg user add dev --role committer --path default:default/mail --password-stdin <<< 'a long password'
  fails as_dev put default/web/conf two > shown
  has 'dev may not change default:default/web/conf' < shown
  grant() { eval "$(grep -o 'eccfg user set [^`]*' shown)"; }
  grant
  fails as_dev put default/web/conf two > shown
  has '`eccfg user set dev --control`' < shown
  grant
  as_dev put default/web/conf two
  as_dev put default/mail/conf two

  fails as_dev eccfg node retry a > shown
  grant
  as_dev eccfg node retry a
}

header_in_a_variable_needs_its_edition() {
  operator
  put .templates.toml 'rules = "ansible"\nedition = 2'
  put default/vars.yml 'text: |\n  #jinja2: trim_blocks: False\n  a{{ 1 }}' 2>&1 | has 'set edition = 3'
  put default/web/text.j2 '{{ text }}' --wait
  has '#jinja2:' < a/web/text
  put .templates.toml 'rules = "ansible"\nedition = 3' --wait
  xargs < a/web/text | grep -x a1
}

secret_names_nodes_without_approval() {
  server
  enroll bound
  for name in b c; do
    ECCLUSTER_CONFIG=$D/$name/etc eccfg node enroll --token "$(eccfg node token --client)" --node $name
  done
  eccfg secret set one --generate --service web --group all 2>&1 | has 'run `eccfg node approve b c`'
  eccfg secret set two --generate --service web --node bound 2>&1 | fails grep approve
  eccfg node approve b
  eccfg secret set one --generate 2>&1 | has 'run `eccfg node approve c`'
  (! eccfg node replace b) 2>&1 | has 'run `eccfg node token --node b`'
  (! eccfg secret set one /etc/key) 2>&1 | has 'write NAME=FILE'
}
