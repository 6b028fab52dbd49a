# Machines with a network namespace and a clock each, in a namespace of the test's own. The servers n1 to n9 have the
# addresses 192.0.2.11 and up, the nodes a1 to a9 have 192.0.2.21 and up, and `desk` is the operator's machine.
# $E is the binary.
D=$PWD
VIP=192.0.2.100
export ECCFG_WAIT=no
set -E
trap 'echo "${BASH_SOURCE##*/}:$LINENO failed: $BASH_COMMAND" >&2' ERR
trap 'status=$?; [ $status = 0 ] || tail -n 15 */*.log >&2 || :; kill -9 $(jobs -p) 2> /dev/null || :; wait; exit $status' EXIT

mount -t tmpfs none /run
ip link add name switch type bridge
ip link set switch up

has() { local all; all=$(cat); [[ $all == *"$1"* ]] || { echo "expected '$1' in: $all" >&2; return 1; }; }
address() { case $1 in n?) echo "192.0.2.1${1#n}" ;; a?) echo "192.0.2.2${1#a}" ;; desk) echo 192.0.2.1 ;; esac; }
url() { echo "https://$(address "$1"):2027"; }

machines() {
  local name
  for name; do
    mkdir -p "$name"/{etc,run}
    ip netns add "$name"
    ip link add name "to-$name" master switch up type veth peer name eth0 netns "$name"
    ip -n "$name" address add "$(address "$name")/24" dev eth0
    ip -n "$name" link set eth0 up
    ip -n "$name" link set lo up
    clock "$(cat desk/clock 2> /dev/null || echo +0)" "$name"
  done
}

# clock OFFSET MACHINE…: running programs follow within a second.
clock() {
  local name
  for name in "${@:2}"; do echo "$1" > clock && mv clock "$name/clock"; done
}

# become MACHINE COMMAND…
become() {
  exec nsenter --net="/run/netns/$1" env HOME="$D/$1" ECCLUSTER_CONFIG="$D/$1/etc" ECCLUSTER_RUN="$D/$1/run" \
    LD_PRELOAD="${FAKETIME_LIBRARY/.so/MT.so}" FAKETIME_TIMESTAMP_FILE="$D/$1/clock" FAKETIME_CACHE_DURATION=1 \
    FAKETIME_DONT_FAKE_MONOTONIC=1 FAKETIME_DISABLE_SHM=1 NO_FAKE_STAT=1 "${@:2}"
}
on() { (become "$@"); }

# The operator's commands, which trust desk/ca.pem.
eccfg() {
  ECCFG_SERVER=${SERVERS:-$(url n1)} ECCFG_CA=$D/desk/ca.pem ECCFG_USERNAME=admin ECCFG_PASSWORD_FILE=$D/desk/password \
    on desk "$E" eccfg "$@"
}

# start PROGRAM MACHINE…
start() {
  local name command
  for name in "${@:2}"; do
    case $1 in
      server) command=(ecconfigd run --data "$D/$name/server") ;;
      agent) command=(eccfg agent --wc "$D/$name/etc/conf" --data "$D/$name/agent") ;;
      *) command=("$1" run --conf "$D/$name/etc/conf" --data "$D/$name/$1") ;;
    esac
    become "$name" "$E" "${command[@]}" >> "$name/$1.log" 2>&1 &
    echo $! > "$name/$1.pid"
  done
}

# stop PROGRAM MACHINE…
stop() {
  local name
  for name in "${@:2}"; do
    [ -e "$name/$1.pid" ] || continue
    kill -9 "$(cat "$name/$1.pid")"
    wait "$(cat "$name/$1.pid")" 2> /dev/null || :
    rm "$name/$1.pid"
  done
}

power_off() {
  local program name
  for program in duravip logd cidr agent server; do stop $program "$@"; done
  for name; do eventually "! ip -n $name address | grep $VIP/"; done
}

ready() { eventually "on $1 curl -fsk -m 3 https://localhost:2027/readyz"; }

first_server() {
  machines desk n1
  on n1 "$E" ecconfigd init --data "$D/n1/server" --node n1 --listen 0.0.0.0:2027 --advertise "$(address n1):2027"
  cp n1/server/ca.pem desk/ca.pem
  cp n1/server/admin-password desk/password
  start server n1
  eventually 'eccfg node list'
}

# join MACHINE [OPTION…]
join() {
  on "$1" "$E" ecconfigd join --data "$D/$1/server" --node "$1" --listen 0.0.0.0:2027 --advertise "$(address "$1"):2027" \
    --server "$(url n1)" --token "$(eccfg node token --as-server --node "$1")" "${@:2}"
  start server "$1"
  ready "$1"
}

enroll() {
  local name
  for name; do
    on "$name" "$E" eccfg node enroll --replace --node "$name" --server "$(url n1)" \
      --token "$(eccfg node token --client --node "$name")"
  done
}

# nodes MACHINE…: new machines with agents.
nodes() {
  machines "$@"
  enroll "$@"
  start agent "$@"
  follow "$@"
}

# put PATH TEXT
put() { printf '%b\n' "$2" > desk/text; eccfg put "$D/desk/text" "$1" -m "Change $1"; }

# follow MACHINE…: a new commit reaches them.
follow() {
  local name text=$RANDOM$RANDOM
  eventually "put default/news $text"
  for name; do eventually "grep $text $name/etc/conf/default/news"; done
}

# members MACHINE…: only these take part in DuraVIP, which has one address.
members() {
  local name text
  for name in [na]?; do
    text+="[node.$name]\naddress = '$(address "$name")'\n"
    [[ " $* " == *" $name "* ]] || text+='duravip = false\n'
  done
  put global/cluster.toml "$text"
  put default/duravip.toml "no_quorum = 'stop'\ndead_after = '5s'\nmature = '1s'\n[topology.'192.0.2.0/24']\ninterface = 'eth0'\n[vip.'$VIP']"
  follow "$@"
}

owner() { local name; for name in [na]?; do ! ip -n "$name" address | grep -q "$VIP/" || echo "$name"; done; }
served() { eventually '[ "$(owner | wc -l)" = 1 ]'; }
certificate() { openssl x509 -noout -in "$1/etc/identity/cert.pem" "${@:2}"; }
public_key() { certificate "$1" -pubkey | openssl pkey -pubin -outform der | sha256sum | cut -c 1-64; }

# secret_service MACHINE…: a service that installs the secret `password` into MACHINE/app/conf.
secret_service() {
  local name
  for name; do
    printf '[[service]]\nname = "app"\ninstall = [{ from = "app", to = "%s" }]\nreload = ["true"]\n' "$D/$name/app" \
      > "$name/etc/agent.toml"
  done
  echo hush | eccfg secret set password --service app $(printf -- '--node %s ' "$@")
  put default/app/conf.j2 '{{ secret("password") }}'
  for name; do eventually "grep hush $name/app/conf"; done
}

# fetches_secret MACHINE: the servers decrypt the value for a node that has lost its copy.
fetches_secret() {
  stop agent "$1"
  rm -r "$1/app" "$1/agent"
  start agent "$1"
  eventually "grep hush $1/app/conf"
}

back_up() {
  [ -e desk/backup.key ] || eccfg backup --new-key "$D/desk/backup.key" > desk/recipient
  eccfg backup --recipient "$(cat desk/recipient)" "$D/desk/$1"
}

# restore FILE, restore_with_new_ca FILE: makes n1 the only server.
restore() { replace_first_server ecconfigd restore "$D/desk/$1"; }
restore_with_new_ca() { replace_first_server ecconfigd restore --new-ca "$D/desk/$1"; }
replace_first_server() {
  rm -r n1/server
  on n1 "$E" "$@" --key "$D/desk/backup.key" --data "$D/n1/server" --node n1 --listen 0.0.0.0:2027 \
    --advertise "$(address n1):2027"
  cp n1/server/ca.pem desk/ca.pem
  start server n1
  ready n1
}
