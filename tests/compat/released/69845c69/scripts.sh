# What `record` writes with the third release, and what `client` asks: all of the second release, and what this one
# has added.
#
# The managed node web2 is alone in the subcluster `north`, so the revisions of `default` are those that the scripts
# of the earlier releases name. Its files are below /mnt/web2.
. "$here/f418dec9/scripts.sh"

# on_web2 COMMAND… runs a function of these scripts with the configuration and the control sockets of web2.
on_web2() { ECCLUSTER_CONFIG=/mnt/web2/etc ECCLUSTER_RUN=/mnt/web2/run "$@"; }

start_web2_agent() { on_web2 daemon web2-agent eccfg agent --data /mnt/web2/agent --wc /mnt/web2/etc/conf; }

start_web2_logd() {
  on_web2 daemon web2-logd logd run --data /mnt/web2/logd --server https://127.0.0.1:2027 --listen 127.0.0.1:4812
  await on_web2 logd logs
}

start_other_nodes() {
  # `record` starts the daemons of n1 before web2 has enrolled.
  if [ -d /mnt/web2 ]; then
    start_web2_agent
    start_web2_logd
  fi
}

stop_other_nodes() { stop web2-logd web2-agent; }

in_north() { REPO=north put "$@"; }
set_secret() { echo "$2" | eccfg secret set "$1" --repo north "${@:3}"; }

write_managed_node() {
  eccfg subcluster create north
  on_web2 eccluster eccfg node enroll --managed --node web2 --server https://127.0.0.1:2027 \
    --token "$(eccfg node token --client --node web2 --subcluster north)"
  start_web2_agent
  await request GET repos/north/files/web2/facts.toml
  in_north default/.recipes/app.toml 'install = [{ from = "app", to = "/mnt/web2/app" }]
check = ["grep", "-q", "port", "/mnt/web2/app/app.conf"]
reload = ["sh", "-c", "echo reloaded >>/mnt/web2/reloads"]\n'
  in_north default/app/app.conf 'port 80\n'
  in_north default/services.toml '[service.app]\nuse = "app"\n' --wait
}

write_secrets() {
  set_secret database 'the first password' --service app --node web2
  set_secret unused 'never fetched' --service app --node web2
  in_north default/app/login.j2 'password {{ secret("database") }}\n' --wait
  eccfg token create renewal --secret north:database --ttl 30d >renewal-token
}

# A manager compresses and indexes a file ten minutes after its period has ended, so its clock is put forward.
write_indexed_logs() {
  put global/cluster.toml "$(request GET repos/global/files/cluster.toml | sed '/^\[node.web2\]/,/^$/{/^address/d}' |
    sed '/^\[node.web2\]/a address = "127.0.0.1"\nports = { logd = 4812 }')\n"
  in_north default/logd.toml '[log.mail]
subscribers = ["master"]
[managers.web2]
logfile = "/mnt/web2/aggregated/%Y-%m-%d-%H/%{l}.%{n}"
compress = "zstd"\n' --wait
  start_web2_logd
  seq -f 'message Q%05gX was delivered' 1 5000 | on_web2 logd send mail
  local file=/mnt/web2/aggregated/2026-12-24-12/mail.web2
  await grep -q Q05000X $file
  stop web2-logd
  touch -d "@$CLOCK" $file
  FAKETIME=$(printf '%+d' $((FAKETIME + 7200))) start_web2_logd
  await test -e $file.zst -a ! -e $file
  stop web2-logd
  start_web2_logd
}

write_blocks() {
  put global/logd.toml '[log.auth]\n'
  put global/cidr.toml '[series.logins]
use = "sshd"
log = "auth"
[series.logins.alarm]
block_for = "2d"
max_block_for = "7d"\n' --wait
  guess() {
    echo "$(date -u +%FT%TZ) n1 sshd[7]: Failed password for root from 198.18.0.9 port 4711 ssh2" | logd send auth
    cidr lookup 198.18.0.9 | grep blocked
  }
  await guess
  cidr block 198.19.0.0/24 --for 7d --reason 'By hand'
}

# The new value of a secret stays in the first ring for a day.
write_running_rollout() {
  in_north .rollout.toml '[[ring]]\nname = "canary"\nnodes = ["web2"]\nhold = "1d"\ntimeout = "2d"\n' --wait
  set_secret database 'the second password'
  await grep -q second /mnt/web2/app/login
  await eval 'eccfg rollout --repo north --json | grep healthy'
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
    eccfg silence node-silent --node web1 --for 7d --reason 'It has no agent'
    eccfg unicast n1 agent update
    eccfg backup --recipient "$(eccfg backup --new-key cluster.key)" cluster.age
    write_unfinished_changes
    write_running_rollout
  } >&2
}

ask_managed_node() {
  # The answer is flushed, because `ask_nodes` lists the commands.
  ask "await eccfg unicast web2 agent version && request DELETE commands >/dev/null"
  ask "eccfg service list --json"
  ask "eccfg service accept web2 --list --json"
  ask "request GET nodes/web2/services"
  ask "request GET nodes/web2/files"
  ask "request GET nodes/web2/target"
  ask "eccfg rollout --repo north --json"
  ask "request GET repos/north/reverts"
  ask "eccfg silence --json"
  # A start of the agent reloads nothing.
  ask "cat /mnt/web2/app/* /mnt/web2/reloads"
}

ask_secrets() {
  ask "eccfg secret list --repo north --json"
  ask "eccfg secret list database --repo north --json"
  ask "request GET secrets"
  ask "eccfg --wc /mnt/web2/etc/conf render app/login --node web2"
  ask "stat -c %a /mnt/web2/app/login"
}

ask_logs_and_blocks() {
  ask "ls -A /mnt/web2/aggregated/2026-12-24-12"
  ask "on_web2 logd cat mail | sha256sum"
  ask "on_web2 logd grep -w Q04711X mail --long"
  ask "on_web2 logd grep -w Q09999X mail"
  ask "cidr blocks --json"
  ask "cidr lookup 198.18.0.9 198.19.0.1 --json"
}

# The servers decrypt the stored values: that of the revert, and one that no node has fetched yet.
ask_north_to_continue() {
  ask "eccfg rollout abort --repo north >/dev/null && await grep -q first /mnt/web2/app/login"
  ask "in_north default/app/other.j2 '{{ secret(\"unused\") }}\\n' && await eval 'eccfg rollout promote --repo north; test -e /mnt/web2/app/other'"
  ask "cat /mnt/web2/app/*"
  ask "echo renewed | eccluster eccfg --server https://127.0.0.1:2027 --ca /mnt/ecconfigd/ca.pem --token-file renewal-token secret set database --repo north >/dev/null"
  ask "cidr unblock 198.19.0.0/24 >/dev/null && cidr lookup 198.19.0.1"
}

answers() {
  mount -t tmpfs none /tmp
  ask_accounts
  ask_changes
  ask_managed_node
  ask_secrets
  ask_logs_and_blocks
  ask_nodes
  ask_basics
  ask_to_continue
  ask_north_to_continue
}
