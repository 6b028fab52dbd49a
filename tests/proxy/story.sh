# The server listens on the loopback address. The machine dmz has a network of its own, in which it reaches only the proxy.
# Only the proxy resolves the server's names.
PASSWORD=pass-of-proxy
PROXY=http://dmz@proxy.example:8888

# sample PAGE BEGINNING: as in helpers.sh, from the manual of the checkout.
sample() { sed -n "/^    $2/,/^\$/s/^    //p" "$0"/../docs/*/"$1" | grep .; }

in_dmz=(nsenter --net="$D/dmz/net" env -u ECCFG_SERVER -u ECCFG_CA ECCLUSTER_CONFIG="$D/dmz/etc" ECCLUSTER_RUN="$D/dmz/run")
dmz() { "${in_dmz[@]}" PATH="$D/bin:$PATH" "$@"; }
as_alice() { dmz HOME="$D/alice" ECCLUSTER_CONFIG="$D/alice/none" "$@"; }

set_up_machines() {
  mkdir dmz alice bin
  ln -s "$E" bin/eccfg
  ln -s "$E" bin/eccluster
  ip link set lo up
  touch dmz/net dmz/steps
  unshare --net=dmz/net ip link set lo up
  ip link add outer type veth peer name inner netns "$D/dmz/net"
  ip address add 192.0.2.1/24 dev outer
  ip link set outer up
  dmz sh -c 'ip address add 192.0.2.2/24 dev inner; ip link set inner up'
  echo '192.0.2.1 proxy.example' > hosts
  mount --bind hosts /etc/hosts
  echo '127.0.0.1 n1 config.internal' > hosts-of-proxy
  echo "$PASSWORD" > password.txt
}

# start_proxy PORT
start_proxy() {
  printf 'Listen 192.0.2.1\nPort %s\nTimeout 600\nConnectPort 2027\nBasicAuth dmz %s\n' "$1" "$PASSWORD" > "proxy-$1.conf"
  unshare --mount sh -c "mount --bind hosts-of-proxy /etc/hosts; exec tinyproxy -d -c proxy-$1.conf" > "proxy-$1.out" &
  echo $! > "proxy-$1.pid"
  eventually "ss -ltn | has :$1"
}

failures_name_cause_and_remedy() {
  local enroll=(eccfg node enroll --node dmz --token "$token" --server) ask=(eccfg node list --ca "$ECCFG_CA" --server)
  local login=(--proxy "$PROXY" --proxy-password-file password.txt)
  fails dmz https_proxy=$PROXY "${enroll[@]}" n1 | has 'add --proxy URL'
  fails dmz https_proxy=$PROXY "${ask[@]}" n1 | has 'add --proxy URL'
  fails dmz https_proxy=$PROXY eccluster join "$token" --node dmz --server n1 | has 'add --proxy URL'
  fails dmz "${ask[@]}" n1 | has 'hint: is ecconfigd running there?'
  fails dmz "${ask[@]}" n1 --proxy proxy.example:8888 |
    has 'error: proxy: cannot connect to https://n1:2027 through http://proxy.example:8888: the proxy has answered 407 Proxy Authentication Required; '
  fails dmz "${enroll[@]}" n1 --proxy "http://dmz:wrong-$PASSWORD@proxy.example:8888" > refusal
  has 'it needs a valid user' < refusal
  has 'in the process list' < refusal
  fails dmz "${enroll[@]}" n1:2028 "${login[@]}" >> refusal
  has '403 Forbidden' < refusal
  has 'CONNECT to port 2028' < refusal
  fails dmz "${ask[@]}" unknown "${login[@]}" | has 'that the proxy resolves its name'
  fails dmz "${ask[@]}" n1 --proxy proxy.example:1 | has 'the proxy cannot be reached: Connection refused'
  fails dmz "${ask[@]}" n1 --proxy "https://dmz:$PASSWORD@proxy.example" | tee -a refusal | has 'must begin with http://'
  fails dmz "${ask[@]}" n1 --proxy-password-file password.txt | has 'but no proxy'
  fails dmz eccluster join "$token" --as-server "${login[@]}" | has 'cannot be used with'
  test ! -e dmz/etc/boot.toml
}

machine_joins() {
  # No systemd starts the agent here.
  fails dmz eccluster join "$token" --proxy http://dmz@proxy.example:8888 --proxy-password-file password.txt \
    --node dmz --server 'config.internal#n1' | has 'dmz is a node now'
  same machines.md 'proxy = ' < dmz/etc/boot.toml
  stat -c %a dmz/etc/proxy-password | has 600
  "${in_dmz[@]}" "$E" eccfg agent --data "$D/dmz/data" >> dmz/log 2>&1 &
  echo $! > dmz/pid
  is dmz healthy
  eventually 'has "address = \"192.0.2.2\"" < dmz/etc/conf/global/cluster.toml'
  dmz eccfg node list | has dmz
  dmz eccfg node list --server '[::ffff:127.0.0.1]:2027#n1' | has dmz
  grep -F 'CONNECT [::ffff:7f00:1]:2027' proxy-8888.out
  fails dmz eccfg node list --proxy none | has 'cannot connect'
  eccfg node facts dmz | has 192.0.2.2
}

# The service's file is a script that changes the node's routes.
reload_that_cuts_off_the_proxy_is_rolled_back() {
  put dmz/routes/apply 'ip route flush type prohibit'
  put dmz/services.toml "[service.routes]\ninstall = [{ from = 'routes', to = '$D/dmz/routes' }]
    reload = ['sh', '$D/dmz/routes/apply']\nstay_connected = true\ntimeout = '2s'\nsettle = '0s'" --wait
  fails put dmz/routes/apply 'ip route add prohibit 192.0.2.1' --wait | has 'no longer reaches'
  put dmz/routes/apply 'ip route flush type prohibit # again' --wait
}

daemon_subscribes() {
  "${in_dmz[@]}" "$E" logd run --server https://n1:2027 --data "$D/dmz/logd" >> dmz/log 2>&1 &
  local logd=$!
  put dmz/logd.toml "[log.app]\ninput = 'unix:$D/dmz/app.socket'"
  eventually 'test -S dmz/app.socket'
  kill $logd
}

user_logs_in_and_uses_git() {
  eccfg user add alice --role committer --password-stdin <<< 'a long password'
  cp "$ECCFG_CA" ca.pem
  as_alice ECCFG_PASSWORD='a long password' \
    eccfg login --server https://n1:2027 --ca ca.pem --username alice --proxy http://dmz@proxy.example:8888 --proxy-password-file password.txt
  as_alice eccfg bootstrap --clustername default --wc alice/conf
  printf 'http://dmz:%s@proxy.example:8888\nhttps://alice:a%%20long%%20password@n1:2027\n' "$PASSWORD" > credentials
  as_alice git -C alice/conf -c "credential.helper=store --file $D/credentials" ls-remote origin | has refs/heads/main
  as_alice ECCFG_PROXY="http://dmz:${PASSWORD//-/%2D}@proxy.example:8888" eccfg node list | has dmz
}

agent_follows_another_proxy() {
  start_proxy 8889
  cp dmz/etc/boot.toml boot.toml
  sed "s/dmz@/dmz:$PASSWORD@/" boot.toml > dmz/etc/boot.toml
  eventually 'has "the password of the proxy belongs into a file" < dmz/log'
  sed s/8888/8889/ boot.toml > dmz/etc/boot.toml
  eventually 'git -C dmz/etc/conf config remote.origin.proxy | has :8889'
  eventually "! dmz ss -Htnp state established dport = :8888 | grep pid=$(cat dmz/pid),"
  kill -9 "$(cat proxy-8888.pid)"
  put default/later text
  eventually 'test -e dmz/etc/conf/default/later'
}

certificate_is_renewed() {
  cp dmz/etc/identity/cert.pem former.pem
  eccfg cluster rotate-ca
  eventually '! cmp -s former.pem dmz/etc/identity/cert.pem'
}

node_leaves() {
  dmz eccluster leave
  test ! -e dmz/etc/proxy-password
  eccfg node list | cut -d ' ' -f 1 | xargs | has 'NODE n1'
}

# password_is_only_in MODES: those of the files that have it.
password_is_only_in() {
  grep -rl "$PASSWORD" dmz alice n1 refusal --exclude net --devices=skip > found
  test "$(xargs stat -c %a < found | xargs)" = "$1"
}

set_up_machines
start_proxy 8888
server
token=$(eccfg node token --client)
failures_name_cause_and_remedy
machine_joins
reload_that_cuts_off_the_proxy_is_rolled_back
daemon_subscribes
user_logs_in_and_uses_git
agent_follows_another_proxy
certificate_is_renewed
password_is_only_in '600 600'
node_leaves
password_is_only_in 600
