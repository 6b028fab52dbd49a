# A machine of its own for the programs of one build: sourced by the scripts here.
#
# world BINARY DIR FUNCTION runs a function of the calling script with DIR at /mnt, /mnt/etc at
# /etc/eccluster, a network with the addresses 127.0.0.1 and 10.1.1.11, and the clock of the day after the
# data were written: paths, ports, certificates and retention times are the same for every build, whenever it
# runs. Needs root, and ends all programs with the function.

# Thursday, 24 December 2026, 12:00:00 UTC.
RELEASED=1798113600

world() {
  local binary dir
  binary=$(realpath "$1") dir=$(realpath "$2")
  mkdir -p "$dir/etc" "$dir/run" "$dir/home" "$dir/logs"
  env -i PATH="$PATH:/usr/sbin:/sbin" BINARY="$binary" DIR="$dir" CLOCK="${CLOCK:-$((RELEASED + 3600))}" \
    CHECKOUT="$here/../../.." \
    ${ECCLUSTER_PANIC_LOG:+ECCLUSTER_PANIC_LOG="$ECCLUSTER_PANIC_LOG"} \
    unshare --mount --propagation private --net --uts --pid --fork --kill-child --mount-proc \
    bash -euo pipefail -c "$(declare -f; declare -p FIRST_COMMIT); _enter; $3"
}

_enter() {
  # The checkout may be below /mnt or /tmp, which are mounted over. The machine's own /run is hidden, and with it
  # the service manager, which the agent of a managed node would use.
  mount -t tmpfs none /run
  _expose BINARY
  # The test fails if a program appends a panic to this file.
  if [ -n "${ECCLUSTER_PANIC_LOG:-}" ]; then _expose ECCLUSTER_PANIC_LOG; fi
  echo world >/proc/sys/kernel/hostname
  # The machine's own /etc stays as it is.
  mount -t tmpfs none /mnt
  mkdir -p /mnt/upper/eccluster /mnt/work
  mount -t overlay overlay -o lowerdir=/etc,upperdir=/mnt/upper,workdir=/mnt/work /etc
  mount --bind "$DIR" /mnt
  trap '[ $? = 0 ] || tail -n 100 /mnt/logs/* >&2' EXIT
  mount --bind "$DIR/etc" /etc/eccluster
  # libfaketime names its shared memory by process id, and those ids repeat in each namespace.
  mount -t tmpfs none /dev/shm
  ip link set lo up
  ip link add eth1 type veth peer name eth2
  ip addr add 10.1.1.11/24 dev eth1
  ip link set eth1 up
  ip link set eth2 up
  export LC_ALL=C.UTF-8 TZ=UTC HOME=/mnt/home ECCLUSTER_RUN=/mnt/run GIT_CONFIG_GLOBAL=/dev/null GIT_CONFIG_SYSTEM=/dev/null
  LD_PRELOAD=$(ls /usr/lib/*/faketime/libfaketime.so.1)
  FAKETIME=$(printf '%+d' $((CLOCK - $(date +%s))))
  # The step of the changelog for scripts that do not wait.
  export ECCFG_WAIT=no
  export LD_PRELOAD FAKETIME FAKETIME_DONT_FAKE_MONOTONIC=1
  cd /mnt/home
}

# _expose VARIABLE mounts the directory of the file that the variable names below /run, and updates the variable.
_expose() {
  local -n path=$1
  mkdir "/run/$1"
  mount --bind "$(dirname "$path")" "/run/$1"
  path=/run/$1/$(basename "$path")
}

# Under its own name, as users call it.
eccluster() { "$BINARY" "$@"; }
ecconfigd() { "$BINARY" ecconfigd "$@"; }
duravip() { "$BINARY" duravip "$@"; }
logd() { "$BINARY" logd "$@"; }
cidr() { "$BINARY" cidr "$@"; }
eccfg() {
  "$BINARY" eccfg --server https://127.0.0.1:2027 --ca /mnt/ecconfigd/ca.pem \
    --username admin --password-file /mnt/ecconfigd/admin-password "$@"
}
api() { curl -sS --fail-with-body --cacert /mnt/ecconfigd/ca.pem -u "admin:$(cat /mnt/ecconfigd/admin-password)" "$@"; }

clone() {
  git -c http.sslCAInfo=/mnt/ecconfigd/ca.pem clone -q \
    "https://admin:$(cat /mnt/ecconfigd/admin-password)@127.0.0.1:2027/$1.git" "$1"
}

# commit KEY REQUEST commits to `default`.
commit() {
  api -H 'Content-Type: application/json' -H "Idempotency-Key: $1" -d "$2" \
    https://127.0.0.1:2027/api/v1/repos/default/commits
}

FIRST_COMMIT='{"base":2,"message":"Another port","changes":[{"path":"default/web/site.conf","content":"listen 81\n"}]}'

holds_address() { ip addr show dev eth1 | grep -q 10.1.1.100; }

# Repeats a command until it succeeds, for two minutes.
await() {
  local n
  for n in $(seq 1200); do
    "$@" >/dev/null 2>&1 && return
    env -u LD_PRELOAD sleep 0.1
  done
  echo "timed out: $*" >&2
  return 1
}

daemon() {
  local name=$1
  shift
  "$BINARY" "$@" >>"/mnt/logs/$name" 2>&1 &
  echo $! >"/mnt/run/$name.pid"
}

start_server() {
  daemon ecconfigd ecconfigd run --data /mnt/ecconfigd
  await api https://127.0.0.1:2027/readyz
}

start_daemons() {
  local url=https://127.0.0.1:2027
  daemon agent eccfg agent --data /mnt/agent
  daemon duravip duravip run --data /mnt/duravip --server $url
  daemon logd logd run --data /mnt/logd --server $url --listen 127.0.0.1:4802
  daemon cidr cidr run --data /mnt/cidr --server $url --logs /mnt/logd/journal
  await logd logs
  await cidr series
  await duravip show
  start_other_nodes
}

# The scripts of a release whose data have further nodes replace these two.
start_other_nodes() { :; }
stop_other_nodes() { :; }

# stop NAME… ends daemons with SIGTERM, as a service manager does.
stop() {
  local name pid
  for name in "$@"; do
    pid=$(cat "/mnt/run/$name.pid")
    kill -TERM "$pid"
    wait "$pid" || { echo "$name failed" >&2; return 1; }
  done
}

stop_all() {
  stop_other_nodes
  stop cidr logd duravip agent ecconfigd
}
