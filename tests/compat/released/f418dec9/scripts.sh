# What `record` writes with the second release, and what `client` asks: all of the first release, and what this one
# has added.
. "$here/775c8bc/scripts.sh"

# request METHOD PATH [BODY] prints the answer of the API, and fails with it.
request() { api -X "$1" ${3:+-H 'Content-Type: application/json' -d "$3"} "https://127.0.0.1:2027/api/v1/$2"; }

# status_as LOGIN PATH [OPTION…] prints the HTTP status that an account or token gets.
status_as() {
  curl -s -o /dev/null -w '%{http_code}' --cacert /mnt/ecconfigd/ca.pem -u "$1" "${@:3}" "https://127.0.0.1:2027/api/v1/$2"
}

# put PATH TEXT [OPTION…] commits a file to `default`.
put() {
  rm -rf /tmp/edit
  eccfg --wc /tmp/edit bootstrap --clustername "${REPO:-default}" >/dev/null
  mkdir -p "$(dirname "/tmp/edit/$1")"
  printf '%b' "$2" >"/tmp/edit/$1"
  eccfg --wc /tmp/edit commit --add-all -m "Write $1" "${@:3}" >/dev/null
}

write_accounts() {
  eccfg group set web --role reader --path 'default:default/motd/**'
  echo 'a long password' | eccfg user add alice --role reader --path 'default:default/web/**' --group web --password-stdin
  eccfg token create ci --role reader --path default:default/web --ttl 30d >limited-token
  # A denial for the audit log.
  test "$(status_as 'alice:a long password' users)" = 403
}

write_installed_files() {
  mkdir /mnt/installed
  echo 'from before' >/mnt/installed/text
  put default/web/site.conf 'listen 83\n'
  eccfg --wc /mnt/wc pull --theirs
  echo 'edited again' >>/mnt/wc/default/web/site.conf
  put default/motd/text.j2 'Welcome to {{ node.name }}\n'
  printf '[[service]]\nname = "motd"\ninstall = [{ from = "motd", to = "/mnt/installed" }]\n' >>/etc/eccluster/agent.toml
  kill -HUP "$(cat /mnt/run/agent.pid)"
  await grep -q 'Welcome to n1' /mnt/installed/text
}

write_alarms_and_lists() {
  put default/cidr/lists/office '198.51.100.0/24 an example\n'
  put default/cidr.toml "$(cat documents/default/default/cidr.toml)"'
monitor = "3600,48"
[series.ssh_fail.alarm]
block_for = "7d"\n' --wait
  await eval 'cidr lookup 198.51.100.1 | grep example'
  await eval 'cidr add ssh_fail 203.0.113.7 5; cidr lookup 203.0.113.7 | grep blocked'
  cidr add spam 10.79.18.9 4
  await eval "cidr query 'show count for 10.79.18.9 in spam' | grep ' 4$'"
}

# Neither ends before `client` runs, an hour later.
write_unfinished_changes() {
  eccfg subcluster create west
  REPO=west put default/uplink 'the new one\n' --confirm 1d
  put .rollout.toml '[[ring]]\nname = "canary"\nnodes = ["n1"]\nhold = "1d"\ntimeout = "2d"\n' --wait
  put default/motd/more 'In the first ring\n'
  await test -e /mnt/installed/more
  await eval 'eccfg rollout --repo default --json | grep healthy'
}

write_data() {
  mount -t tmpfs none /tmp
  write_basics
  {
    write_accounts
    write_installed_files
    write_alarms_and_lists
    eccfg unicast n1 agent update
    eccfg backup --recipient "$(eccfg backup --new-key cluster.key)" cluster.age
    write_unfinished_changes
  } >&2
}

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
  ask "eccfg audit list --denied --json"
  ask "eccfg audit verify >/dev/null"
  ask "request GET audit/export | head -n 20 | sha256sum"
  ask "eccfg audit export /tmp/audit >/dev/null && head -n 1 /tmp/audit"
}

ask_changes() {
  ask "eccfg rollout --repo default --json"
  ask "request GET repos/west/rollouts/2"
  ask "request GET repos/default/blame/default/web/site.conf"
  ask "request GET nodes/n1/files"
  ask "request GET nodes/n1/files/motd/text"
  ask "request POST repos/default/dry-run '{\"base\":1,\"message\":\"x\",\"changes\":[{\"path\":\"n1/x\",\"content\":\"x\"}]}'"
  ask "eccfg --wc /etc/eccluster/conf render motd/text.j2 --node n1"
  ask "eccfg recipes --json >/dev/null"
  ask "cat /mnt/installed/text /mnt/agent/saved/mnt/installed/text"
  ask "eccfg cluster version --json >/dev/null"
}

ask_nodes() {
  ask "request GET commands"
  ask "request GET programs >/dev/null"
  ask "eccfg membership >/dev/null"
  ask "await eccfg unicast n1 cidr series"
  ask "eccfg broadcast --json cidr lookup 198.51.100.1"
  ask "cidr lists --json"
  ask "cidr lookup 203.0.113.7 198.51.100.1 192.0.2.1 --json"
  ask "cidr count 10.79.18.9 in spam last 1d"
  ask "eccfg backup --verify --key cluster.key cluster.age --json"
  ask "ECCLUSTER_CONFIG=/tmp/etc ecconfigd restore cluster.age --key cluster.key --data /tmp/restored --node n1 --listen 127.0.0.1:2028 >/dev/null"
}

token_id() { eccfg token list --json | grep -B1 '"name": "ci"' | head -n 1 | cut -d'"' -f4; }
# The newest revision comes last. Before it stands the one that it waited for, which may be done by now.
is_rolled_out() { eccfg rollout --repo default --json | grep '^  "state"' | tail -n 1 | grep done; }

# What the data were waiting for, and the commands that change something.
ask_to_continue() {
  ask "eccfg confirm --repo west --json"
  ask "request POST repos/default/rollout '{\"action\":\"pause\"}' >/dev/null"
  ask "eccfg rollout resume --repo default >/dev/null"
  ask "eccfg --wc /mnt/wc delete /mnt/wc/.rollout.toml && eccfg --wc /mnt/wc commit -m 'No rings' >/dev/null"
  ask "await eval 'eccfg rollout promote --repo default; is_rolled_out'"
  ask "echo edited >/mnt/installed/text; eccfg revert /mnt/installed/text && cat /mnt/installed/text"
  ask "echo edited >/mnt/installed/more; chmod 755 /mnt; eccfg adopt motd --wait >/dev/null && request GET repos/default/files/default/motd/more"
  ask "put default/motd/more 'Wrong\\n' && eccfg --wc /tmp/edit rollback 10 /tmp/edit/default/motd/more --wait >/dev/null && cat /mnt/installed/more"
  ask "echo tried >/tmp/edit/default/motd/more; eccfg --wc /tmp/edit try >/dev/null"
  ask "eccfg node retry n1 >/dev/null"
  ask "cidr unblock 203.0.113.7 >/dev/null && cidr lookup 203.0.113.7"
  ask "request PATCH users/alice '{\"full_name\":\"Alice\"}'"
  ask "request PUT users/alice/password '{\"password\":\"another password\"}' && status_as 'alice:another password' whoami"
  ask "eccfg token revoke \$(token_id) >/dev/null && status_as \"admin:\$(cat limited-token)\" whoami"
  ask "request DELETE users/alice && request DELETE groups/web"
  ask "request POST login-links '{}' >/dev/null"
  ask "eccfg subcluster delete west --no-backup >/dev/null && status_as \"admin:\$(cat /mnt/ecconfigd/admin-password)\" repos/west/head"
}

answers() {
  mount -t tmpfs none /tmp
  ask_accounts
  ask_changes
  ask_nodes
  ask_basics
  ask_to_continue
}
