# What `record` writes with the first release, and what `client` asks.

write_documents() {
  mkdir -p documents/global documents/default/default/web documents/default/n1
  cat >documents/global/cluster.toml <<'END'
# The nodes.
[node.n1]
address = "10.1.1.11"
labels = ["rack-a"]
END
  cat >documents/default/default/duravip.toml <<'END'
[topology."10.1.1.0/24"]
interface = "eth1"
[vip."10.1.1.100"]
name = "www"
END
  cat >documents/default/default/logd.toml <<'END'
[log.mainlog]
subscribers = ["master"]
[managers.n1]
logfile = "/mnt/aggregated/%{l}/%{n}"
END
  cat >documents/default/default/cidr.toml <<'END'
[as_logger]
log_interval = "1s"
series_include_default = "all"
[series.spam]
persist = true
END
  printf 'listen 80\n' >documents/default/default/web/site.conf
  printf 'name = "n1"\n' >documents/default/n1/vars.toml
}

# Commits a directory's files with git, as users do.
push() {
  local repo=$1
  clone "$repo"
  cp -r "documents/$repo/." "$repo/"
  git -C "$repo" add -A
  git -C "$repo" -c user.name=Ada -c user.email=ada@example.com commit -q -m "Documents of $repo"
  git -C "$repo" tag "first-$repo"
  git -C "$repo" -c "http.sslCAInfo=/mnt/ecconfigd/ca.pem" push -q origin HEAD:main "first-$repo"
}

write_basics() {
  ecconfigd init --data /mnt/ecconfigd --node n1 --listen 127.0.0.1:2027 >/dev/null
  start_server
  write_documents
  push global
  push default

  cat >/etc/eccluster/boot.toml <<'END'
autoupdate = true
node = "n1"
servers = ["https://127.0.0.1:2027"]
END
  cat >/etc/eccluster/agent.toml <<'END'
[[service]]
name = "web"
paths = ["default/web/**"]
check = ["grep", "-q", "listen", "/etc/eccluster/conf/default/web/site.conf"]
reload = ["cp", "/etc/eccluster/conf/default/web/site.conf", "/mnt/home/running"]
END
  start_daemons
  await grep -q 'listen 80' running
  # A change that the agent applies, and one that it refuses and goes on refusing.
  commit one "$FIRST_COMMIT" >/dev/null
  await grep -q 'listen 81' running
  commit two '{"base":3,"message":"A mistake","changes":[{"path":"default/web/site.conf","content":"lisen 82\n"}]}' >/dev/null
  refused() { eccfg node list --json | grep -q refused; }
  await refused
  # A working copy with an edit of its user.
  eccfg --wc /mnt/wc bootstrap --clustername default --node n1 >/dev/null
  printf 'edited here\n' >>/mnt/wc/default/web/site.conf

  eccfg subcluster create east >/dev/null
  eccfg subcluster conflict east >/dev/null
  eccfg node enroll --node web1 --token "$(eccfg node token)" --identity /mnt/web1 >/dev/null
  api -H 'Content-Type: application/json' -d '{"name":"for scripts"}' https://127.0.0.1:2027/api/v1/tokens >/mnt/home/token.json

  seq -f 'line %g' 1 500 | logd send mainlog
  await grep -q 'line 500' /mnt/aggregated/mainlog/n1
  for address in 10.79.18.1 10.79.18.2 10.79.200.7 2001:db8::1; do echo "spam $address 5"; done | cidr add -
  counted() { cidr query 'show count for 0.0.0.0/0 in spam cidrsize 0' | grep -q 15; }
  await counted
  await holds_address
  duravip drain n1 >/dev/null
}

with_token() {
  local token
  token=$(sed 's/.*"token":"\([^"]*\)".*/\1/' token.json)
  curl -sS --cacert /mnt/ecconfigd/ca.pem -H "Authorization: Bearer $token" "$@"
}

as_web1() { curl -sS --cacert /mnt/web1/ca.pem --cert /mnt/web1/cert.pem --key /mnt/web1/key.pem "$@"; }

ask_basics() {
  local url=https://127.0.0.1:2027/api/v1
  # The repositories with their history, accounts, tokens, nodes and targets.
  ask "eccfg log --repo default --json"
  ask "eccfg effective duravip.toml --node n1 --json"
  ask "eccfg subcluster clusters --json"
  ask "api $url/repos/default/head"
  ask "api $url/repos/default/files/default/web/site.conf?revision=3"
  ask "api $url/nodes/n1/target"
  ask "api $url/nodes/web1"
  ask "with_token $url/whoami"
  ask "as_web1 $url/whoami"
  ask "(eccfg doctor --deep --json || true) | grep -c '\"check\":\"objects\",\"level\":\"ok\"'"
  # The answer that was stored for this key.
  ask "commit one '$FIRST_COMMIT'"
  ask "clone global && git -C global fsck --strict && git -C global log --format=%H%d"
  # Working copies of a user and of the agent.
  ask "eccfg --wc /mnt/wc status --json"
  ask "eccfg --wc /mnt/wc diff"
  ask "eccfg --wc /etc/eccluster/conf status --json"
  # Logs, counts and addresses; then new ones.
  ask "logd cat mainlog | sha256sum"
  ask "echo 'a new line' | logd send mainlog && await grep -q 'a new line' /mnt/aggregated/mainlog/n1"
  ask "wc -l </mnt/aggregated/mainlog/n1"
  ask "cidr query 'show count for 10.0.0.0/8 in spam cidrsize 16'"
  ask "cidr verify >/dev/null"
  ask "duravip show --json"
  ask "duravip undrain n1 >/dev/null && await holds_address"
  # Last, because every program follows it at its own pace.
  ask "eccfg --wc /mnt/wc commit -m 'From a working copy of then' >/dev/null && eccfg --wc /mnt/wc diff"
}

write_data() { write_basics; }
answers() { ask_basics; }
