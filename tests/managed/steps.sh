# The tests of mod.rs that count what each service loads. site.sh and alone.sh have the commands.

# logging NAME: the table of a service on the node a. It logs each reload as NAME=TEXT, with the text of its file `conf`.
# The word BAD there fails its verify.
logging() {
  echo "[service.$1]"
  echo "install = [{ from = '$1', to = '$D/a/$1' }]"
  echo "reload = ['sh', '-c', 'echo $1=\$(cat $D/a/$1/conf) >> $D/a/steps']"
  echo "verify = ['sh', '-c', '! grep -r BAD $D/a/$1']"
  echo "settle = '0s'"
}

# three_services [KEYS OF web]: a server, and the healthy managed node a. It loads app, mail and web in this order.
three_services() {
  server
  for name in app mail web; do put default/$name/conf one; done
  put a/services.toml "$(logging app)\n$(logging mail)\n$(logging web)\n${1:-}"
  node a --managed
  eccfg wait
  : > a/steps
}

good_service_loads_once_between_two_failures() {
  three_services
  tolerate_failures
  stop a
  put default/app/conf BAD
  put default/web/conf BAD
  put default/mail/conf two
  agent a
  eccfg wait "$(revision)"
  fails eccfg wait | has 'verify of web failed'
  reloaded a app=BAD app=one mail=two web=BAD web=one
}

killed_agent_rolls_back_only_the_failed_service() {
  three_services
  for point in failed back-activated activated; do
    stop a
    put default/web/conf "BAD $point"
    put default/mail/conf $point
    ECCFG_FAULT=agent.$point agent a
    wait $! || :
    agent a
    eccfg wait "$(revision)"
    # A start of the agent gives web another try.
    eventually "cat a/{mail,web}/conf | xargs | has '$point one'"
    echo "<$(grep mail a/steps)>" | has "<mail=$point>"
    : > a/steps
  done
}

service_that_needs_the_undone_files_goes_back_too() {
  three_services "check = ['grep', '-qFf', '$D/a/web/conf', '$D/a/app/conf']"
  stop a
  is a silent
  put default/app/conf 'two BAD'
  put default/web/conf two
  put default/mail/conf two
  eventually "eccfg node list | grep '^a ' | has 'default $(revision | tr -d r),'"
  agent a
  eventually "eccfg wait $(revision)"
  cat a/{app,mail,web}/conf | xargs | has 'one two one'
  eccfg node list | has 'web waits for app'
  fails grep web= a/steps
}

hung_check_delays_no_later_commit() {
  three_services "timeout = '2s'\ncheck = ['sh', '-c', 'echo check >> $D/a/steps; ! grep HANG $D/a/web/conf || sleep 600']"
  fails put default/web/conf HANG --wait | has 'check of web failed'
  reloaded a check
  put default/mail/conf two --wait
  reloaded a mail=two
  put default/web/conf mended --wait
  reloaded a check web=mended
}

service_without_a_file_on_the_node_is_idle() {
  three_services
  put default/extra/.files.toml "[conf]\nwhen = 'false'"
  put default/extra/conf one
  put default/services.toml "$(logging extra)" --wait
  reloaded a
  put default/extra/.files.toml "[conf]\nwhen = 'true'" --wait
  reloaded a extra=one
}

# remove PATH [OPTION…]
remove() {
  rm -rf me
  eccfg bootstrap --clustername default --wc me
  rm "me/$1"
  eccfg commit --wc me --delete-all -m "Remove $1" "${@:2}"
}

returning_node_keeps_a_last_file() {
  three_services
  put default/services.toml "$(logging extra)"
  put default/extra/conf one --wait
  first=$(revision)
  stop a
  eccfg revert --commit "$first" --repo default
  put default/extra/conf two
  remove default/extra/conf
  agent a
  fails eccfg wait | has 'extra would be left without any file'
  test -e a/extra/conf
}

revert_of_a_correction_keeps_a_last_file() {
  three_services
  fails remove default/web/conf --wait | has 'web would be left without any file'
  put default/web/conf two --wait
  fails revert "$(revision)" | has 'had files before the reverted commit'
  has two < a/web/conf
}

first_files_are_reverted_in_any_order() {
  three_services
  put default/services.toml "$(logging extra)"
  put default/extra/conf one --wait
  older=$(revision)
  put default/extra/more one --wait
  newer=$(revision)
  revert "$older"
  revert "$newer"
  test ! -e a/extra/conf
  test ! -e a/extra/more
}

directory_of_the_machine_gets_its_mode_back() {
  three_services
  mkdir -m 755 a/html
  local table="$(logging extra)\ndirectories = [{ path = '$D/a/html', mode = '0700' }]"
  put default/services.toml "$table" --wait
  stat -c %a a/html | has 755
  fails put default/extra/conf BAD --wait
  stat -c %a a/html | has 755
  revert "$(revision)"

  put default/extra/conf one --wait
  stat -c %a a/html | has 700
  revert "$(revision)"
  stat -c %a a/html | has 755

  # The former files are verified with the former mode, also if the directory was declared before.
  local plain="$(logging extra | grep -v ^verify)\nverify = ['sh', '-c', 'stat -c %a $D/a/html | grep 755']\ntimeout = '2s'"
  put default/services.toml "$plain\ndirectories = [{ path = '$D/a/html' }]"
  put default/extra/conf one --wait
  fails put default/services.toml "$plain\ndirectories = [{ path = '$D/a/html', mode = '0700' }]" --wait > verdict 2>&1
  has 'rolled back to the previous revision' < verdict
  fails grep 'previous revision, and' verdict
  stat -c %a a/html | has 755

  # A declaration that is repeated later has the mode of that time before it.
  put default/services.toml "$table" --wait
  put default/services.toml "$(logging extra)\ndirectories = [{ path = '$D/a/html' }]" --wait
  put default/services.toml "$table" --wait
  revert "$(revision)"
  stat -c %a a/html | has 700

  # The service may have put private data there.
  put default/services.toml "$table" --wait
  put default/services.toml "$(logging extra)" --wait
  stat -c %a a/html | has 700
}

first_rule_for_an_absent_file_is_reverted() {
  three_services
  mkdir a/extra
  echo own > a/extra/conf
  put default/services.toml "$(logging extra)"
  put default/extra/.files.toml '[conf]\nabsent = true' --wait
  test ! -e a/extra/conf
  reloaded a extra=
  revert "$(revision)"
  has own < a/extra/conf
}

renamed_service_loads_once() {
  three_services "on_removal = 'retire'"
  put a/services.toml "$(logging app)\n$(logging mail)\n$(logging web | sed 's/service.web/service.www/')" --wait
  reloaded a web=one
}
