# The tests of booted.rs about the built-in commands of `eccfg run`, and about those of recipes. booted.sh has the commands.

start_of() { systemctl show --value --property=InvocationID "$1"; }
on_n1() { eccfg run "$@" --node n1; }
# with_recipe RECIPE: the service has no files, so its program runs as its package has set it up.
with_recipe() { start; file services.toml "[service.$1]\nuse = '$1'"; commit; }

restart_refuses_what_is_unsafe() {
  unit /etc/systemd/system shop.service
  unit /etc/systemd/system lasting.service 'RefuseManualStop=yes'
  start
  file shop/conf one
  file services.toml "[service.shop]\ninstall = [{ from = 'shop', to = '/etc/shop' }]\nunits = ['shop', 'lasting']
reload = ['systemctl', 'restart', 'shop']\ncheck = ['test', '!', '-e', '/run/refuse']\nverify = ['test', '!', '-e', '/run/break']
health = ['test', '!', '-e', '/run/ill']\nsettle = '0s'\ntimeout = '5s'"
  commit
  on_n1 shop status | has 'active (running)'
  on_n1 shop journal | has 'Started shop.service'
  local before=$(start_of shop) lasting=$(start_of lasting)

  touch /run/refuse; fails on_n1 shop restart --force | has 'check of shop failed'; rm /run/refuse
  echo 'by hand' > /etc/shop/conf
  fails on_n1 shop restart | has 'would load edits by hand: /etc/shop/conf'
  test "$(start_of shop)" = "$before"
  on_n1 shop restart --force | has 'lasting is left out'
  test "$(start_of shop)" != "$before" -a "$(start_of lasting)" = "$lasting"
  has 'by hand' < /etc/shop/conf
  echo one > /etc/shop/conf

  systemctl stop shop
  fails on_n1 shop restart | has 'shop is stopped'
  state shop | has '<inactive'
  on_n1 shop restart --force
  state shop | has '<active'

  # A failure blocks no later run, and a unit that has crashed needs no --force.
  touch /run/break; fails on_n1 shop restart | has 'verify of shop failed'; rm /run/break
  touch /run/ill; fails on_n1 shop restart | has 'shop fails after its restart'; rm /run/ill
  systemctl kill --signal KILL shop
  eventually "state shop | has '<failed'"
  on_n1 shop restart
  state shop | has '<active'
  eventually 'eccfg service list --node n1 | grep ^shop | has healthy'
}

# Runs on n1. The program of that node ends two seconds after each further start.
restart_ends_at_a_program_that_dies_soon() {
  mkdir -p /run/systemd/system/shop.service.d
  printf '[Service]\nRestart=no\nExecStart=\nExecStart=/bin/sh -c "sleep 2; exit 1"\n' > /run/systemd/system/shop.service.d/dies.conf
  systemctl daemon-reload
  fails eccfg run shop restart --all > said
  has 'has failed after its reload' < said
  has 'eccfg run shop restart --node n2' < said
  rm -r /run/systemd/system/shop.service.d
  systemctl daemon-reload
  on_n1 shop restart
}

restart_leaves_out_a_service_without_files() {
  unit /etc/systemd/system shop.service
  start
  file services.toml "[service.shop]\ninstall = [{ from = 'shop', to = '/etc/shop' }]\nunits = ['shop']"
  commit
  fails on_n1 shop restart --force | has 'no selected node has the service shop'
  state shop | has '<inactive'
}

declare_shop_with_an_address() {
  eccfg bootstrap --clustername default --wc ~/conf
  file shop/conf one
  file services.toml "[service.shop]\ninstall = [{ from = 'shop', to = '/etc/shop' }]\nreload = ['systemctl', 'restart', 'shop']"
  commit
  sed -i '/^duravip = false/d' ~/conf/global/cluster.toml
  file duravip.toml "no_quorum = 'stop'\ndead_after = '5s'\n[topology.'10.78.0.0/24']\ninterface = 'eth0'\n[vip.'10.78.0.100']\nchecks = ['shop']\n[check.shop]\ntcp = '127.0.0.1:8080'"
  commit
  eventually both_can_serve_the_address
}

# One commit brings an address, and the slow service that its check names.
address_waits_for_its_new_service() {
  file slow/conf one
  printf '%s\n' '[service.slow]' "install = [{ from = 'slow', to = '/etc/slow' }]" "reload = ['sleep', '8']" "health = ['true']" \
    >> ~/conf/default/services.toml
  printf '%s\n' "[vip.'10.78.0.101']" "checks = ['slow']" '[check.slow]' "service = 'slow'" >> ~/conf/default/duravip.toml
  commit
  duravip show | grep 10.78.0.101 | has safe
}

# can_serve NODES: exactly these can serve the address.
can_serve() { echo "<$(duravip show --json | tr -d ' \n' | grep -oP '"candidates":\[\K[^]]*' | tr , '\n' | sort | xargs)>" | has "<$1>"; }
both_can_serve_the_address() { can_serve 'n1 n2'; }

# systemd starts the program again at once, so each probe passes.
crash_is_pinned_in_the_hold() {
  file shop/conf crash
  fails commit > said
  has 'during the hold, verify of shop failed: the unit shop' < said
  has 'has crashed' < said
  has untouched < said
}

# The program ends as often, but without an error.
clean_exit_passes_the_hold() {
  file shop/conf retire
  commit | has 'is healthy on 2 nodes'
  eventually 'test "$(systemctl show --value --property NRestarts shop)" -ge 2'
}

# Without a hold, the second node gives way as soon as the first has reported.
restart_shop_by_a_commit() {
  file shop/conf two
  eccfg commit --wc ~/conf -m Restart --wait --skip-holds | has 'restarted shop'
}

failing_shop_needs_no_handover() {
  systemctl kill --signal KILL shop
  eventually 'eccfg service list --node n1 | grep ^shop | has failing'
  eventually 'can_serve n2'
  eccfg run shop restart --node n2 | has 'warning: no other node can take 10.78.0.100'
  on_n1 shop restart > said
  has 'restarted shop' < said
  fails grep 'other nodes' said
  eventually both_can_serve_the_address
}

queued_id() { exim -bp | awk 'NR == 1 { print $3 }'; }

exim_holds_and_deletes_a_mail() {
  with_recipe exim
  echo one | exim -odq root
  local id=$(queued_id)
  on_n1 exim list | has "$id"
  on_n1 exim hold id="$id"
  on_n1 exim flush
  on_n1 exim list | has frozen
  on_n1 exim release id="$id"
  on_n1 exim flush
  test "$(exim -bpc)" = 0
  echo two | exim -odq root
  fails on_n1 exim delete id=ALL | has 'must match'
  on_n1 exim delete id="$(queued_id)" | has removed
  test "$(exim -bpc)" = 0
}

bind_flushes_a_name() {
  with_recipe bind
  on_n1 bind flush name=www.example.test
  eventually "on_n1 bind journal | has \"flushing name 'www.example.test'\""
}

unbound_flushes_a_name() {
  with_recipe unbound
  printf '%s\n' START_RRSET_CACHE ';rrset 3600 1 0 8 3' 'www.example.test. 3600 IN A 192.0.2.7' END_RRSET_CACHE \
    START_MSG_CACHE END_MSG_CACHE EOF | unbound-control load_cache
  unbound-control dump_cache | has 192.0.2.7
  on_n1 unbound flush name=www.example.test
  unbound-control dump_cache | fails grep 192.0.2.7
}

haproxy_lists_its_servers() {
  printf 'listen app\n bind 127.0.0.1:8080\n server off 127.0.0.1:9001 disabled\n' >> /etc/haproxy/haproxy.cfg
  systemctl restart haproxy
  with_recipe haproxy
  on_n1 haproxy servers | has 'app/off MAINT'
}
