# What `record` writes with the fifth release, and what `client` asks: all of the fourth release, and what this one has
# added.
#
# The managed node web5 and the machine `member` are in the subcluster `shops`. Their files are below /mnt/web5 and
# /mnt/member. The data end in this state:
#
# * `member` is a ready member of the pool `app`.
# * Alice has logged in through a provider, and her browser has the session. The provider runs only in `record`.
# * The service `site` of web5 waits, because the machine has a file of its own.
# * A rollout is paused after it has reached `member`, which is the first ring.
. "$here/a4b17069/scripts.sh"

start_other_nodes() {
  # `record` starts the daemons of n1 before any other node has enrolled.
  if [ -d /mnt/web2 ]; then
    use_own_machine
    start_web2_agent
    start_web2_logd
    start_agent_of web3
    start_agent_of web5
    start_agent_of member
    # SIGTERM would kill an agent that is still starting.
    local node
    for node in web3 web5 "$(cat member-name)"; do await eccfg unicast "$node" agent version; done
  fi
}

stop_other_nodes() { stop member-agent web5-agent web3-agent web2-logd web2-agent; }

in_shops() { REPO=shops put "$@"; }
as_alice() { curl -sS --cacert /mnt/ecconfigd/ca.pem --cookie /mnt/home/alice-cookies "$@"; }

# declaration NAME DIRECTORY prints a service that logs its reloads beside its directory.
declaration() {
  printf '[service.%s]\\ninstall = [{ from = "%s", to = "%s" }]\\n' "$1" "$1" "$2"
  printf 'reload = ["sh", "-c", "echo reloaded >>%s.reloads"]\\nsettle = "0s"\\n' "$2"
}

member_entry() { request GET repos/global/files/cluster.toml | sed -n '/^.node.app-/,/^$/p'; }
is_member_ready() { member_entry | grep pool && ! member_entry | grep -F 'ready = false'; }

write_pool() {
  eccfg subcluster create shops
  in_shops app/app/conf 'app 1\n'
  in_shops app/services.toml "$(declaration app /mnt/member/app)"
  eccfg node token --pool app --subcluster shops --network 127.0.0.0/8 --remove-after 1d >pool-token
  # Without units, `join` fails after the enrolment.
  on member eccluster join --token-file pool-token || test -e /mnt/member/etc/identity/cert.pem
  start_agent_of member
  eccfg node list | grep -o '^app-[0-9a-f]*' >member-name
  await is_member_ready
}

write_own_file() {
  mkdir -p /mnt/web5/site
  echo 'of the machine' >/mnt/web5/site/conf
  on web5 eccluster eccfg node enroll --managed --node web5 --server https://127.0.0.1:2027 \
    --token "$(eccfg node token --client --node web5 --subcluster shops)"
  echo 'existing = "keep"' >/mnt/web5/etc/agent.toml
  start_agent_of web5
  await request GET repos/shops/files/web5/facts.toml
  in_shops web5/site/conf 'of the cluster\n'
  in_shops web5/services.toml "$(declaration site /mnt/web5/site)"
  await eval '(eccfg status --node web5 || true) | grep "own file"'
}

write_paused_rollout() {
  in_shops .rollout.toml '[[ring]]\nname = "canary"\ngroups = ["app"]\nhold = "1d"\ntimeout = "2d"\n'
  await eval 'eccfg rollout --repo shops --json | grep "^  \"state\": \"done\""'
  in_shops app/app/conf 'app 2\n'
  await grep -x 'app 2' /mnt/member/app/conf
  await eval 'eccfg rollout --repo shops --json | grep healthy'
  eccfg rollout pause --repo shops
}

start_provider() {
  mkdir /tmp/provider
  openssl req -x509 -newkey rsa:2048 -noenc -days 30 -subj /CN=localhost -addext subjectAltName=DNS:localhost \
    -addext basicConstraints=CA:FALSE -keyout /tmp/provider/key.pem -out /tmp/provider/cert.pem
  echo '{"alice":{"name":"Alice","email":"alice@example.com","email_verified":true,"groups":["shop-team"]}}' \
    >/tmp/provider/people.json
  NODE_PATH=$CHECKOUT/target/tools/node/node_modules node "$CHECKOUT/tests/node/openid_provider.js" \
    /tmp/provider 3000 RS256 the-client-secret https://127.0.0.1:2027/login/back >/mnt/logs/provider 2>&1 &
  await curl -sf --cacert /tmp/provider/cert.pem https://localhost:3000/.well-known/openid-configuration
}

# browse URL [OPTION…] follows the redirects as Alice's browser, and prints the last address.
browse() {
  curl -sSfL -o /dev/null -w '%{url_effective}' --cacert /tmp/provider/trusted.pem \
    --cookie alice-cookies --cookie-jar alice-cookies "$@"
}

write_provider_login() {
  start_provider
  cat /tmp/provider/cert.pem /mnt/ecconfigd/ca.pem >/tmp/provider/trusted.pem
  cp /tmp/provider/cert.pem /mnt/ecconfigd/provider-ca.pem
  (umask 077 && echo the-client-secret >/mnt/ecconfigd/oidc.secret)
  cat >>/mnt/ecconfigd/ecconfigd.toml <<'END'
[outbound]
hosts = ["localhost"]
networks = ["127.0.0.1/32"]
ca = "/mnt/ecconfigd/provider-ca.pem"
[oidc]
issuer = "https://localhost:3000"
client_id = "eccluster"
secret_file = "oidc.secret"
scopes = ["profile", "email", "groups"]
END
  kill -HUP "$(cat /mnt/run/ecconfigd.pid)"
  eccfg group set shop --role committer --path shops:app
  eccfg provider map --claim shop-team --group shop
  await eval 'api https://127.0.0.1:2027/login | grep "Log in with"'
  local form
  form=$(browse https://127.0.0.1:2027/login/provider)
  form=$(browse "$form" -d prompt=login -d login=alice -d password=any)
  browse "$form" -d prompt=consent
  as_alice https://127.0.0.1:2027/api/v1/whoami | grep alice@sso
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
    write_pool
    write_own_file
    write_provider_login
    eccfg silence node-silent --node web1 --for 7d --reason 'It has no agent'
    eccfg unicast n1 agent update
    eccfg backup --recipient "$(eccfg backup --new-key cluster.key)" cluster.age
    write_unfinished_changes
    write_running_rollout
    write_paused_rollout
    write_partial_update
    write_rotation
  } >&2
}

ask_provider_login() {
  ask "eccfg provider list --json"
  ask "as_alice https://127.0.0.1:2027/api/v1/whoami"
  ask "as_alice -o /dev/null -w '%{http_code} ' https://127.0.0.1:2027/api/v1/{repos/shops/files/app/app/conf,users} -o /dev/null"
}

ask_shops() {
  ask "eccfg node token list --json"
  ask member_entry
  ask "eccfg rollout --repo shops --json"
  ask "chmod 755 /mnt; eccfg node diff web5 | grep '^[-+]of'"
  # A start of the agents installs and reloads nothing.
  ask "cat /mnt/member/{app/conf,app.reloads} /mnt/web5/site/conf && test ! -e /mnt/web5/site.reloads"
}

ask_shops_to_continue() {
  ask "eccfg node discard web5 site >/dev/null && await grep -x 'of the cluster' /mnt/web5/site/conf"
  ask "cat /mnt/web5/agent/saved/mnt/web5/site/conf"
  ask "eccfg rollout resume --repo shops >/dev/null && eccfg rollout promote --repo shops >/dev/null"
  ask "eccfg wait --repo shops --all-rings --timeout 100s >/dev/null && cat /mnt/member/{app/conf,app.reloads}"
  ask "eccfg user set alice@sso --end-tokens >/dev/null && as_alice -o /dev/null -w '%{http_code}' https://127.0.0.1:2027/api/v1/whoami"
}

answers() {
  mount -t tmpfs none /tmp
  ask_rotation
  ask_accounts
  ask_provider_login
  ask_changes
  ask_south
  ask_shops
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
  ask_shops_to_continue
  ask_rotation_to_end
  stop web4-agent
}
