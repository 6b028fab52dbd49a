# What `record` writes with the fourth release, and what `client` asks: all of the third release, and what this one
# has added.
#
# The managed nodes web3 and web4 are in the subcluster `south`, which is deployed from the git project /mnt/home/project.
# Their files are below /mnt/web3 and /mnt/web4. The data end in this state:
#
# * The service `shop` of web3 has got its source of packages, package, user, directory and key.
# * A maintenance has stopped at web3, and web4 waits for its turn.
# * web3 holds `mail` back, and has the later commit of `web`.
# * The CA is being rotated. web4 has been off since before that began, and web1 has no agent.
. "$here/69845c69/scripts.sh"

# on NODE COMMAND… runs a function of these scripts with the configuration and the control sockets of that node.
on() { ECCLUSTER_CONFIG=/mnt/$1/etc ECCLUSTER_RUN=/mnt/$1/run "${@:2}"; }

start_agent_of() { on "$1" daemon "$1-agent" eccfg agent --data "/mnt/$1/agent" --wc "/mnt/$1/etc/conf"; }

# Replaces the packages and accounts of the real machine with those in /mnt/machine. Idempotent.
use_own_machine() {
  if mountpoint -q /var/lib/dpkg; then return; fi
  mount --bind /mnt/machine/dpkg /var/lib/dpkg
  mount --bind /mnt/machine/apt-state /var/lib/apt
  mount --bind /mnt/machine/apt /etc/apt
  mount -t tmpfs none /var/cache
  mount -t tmpfs none /var/log
  mkdir -p /var/cache/apt/archives/partial /var/log/apt
  rm -f /etc/shadow /etc/gshadow
  cp /mnt/machine/passwd /mnt/machine/group /etc
  # The archive of the data has no owners.
  if [ -d /mnt/web3/srv ]; then chown shop:shop /mnt/web3/srv; fi
}

start_other_nodes() {
  # `record` starts the daemons of n1 before any other node has enrolled.
  if [ -d /mnt/web2 ]; then
    use_own_machine
    start_web2_agent
    start_web2_logd
    start_agent_of web3
    # SIGTERM would kill an agent that is still starting.
    await eccfg unicast web3 agent version
  fi
}

stop_other_nodes() { stop web3-agent web2-logd web2-agent; }

# edit PATH TEXT commits a file to the project.
edit() {
  mkdir -p "$(dirname "project/site/$1")"
  printf '%b' "$2" >"project/site/$1"
  save "Write $1"
}

save() {
  git -C project add --all
  git -C project -c user.name=Ada -c user.email=ada@example.com commit -q -m "$1"
}

# deploy [OPTION…] deploys the commit that is checked out, as the only writer of `south`.
deploy() {
  (cd project && eccluster eccfg --server https://127.0.0.1:2027 --ca /mnt/ecconfigd/ca.pem \
    --username deployer --password-file /mnt/home/deployer-password deploy site --repo south --timeout 100s "$@")
}

# rotation_has TEXT… succeeds if the state of the rotation has all of these texts.
rotation_has() {
  local state text
  state=$(request GET ca/rotation) || return
  for text in "$@"; do grep -qF "$text" <<<"$state" || return; done
}

# A machine without packages, and a repository with two versions of one.
write_machine() {
  mkdir -p /mnt/machine/{dpkg/{info,updates},apt-state/lists/partial,apt/{apt.conf.d,preferences.d,sources.list.d},packages}
  touch /mnt/machine/dpkg/status
  echo 'root:*:0:0:root:/root:/bin/sh' >/mnt/machine/passwd
  echo 'root:*:0:' >/mnt/machine/group
  local version file
  for version in 1 2; do
    file=/mnt/machine/packages/shop_$version.deb
    mkdir -p /tmp/shop/DEBIAN /tmp/shop/mnt/web3/opt
    printf 'Package: shop\nVersion: %s\nArchitecture: all\nMaintainer: Ada <ada@example.com>\nDescription: A shop\n' \
      $version >/tmp/shop/DEBIAN/control
    echo "shop $version" >/tmp/shop/mnt/web3/opt/shop
    dpkg-deb --root-owner-group -Zgzip --build /tmp/shop $file
    cat /tmp/shop/DEBIAN/control - >>/mnt/machine/packages/Packages <<END
Filename: ./shop_$version.deb
Size: $(stat -c %s $file)
SHA256: $(sha256sum $file | cut -d' ' -f1)

END
  done
  use_own_machine
}

# service NAME prints a service of web3. It logs its reloads, and the word BAD in its file fails its `verify`.
service() {
  cat <<END
[service.$1]
install = [{ from = "$1", to = "/mnt/web3/$1" }]
reload = ["sh", "-c", "echo $1 >>/mnt/web3/reloads"]
verify = ["sh", "-c", "! grep BAD /mnt/web3/$1/conf"]
settle = "0s"
END
}

write_source() {
  local node
  eccfg subcluster create south
  for node in web3 web4; do
    on $node eccluster eccfg node enroll --managed --node $node --server https://127.0.0.1:2027 \
      --token "$(eccfg node token --client --node $node --subcluster south)"
    start_agent_of $node
    await request GET repos/south/files/$node/facts.toml
  done
  echo 'the password of the job' >deployer-password
  eccfg user add deployer --role committer --control --password-stdin <deployer-password
  eccfg source set south --account deployer --url https://git.example.com/site
  git init -q -b main --template= project
  edit web3/web/conf 'web 1\n'
  edit web3/mail/conf 'mail 1\n'
  edit web3/services.toml "$(service web)\n$(service mail)\n"
  deploy --force
}

write_prerequisites() {
  edit web3/shop/conf 'shop 1\n'
  edit web3/shop-sources/shop.list 'deb [trusted=yes] file:/mnt/machine/packages ./\n'
  edit web3/services.toml "$(service web)\n$(service mail)\n$(service shop)"'
sources = "shop-sources"
packages = ["shop=1"]
users = [{ name = "shop", uid = 900, groups = ["uploads"] }]
directories = [{ path = "/mnt/web3/srv", owner = "shop:shop", mode = "0750" }]
setup = [{ run = ["sh", "-c", "echo generated >>/mnt/web3/srv/key"], creates = "/mnt/web3/srv/key" }]
on_removal = "retire"\n'
  deploy
  cp /etc/passwd /etc/group /mnt/machine
}

# The command of a node logs its run, and fails while that node has the file `broken`.
write_stopped_maintenance() {
  local node
  for node in web3 web4; do
    mkdir -p project/site/$node
    printf '[maintenance]\nrun = ["sh", "-c", "echo %s >>/mnt/home/maintained; ! cat /mnt/%s/broken"]\n' $node $node \
      >>project/site/$node/services.toml
  done
  save 'Declare the maintenance'
  deploy
  echo 'no space left' >/mnt/web3/broken
  if eccfg node maintain web3 web4; then return 1; fi
  grep -x web3 maintained
}

write_partial_update() {
  edit web3/mail/conf 'mail BAD\n'
  if deploy; then return 1; fi
  edit web3/web/conf 'web 2\n'
  if deploy; then return 1; fi
  await grep -x 'web 2' /mnt/web3/web/conf
  await eval 'request GET nodes/web3 | grep -F "\"service\":\"mail\""'
  grep -x 'mail 1' /mnt/web3/mail/conf
}

write_rotation() {
  stop web4-agent
  request POST ca/rotation >/dev/null
  await rotation_has '"lacking":["web1","web4"]' '"secrets_encrypted":true'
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
    write_source
    write_prerequisites
    write_stopped_maintenance
    eccfg silence node-silent --node web1 --for 7d --reason 'It has no agent'
    eccfg unicast n1 agent update
    eccfg backup --recipient "$(eccfg backup --new-key cluster.key)" cluster.age
    write_unfinished_changes
    write_running_rollout
    write_partial_update
    write_rotation
  } >&2
}

# Prints the first line of each certificate in a file. That line has the serial number.
cas_in() { sed -n '/BEGIN/{n;p}' "$1" | sort; }

is_at_newest_version() {
  local numbers
  numbers=$(eccfg cluster version --json | grep -E '"(reached|known)"' | tr -dc '0-9\n') || return
  test "$(uniq -d <<<"$numbers")"
}

ask_rotation() {
  ask "await rotation_has '\"lacking\":[\"web1\",\"web4\"]' && request GET ca/rotation"
  ask "cas_in /mnt/ecconfigd/ca.pem"
  ask "cas_in /mnt/web4/etc/identity/ca.pem"
  start_agent_of web4
  ask "await rotation_has '\"lacking\":[\"web1\"]' && cas_in /mnt/web4/etc/identity/ca.pem"
  ask "await is_at_newest_version"
}

ask_prerequisites() {
  ask "dpkg-query --show shop && cat /mnt/web3/opt/shop /etc/apt/sources.list.d/*"
  ask "id shop"
  ask "stat -c '%U:%G %a' /mnt/web3/srv && cat /mnt/web3/srv/key"
}

ask_south() {
  ask "await eccfg unicast web3 agent version && await eccfg unicast web4 agent version"
  ask "eccfg source show south --json"
  ask "request GET sources"
  ask "eccfg log --repo south --json"
  ask "eccfg node maintain --status --json"
  ask "request GET maintenance"
  ask "await eval '(eccfg doctor --json || true) | grep maintenance-stopped'"
  ask "request GET nodes/web3"
  ask "eccfg wait --repo south --timeout 100s >/dev/null"
  # Each start of the agent tries the failed files of `mail` again, and reloads no other service.
  ask "await grep -x 'mail 1' /mnt/web3/mail/conf"
  ask "cat /mnt/web3/{web,shop}/conf && grep -v mail /mnt/web3/reloads"
  ask_prerequisites
}

# The servers still know the only writer and the deployed commit.
ask_source_to_continue() {
  ask "REPO=south put web3/web/conf 'direct\\n'; request GET repos/south/files/web3/web/conf"
  ask "git -C project checkout -q HEAD^ && deploy >/dev/null"
  ask "git -C project checkout -q main"
}

# Another service goes on while `mail` is held back. Then `mail` is corrected, and only it is reloaded.
ask_partial_update_to_continue() {
  ask "edit web3/shop/conf 'shop 2\\n' && deploy >/dev/null"
  ask "await grep -x 'shop 2' /mnt/web3/shop/conf && cat /mnt/web3/{web,mail,shop}/conf"
  ask "edit web3/mail/conf 'mail 2\\n' && deploy >/dev/null"
  ask "cat /mnt/web3/{web,mail,shop}/conf && tail -n 1 /mnt/web3/reloads"
  ask "eccfg source show south --json | grep -c \$(git -C project rev-parse HEAD)"
}

ask_maintenance_to_continue() {
  ask "eccfg node maintain web4 >/dev/null"
  ask "rm /mnt/web3/broken && eccfg node maintain --resume >/dev/null"
  ask "cat maintained"
  ask "eccfg node maintain --status --json >/tmp/status && ! grep web3 /tmp/status"
}

# The agent ends a membership and removes a source of packages only if its records say that it has added them.
ask_prerequisites_to_continue() {
  local services=project/site/web3/services.toml
  ask "sed -i 's/shop=1/shop=2/; s/\"uploads\"/\"mailers\"/' $services && save 'Upgrade the shop' && deploy >/dev/null"
  ask_prerequisites
  ask "sed -i '/^.service.shop/,/^on_removal/d' $services && save 'Retire the shop' && deploy >/dev/null"
  ask "test ! -e /mnt/web3/shop/conf && ls /etc/apt/sources.list.d && cat /mnt/web3/srv/key"
}

# The nodes that have the new CA go on, and the secrets have the new key.
ask_rotation_to_end() {
  ask "eccfg cluster rotate-ca --finish >/dev/null"
  ask "eccfg cluster rotate-ca --finish --yes >/dev/null && await rotation_has '\"step\":\"idle\"'"
  local file
  for file in /mnt/ecconfigd/ca.pem /mnt/web{2,3,4}/etc/identity/ca.pem; do
    ask "await eval 'test \$(grep -c BEGIN $file) = 1' && cas_in $file"
  done
  ask "curl -sf --cacert /mnt/ecconfigd/ca.pem --cert /mnt/web1/cert.pem --key /mnt/web1/key.pem https://127.0.0.1:2027/api/v1/whoami || echo refused"
  ask "await eccfg unicast n1 cidr series && await eccfg unicast web2 logd logs"
  ask "edit web3/web/conf 'web 3\\n' && deploy >/dev/null && cat /mnt/web3/web/conf"
  ask "await eval 'eccfg rollout promote --repo north; grep renewed /mnt/web2/app/login' && cat /mnt/web2/app/*"
}

answers() {
  mount -t tmpfs none /tmp
  ask_rotation
  ask_accounts
  ask_changes
  ask_south
  ask_managed_node
  ask_secrets
  ask_logs_and_blocks
  ask_nodes
  ask_basics
  ask_to_continue
  ask_north_to_continue
  ask_source_to_continue
  ask_partial_update_to_continue
  ask_maintenance_to_continue
  ask_prerequisites_to_continue
  ask_rotation_to_end
  stop web4-agent
}
