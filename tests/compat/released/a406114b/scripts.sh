# What `record` writes with the sixth release, and what `client` asks: all of the fifth release, and what this one has
# added.
#
# The managed nodes web6 and web7 are in the subcluster `apps`. Their files are below /mnt/web6 and /mnt/web7. The data
# end in this state:
#
# * The service `base` of web6 has edited a file, replaced a link, removed a package, and forgotten a file.
# * The service `notes` of web6 has downloaded and migrated two releases. Their host runs only in `record`.
# * A finding about an edit by hand on web6 has ended.
# * Bob has a login that has created a token, and Carol has an unused invitation.
# * The agent of web7 was killed while it installed the files of two services.
. "$here/6fb209cc/scripts.sh"

# The agent of web7 is left out, so that its journal is untouched until `answers` starts it.
start_other_nodes() {
  # `record` starts the daemons of n1 before any other node has enrolled.
  if [ -d /mnt/web2 ]; then
    use_own_machine
    start_web2_agent
    start_web2_logd
    local node
    for node in web3 web5 web6 member; do start_agent_of $node; done
    # SIGTERM would kill an agent that is still starting.
    for node in web3 web5 web6 "$(cat member-name)"; do await eccfg unicast "$node" agent version; done
  fi
}

stop_other_nodes() { stop member-agent web6-agent web5-agent web3-agent web2-logd web2-agent; }

in_apps() { REPO=apps put "$@"; }

# on_laptop_of PERSON ARGUMENT… runs eccfg with the home directory of that person, where a login is stored.
on_laptop_of() { HOME=/mnt/$1 ECCLUSTER_CONFIG=/mnt/$1/etc eccluster eccfg "${@:2}"; }

# A package that the machine has from before, and that its repository offers too.
write_unwanted_package() {
  local file=/mnt/machine/packages/legacy_1.deb
  mkdir -p /tmp/legacy/DEBIAN /tmp/legacy/mnt/web6/opt
  printf 'Package: legacy\nVersion: 1\nArchitecture: all\nMaintainer: Ada <ada@example.com>\nDescription: Unwanted\n' \
    >/tmp/legacy/DEBIAN/control
  echo 'legacy 1' >/tmp/legacy/mnt/web6/opt/legacy
  dpkg-deb --root-owner-group -Zgzip --build /tmp/legacy $file
  cat /tmp/legacy/DEBIAN/control - >>/mnt/machine/packages/Packages <<END
Filename: ./legacy_1.deb
Size: $(stat -c %s $file)
SHA256: $(sha256sum $file | cut -d' ' -f1)

END
  dpkg --install $file
}

write_apps() {
  local node
  eccfg subcluster create apps
  for node in web6 web7; do
    on $node eccluster eccfg node enroll --managed --node $node --server https://127.0.0.1:2027 \
      --token "$(eccfg node token --client --node $node --subcluster apps)"
    start_agent_of $node
    await request GET repos/apps/files/$node/facts.toml
  done
}

base_service() {
  cat <<'END'
[service.base]
install = [{ from = "base", to = "/mnt/web6/base" }]
reload = ["sh", "-c", "echo base >>/mnt/web6/reloads"]
settle = "0s"
removes = ["legacy"]
on_removal = "retire"
[service.base.edits]
level = { path = "/mnt/web6/system/options", line = "level = 2", matching = "^level =" }
debug = { path = "/mnt/web6/system/options", matching = "^debug" }
hosts = { path = "/mnt/web6/system/hosts", block = "hosts" }
[service.base.links]
"/mnt/web6/system/zone" = "/mnt/web6/system/berlin"
END
}

notes_service() {
  cat <<'END'
[service.notes]
reload = ["sh", "-c", "echo notes >>/mnt/web6/reloads"]
settle = "0s"
[[service.notes.fetch]]
url = "http://127.0.0.1:3001/notes-{{ notes.version }}.tgz"
sha256 = "{{ notes.sha256 }}"
to = "/mnt/web6/opt/notes"
unpack = true
strip_top = true
[[service.notes.setup]]
run = ["sh", "-c", "cat /mnt/web6/opt/notes/version >>/mnt/web6/migrations"]
on_change = true
[service.notes.commands.show]
run = ["cat", "/mnt/web6/opt/notes/{file}"]
arguments = { file = "[a-z]+" }
END
}

write_system_files() {
  mkdir -p /mnt/web6/system
  printf 'level = 1\ndebug = yes\nname = web6\n' >/mnt/web6/system/options
  echo '127.0.0.1 localhost' >/mnt/web6/system/hosts
  touch /mnt/web6/system/{utc,berlin}
  ln -s utc /mnt/web6/system/zone
  in_apps web6/hosts '192.0.2.99 nas\n'
  in_apps web6/base/conf 'base 1\n'
  in_apps web6/base/motd 'Welcome\n'
  in_apps web6/services.toml "$(base_service)\n" --wait
  test ! -e /mnt/web6/opt/legacy
  eccfg --wc /tmp/edit forget /tmp/edit/web6/base/motd --wait
}

start_release_host() {
  local version
  for version in 1.0 1.1; do
    mkdir -p /tmp/releases/notes-$version
    echo "notes $version" >/tmp/releases/notes-$version/version
    tar -C /tmp/releases -czf /tmp/releases/notes-$version.tgz notes-$version
  done
  node -e 'http.createServer((request, response) => response.end(fs.readFileSync("/tmp/releases" + request.url)))
    .listen(3001, "127.0.0.1")' >/mnt/logs/releases 2>&1 &
  await curl -sf http://127.0.0.1:3001/notes-1.0.tgz
}

# choose_release VERSION commits the variables that name a release.
choose_release() {
  local sum
  sum=$(sha256sum "/tmp/releases/notes-$1.tgz" | cut -d' ' -f1)
  in_apps web6/vars.toml "[notes]\nversion = \"$1\"\nsha256 = \"$sum\"\n" --wait
}

write_releases() {
  start_release_host
  choose_release 1.0
  in_apps web6/services.toml "variables = true\n$(base_service)\n$(notes_service)\n" --wait
  choose_release 1.1
  git -C /tmp/edit rev-parse HEAD >upgrade-commit
  eccfg run notes show file=version --node web6
}

# Prints the stored facts of the findings about edits by hand.
edit_findings() {
  eccfg doctor --since 2026-12-24 --json | sed -n '/"files-edited"/,/^    }/p' | grep -E '"(node|message|since|until)"'
}

write_ended_finding() {
  echo 'by hand' >/mnt/web6/base/conf
  await eval 'edit_findings | grep web6'
  eccfg node discard web6 base
  await eval 'edit_findings | grep until'
}

write_login() {
  mkdir /mnt/bob
  echo 'the password of Bob' >/mnt/bob/password
  eccfg user add bob --role reader --password-stdin </mnt/bob/password
  on_laptop_of bob login --server https://127.0.0.1:2027 --ca /mnt/ecconfigd/ca.pem \
    --username bob --password-file /mnt/bob/password
  on_laptop_of bob token create dashboard >/mnt/bob/dashboard-token
}

# The start of a rotation revokes all invitations, so this comes after it.
write_invitation() {
  mkdir /mnt/carol
  echo 'the forgotten password' | eccfg user add carol --role reader --password-stdin
  eccfg user invite carol | grep -o 'ecinvite_[^ ]*' >/mnt/carol/invitation
}

# put_pages TEXT commits three files for each service of web7, atomically.
put_pages() {
  local file
  rm -rf /tmp/edit
  eccfg --wc /tmp/edit bootstrap --clustername apps
  mkdir -p /tmp/edit/web7/{blog,wiki}
  for file in {blog,wiki}/{a,b,c}; do echo "$file $1" >/tmp/edit/web7/$file; done
  eccfg --wc /tmp/edit commit --add-all -m "The $1 pages"
}

write_pages() {
  put_pages old
  in_apps web7/services.toml "$(declaration blog /mnt/web7/blog)$(declaration wiki /mnt/web7/wiki)" --wait
}

# The agent kills itself before it renames the third file into place. This comes last, so that web7 has the new CA.
write_interrupted_installation() {
  stop web7-agent
  put_pages new
  ECCFG_FAULT='agent.installing#5' start_agent_of web7
  if wait "$(cat /mnt/run/web7-agent.pid)"; then return 1; fi
  test -s /mnt/web7/agent/install.journal -a -s /mnt/web7/agent/update.json
}

# Also keeps what web2 needs to fetch its secret from the restored server, which knows only the first CA.
write_backup() {
  eccfg backup --recipient "$(eccfg backup --new-key cluster.key)" cluster.age
  eccfg secret list database --repo north --json | grep '"version"' | cut -d'"' -f4 >secret-version
  cat /mnt/web2/etc/identity/{cert,key}.pem >web2-at-backup.pem
}

write_data() {
  mount -t tmpfs none /tmp
  write_basics
  {
    write_accounts
    write_installed_files
    write_alarms_and_lists
    write_managed_node
    write_secrets
    write_indexed_logs
    write_blocks
    write_machine
    write_unwanted_package
    write_source
    write_prerequisites
    write_stopped_maintenance
    write_pool
    write_own_file
    write_provider_login
    write_apps
    write_system_files
    write_releases
    write_ended_finding
    write_pages
    write_login
    eccfg silence node-silent --node web1 --for 7d --reason 'It has no agent'
    eccfg unicast n1 agent update
    write_backup
    write_unfinished_changes
    write_running_rollout
    write_paused_rollout
    write_partial_update
    write_rotation
    write_invitation
    write_interrupted_installation
  } >&2
}

# As before, but with Alice's denials only. On a busy machine, the pool's member may try to enrol again, and is denied.
ask_accounts() {
  ask "eccfg user list --json"
  ask "eccfg group list --json"
  ask "eccfg token list --json"
  ask "request GET users"
  ask "request GET groups"
  local login file
  for login in "'alice:a long password'" '"admin:$(cat limited-token)"'; do
    for file in web/site.conf motd/text.j2 cidr.toml; do ask "status_as $login repos/default/files/default/$file"; done
  done
  ask "eccfg audit list --denied --user alice --json"
  ask "eccfg audit verify >/dev/null"
  ask "request GET audit/export | head -n 20 | sha256sum"
  ask "eccfg audit export /tmp/audit >/dev/null && head -n 1 /tmp/audit"
}

# The journal shows in the files: some are new, and no service has loaded them.
ask_interrupted_installation() {
  ask "cat /mnt/web7/{blog,wiki}/{a,b,c} /mnt/web7/{blog,wiki}.reloads"
  ask "ls /mnt/web7/agent/{install.journal,update.json} && ls -A /mnt/web7/blog"
  start_agent_of web7
  ask "await eccfg unicast web7 agent version && eccfg wait --repo apps --timeout 100s >/dev/null"
  ask "cat /mnt/web7/{blog,wiki}/{a,b,c} /mnt/web7/{blog,wiki}.reloads"
  ask "await test ! -e /mnt/web7/agent/install.journal && ls -A /mnt/web7/{blog,wiki}"
}

ask_system_files() {
  ask "cat /mnt/web6/system/{options,hosts} && readlink /mnt/web6/system/zone"
  ask "grep -r '' /mnt/web6/base | sort"
  ask "cat /mnt/web6/opt/legacy || echo removed"
}

ask_release() { ask "cat /mnt/web6/opt/notes/version /mnt/web6/{migrations,reloads}"; }

# A start of the agent changes, migrates and reloads nothing.
ask_apps() {
  ask "request GET nodes/web6/services"
  ask "request GET nodes/web6/files"
  ask_system_files
  ask_release
  ask "eccfg run notes --json"
  ask "eccfg audit list --action command --json"
  ask edit_findings
}

# The revert needs the kept release, because its host is off. The retirement needs the records of what `base` has
# replaced, and the kept copy of the package, because no source offers it any more.
ask_apps_to_continue() {
  ask "eccfg run notes show file=version --node web6"
  ask "in_apps web6/base/conf 'base 2\\n' --wait && cat /mnt/web6/base/conf"
  ask "eccfg --wc /tmp/edit revert --commit \$(cat upgrade-commit) --wait >/dev/null"
  ask_release
  ask "echo 'added = later' >>/mnt/web6/system/options"
  ask "in_apps web6/services.toml \"variables = true\\n\$(notes_service)\\n\" --wait"
  ask_system_files
  ask_release
}

login_of_bob() { eccfg token list | awk '$2 == "bob" && /eccfg on/ { print $1 }'; }

# Revoking a login revokes the token that it has created.
ask_login() {
  ask "on_laptop_of bob token list --json"
  ask "status_as \"bob:\$(cat /mnt/bob/dashboard-token)\" whoami"
  ask "eccfg token revoke \$(login_of_bob) >/dev/null && status_as \"bob:\$(cat /mnt/bob/dashboard-token)\" whoami"
}

# accept_invitation PASSWORD prints the HTTP status. This release's `eccfg connect` trusts no server during a rotation.
accept_invitation() {
  local secret
  # The text has no padding, which basenc reports after it has decoded the secret.
  secret=$(cut -d_ -f2- /mnt/carol/invitation | basenc --base64url -d 2>/dev/null | sed -n 's/^carol://p') || true
  curl -s -o /dev/null -w '%{http_code}' --cacert /mnt/ecconfigd/ca.pem -H 'Content-Type: application/json' \
    -d "{\"secret\":\"$secret\",\"password\":\"$1\"}" https://127.0.0.1:2027/api/v1/invitations/accept
}

# An invitation works once. The end of the rotation would revoke it.
ask_invitation() {
  ask "accept_invitation 'the password of Carol'"
  ask "accept_invitation 'a second password'"
  ask "status_as 'carol:the password of Carol' whoami"
}

# restored PATH [OPTION…] prints the answer of the restored server.
restored() { curl -sS --fail-with-body --cacert /tmp/restored/ca.pem "${@:2}" "https://127.0.0.1:2028/api/v1/$1"; }

# Only a node can fetch the value of a secret.
restored_secret() {
  restored nodes/web2/secret --cert web2-at-backup.pem -H 'Content-Type: application/json' \
    -d "{\"name\":\"database\",\"version\":\"$(head -n 1 secret-version)\",\"service\":\"app\",\"from\":\"app\"}"
}

# `ask_nodes` has restored the backup, which is older than the second value of the secret.
ask_restored_server() {
  local admin='-u "admin:$(cat /mnt/ecconfigd/admin-password)"'
  ECCLUSTER_CONFIG=/tmp/etc ECCLUSTER_RUN=/tmp/run daemon restored ecconfigd run --data /tmp/restored
  ask "await restored repos/apps/head $admin"
  ask "restored repos/apps/head $admin"
  ask "restored 'repos/default/files/default/web/site.conf?revision=3' $admin"
  ask "restored whoami -u 'alice:a long password'"
  ask "restored whoami -u 'alice:a wrong password' >/dev/null"
  ask restored_secret
  stop restored
}

answers() {
  mount -t tmpfs none /tmp
  ask_interrupted_installation
  ask_rotation
  ask_accounts
  ask_provider_login
  ask_changes
  ask_south
  ask_shops
  ask_apps
  ask_managed_node
  ask_secrets
  ask_logs_and_blocks
  ask_nodes
  ask_restored_server
  ask_basics
  ask_to_continue
  ask_north_to_continue
  ask_source_to_continue
  ask_partial_update_to_continue
  ask_maintenance_to_continue
  ask_prerequisites_to_continue
  ask_shops_to_continue
  ask_apps_to_continue
  ask_login
  ask_invitation
  ask_rotation_to_end
  stop web7-agent web4-agent
}
