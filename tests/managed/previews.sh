# The tests of mod.rs that compare single previews with what a node or the gate does. site.sh has the commands.

# operator: a server, the healthy managed node a, and the working copy me.
operator() {
  web_and_mail
  eccfg bootstrap --clustername default --wc me
}

preview() { eccfg diff --rendered --wc me 2>&1; }
commit() { eccfg commit --wc me --add-all --delete-all -m Change --wait; }

preview_shows_what_leaves_with_a_secret() {
  operator
  echo hunter2 > value
  eccfg secret set pw=value --service web --service mail --node a
  eccfg pull --wc me
  echo "{{ secret('pw') }}" | tee me/default/{web,mail}/key.j2
  commit

  # No preview shows a file with the secret of another service.
  eccfg secret set foreign=value --service mail --node a
  eccfg pull --wc me
  echo "{{ secret('foreign') }}" > me/default/web/foreign.j2
  refusal='default/web/foreign.j2: the secret foreign is not granted to the service web'
  fails preview | has "$refusal"
  fails eccfg render web/foreign --node a --wc me | has "$refusal"
  fails eccfg render me/default/web/foreign.j2 --node a --wc me | has "$refusal"
  rm me/default/web/foreign.j2

  # One service no longer names the file, and the other one is removed.
  service web a | sed "s/from = 'web'/&, files = ['conf']/" > me/a/services.toml
  preview > shown
  eccfg render web/key --node a --wc me 2> notes | has '<secret pw@'
  has 'a does not install web/key: `files`' < notes
  eventually "eccfg render mail/key --node a --wc me 2>&1 | has 'a does not install mail/key: none of its services'"
  eccfg render web/conf --node a --wc me 2> notes | has one
  test ! -s notes
  has '--- a/web/key' < shown
  has '--- a/mail/key' < shown
  fails grep 'stays on the machine\|mail/conf' shown
  commit
  # A rollback may need the files, so the agent removes them only after its report.
  eventually 'test ! -e a/web/key -a ! -e a/mail/key'
  echo a/{web,mail}/* | has 'a/web/conf a/mail/conf'
  fails grep -r hunter2 a/{web,mail}
}

preview_shows_last_files_and_exact_modes() {
  operator
  sed -i "s/from = 'mail'/&, mode = '0644'/" me/a/services.toml
  preview | has '# mail/conf gets the mode 0644, even if'
  echo two > me/default/web/more
  commit

  rm me/default/web/more
  preview > shown
  fails grep 'without any file' shown
  rm me/default/web/conf
  preview | has 'web would be left without any file'
  fails commit | has 'web would be left without any file'
}

ignored_files_reach_no_preview() {
  operator
  echo 'port: 80' > me/default/vars.yml
  echo '{{ port }}' > me/default/web/port.j2
  echo vars.yml > me/.gitignore
  fails eccfg validate me | has 'port is undefined'
  fails eccfg render web/port --node a --wc me | has 'port is undefined'
  fails commit | has 'port is undefined'

  # A committed file counts, whatever git ignores.
  rm me/.gitignore
  commit
  echo vars.yml > me/.gitignore
  eccfg validate me
  eccfg render web/port --node a --wc me | has 80
}

previews_name_what_they_cannot_see() {
  operator
  eccfg subcluster create east
  printf '[node.e]\nsubcluster = "east"\nduravip = false\n' >> me/global/cluster.toml
  preview | has 'also reach the nodes of east'
  eccfg validate me 2>&1 | has 'also reach the nodes of east'
  fails eccfg render web/conf --node e --wc me | has 'e is in the subcluster east'

  put default/mail/conf two
  preview | has 'the servers have newer revisions'
  eccfg pull --wc me
  preview > shown
  fails grep 'newer revisions' shown

  # Only an edit by hand that the change meets is worth a note.
  eccfg wait
  echo 'by hand' | tee a/{web,mail}/conf
  eventually "eccfg node list | grep a/web/conf | has a/mail/conf"
  echo two > me/default/web/conf
  preview > shown
  has "default/web/conf: $D/a/web/conf was edited by hand" < shown
  fails grep a/mail/conf shown
  eccfg validate me 2>&1 | has "$D/a/web/conf was edited by hand"
}

preview_names_what_a_correction_lets_in() {
  web_and_mail "$(service app a)\nafter = ['web']"
  tolerate_failures
  good=$(revision)
  fails put default/web/conf BAD --wait
  bad=$(revision)
  fails put default/app/conf two --wait
  newest=$(revision)
  eccfg bootstrap --clustername default --wc me
  state="of default on a, and its files differ in $newest of default"

  echo two > me/default/mail/conf
  preview > shown
  has "web runs $good $state; it has failed" < shown
  has "app runs $bad $state; it waits for web" < shown
  fails grep 'mail runs' shown

  echo corrected > me/default/web/conf
  preview > shown
  has "app runs $bad $state; if these edits correct web, app gets $newest of default too" < shown
  fails grep app/conf shown
  commit
  preview > shown
  fails grep ' runs r' shown
}

trial_agrees_with_its_commit_beside_a_failure() {
  operator
  tolerate_failures
  fails put default/web/conf BAD --wait
  eccfg pull --wc me
  echo two > me/default/mail/conf
  eccfg try --wc me --node a > said
  has 'another change of web has failed' < said
  has 'a: ok; would reload mail' < said
  commit

  echo three | tee me/default/{mail/conf,web/more}
  fails commit
  echo four > me/default/mail/conf
  fails eccfg try --wc me --node a | has 'mail waits for web'
  echo corrected > me/default/web/conf
  eccfg try --wc me --node a | grep 'a: ok; ' | grep web | has mail
  commit
}

checks_change_no_separate_mount() {
  server
  put default/app/conf one
  put default/app/sub/conf one
  put a/services.toml "[service.app]\n$(keys app a app)\ncheck = ['sh', '-c', 'touch $D/a/logs/check && ! grep -r BAD $D/a/app']"

  # Only for the agent, the installed directory, one inside of it, and that of the check's log are mounts.
  mkdir -p a/{app/sub,logs}
  cat > mounting <<END
#!/bin/sh
exec unshare --mount sh -ec 'for dir in a/app a/app/sub a/logs; do mount --bind \$dir \$dir; done; exec "\$@"' sh "$E" "\$@"
END
  chmod +x mounting
  enroll a --managed
  E=$D/mounting agent a
  eventually 'has one < a/app/sub/conf'
  eccfg wait
  rm a/logs/check

  eccfg bootstrap --clustername default --wc me
  echo two | tee me/default/app/{,sub/}conf
  eccfg try --wc me --node a | has 'a: ok; would reload app'
  echo BAD > me/default/app/sub/conf
  fails eccfg try --wc me --node a | has 'a/app/sub/conf:BAD'
  test ! -e a/logs/check

  fails put default/app/sub/conf BAD --wait | has 'check of app failed'
  cat a/app/{,sub/}conf | xargs | has 'one one'
}
