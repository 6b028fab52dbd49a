# Edits, links, and files that the repository lets go. site.sh has the commands, and own_files.sh the machine below m/.

# base KEYS [OPTION…]: declares a service that logs its reloads, and fails its verify if a file of the machine has the word BAD.
base() {
  put default/services.toml "[service.base]\nreload = ['sh', '-c', 'echo base >> $D/\$EC_NODE/steps']
verify = ['sh', '-c', '! grep -rs BAD $D/m']\nsettle = '0s'\ntimeout = '1s'\ndebounce = '0s'\nhealth = ['true']\n$1" "${@:2}"
}
level() { echo "edits.level = { path = '$D/m/conf', line = 'LEVEL=$1', matching = '^LEVEL=' }"; }
holds() { echo "<$(xargs < "m/$1")>" | has "<$2>"; }

edit_is_applied_rolled_back_and_dropped() {
  server
  by_hand conf 'LEVEL=0\nother'
  in_use old keep; is old healthy
  base "$(level 1)" --wait
  holds conf 'LEVEL=1 other'
  reloaded old base

  echo foreign >> m/conf
  fails base "$(level BAD)" --wait | has 'verify of base failed'
  holds conf 'LEVEL=1 other foreign'
  base "$(level 2)" --wait
  : > old/steps
  put default/README unrelated --wait
  reloaded old

  sed -i s/LEVEL=2/LEVEL=9/ m/conf
  eventually "{ eccfg doctor || :; } | has $D/m/conf"
  { eccfg node diff old 2>&1 || :; } | has 'lines that `edits` own were changed by hand'
  eccfg node discard old base
  eventually "holds conf 'LEVEL=2 other foreign'"

  fails base '' | has 'to undo its last edit or link, write edits = {}'
  fails put default/services.toml '[service.tools]\npackages = []\ninstall = []' | has 'name the packages to uninstall in `removes`'
  base 'edits = {}' --wait
  holds conf 'LEVEL=0 other foreign'
}

edit_stays_unless_its_service_is_retired() {
  server
  by_hand conf LEVEL=0
  in_use old keep; is old healthy
  base "$(level 1)\non_removal = 'retire'" --wait
  put default/services.toml '[service.other]\nhealth = ["true"]' --wait
  holds conf LEVEL=0
  base "$(level 2)" --wait
  revert "$(revision)"
  holds conf LEVEL=0
  base "$(level 3)" --wait
  put default/services.toml '[service.other]\nhealth = ["true"]' --wait
  holds conf LEVEL=3
}

block_follows_its_template_and_needs_control() {
  server; add_dev
  by_hand hosts localhost
  in_use old keep; is old healthy
  local keys="runs_commands = false\nedits.h = { path = '$D/m/hosts', block = 'hosts' }"
  fails base "$keys" | has 'default/hosts: an edit has this `block`, and no layer has the file'
  put default/vars.toml 'nas = "one"'
  put default/hosts.j2 '{{ nas }}'
  base "$keys" --wait
  put default/vars.toml 'nas = "two"' --wait
  holds hosts 'localhost # BEGIN eccluster h two # END eccluster h'

  fails as_dev put default/vars.toml 'nas = "evil"' | has control
  fails as_dev put old/hosts evil | has control
  as_dev put default/vars.toml 'nas = "two"\nother = 1'
  eccfg secret set pw --generate --service base --node old
  fails put default/hosts.j2 '{{ secret("pw") }}' | has 'a block cannot contain a secret'
}

planted_block_waits_for_acceptance() {
  server; add_dev
  by_hand hosts localhost
  in_use old keep; is old healthy
  base 'edits = {}' --wait
  as_dev put default/hosts evil
  fails base "edits.h = { path = '$D/m/hosts', block = 'hosts' }" --wait --timeout 20s | has default/hosts
  holds hosts localhost
}

link_needs_consent_only_for_a_file() {
  server
  by_hand file own; ln -s /former m/link
  in_use old keep; is old healthy
  base "links = { '$D/m/link' = '/new' }" --wait
  readlink m/link | has /new
  base "links = { '$D/m/link' = '/new', '$D/m/file' = '/new' }"
  waits_for file
  eccfg node discard old base
  eventually 'readlink m/file | has /new'
  base 'edits = {}' --wait
  readlink m/link | has /former
  holds file own
}

installed_path_cannot_be_edited() {
  server
  put default/web/conf LEVEL=0
  declare_in_m web
  in_use old keep; is old healthy
  MORE="edits.level = { path = '$D/m/web/conf', line = 'LEVEL=1' }" fails declare_in_m web |
    has "default/web/conf: web installs $D/m/web/conf, and \`edits\` of web changes $D/m/web/conf"
}

forgotten_file_stays_also_on_a_stopped_node() {
  server
  put default/web/main.conf main
  put default/web/other.conf other
  in_use old keep; is old healthy
  eccfg secret set pw --generate --service web --node old
  put default/web/pw.j2 '{{ secret("pw") }}'
  declare_in_m web; eccfg wait
  reloaded old web
  eccfg bootstrap --clustername default --wc "$D/wc"
  forget() { (cd wc; eccfg forget "$@"); }

  fails forget default/web/pw.j2 | has 'a file with a secret cannot be left'
  fails forget /etc/hosts | has default/etc/hosts
  stop old
  forget default/web/main.conf
  fails test -e wc/default/web/main.conf
  put default/README later
  agent old
  eccfg wait
  holds web/main.conf main
  reloaded old

  echo 'by hand' > m/web/main.conf
  put default/web/other.conf changed --wait
  holds web/main.conf 'by hand'
  fails put old/web/main.conf again | has 'default/web/.files.toml:2 has `leave = true`'
  echo edited > m/web/other.conf
  eventually "{ eccfg doctor || :; } | has $D/m/web/other.conf"
  eccfg adopt web --node old --wait
}

# The agent is stopped before it could install anything in /etc.
essential_file_is_forgotten_and_not_deleted() {
  server
  in_use old keep; is old healthy; stop old
  put default/services.toml '[service.files]\nuse = "files"'
  put default/etc/motd hello
  put default/etc/fstab '# none'
  revert() { eccfg revert --commit "$1" --repo default; }
  revert "$(revision)"
  put default/etc/hosts '127.0.0.1 localhost'
  fails put default/etc/.files.toml 'hosts.absent = true' | has 'would delete /etc/hosts'

  eccfg bootstrap --clustername default --wc "$D/wc"
  cd wc; rm default/etc/hosts
  fails eccfg commit --delete-all -m Delete | has 'eccfg forget default/etc/hosts'
  eccfg forget default/etc/hosts
  has 'leave = true' < default/etc/.files.toml
  eccfg status | fails grep default/etc
  cd ..
}
