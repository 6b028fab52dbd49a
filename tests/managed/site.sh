# A server n1 at $LISTEN, and nodes that have their files in a directory of their name. $E is the binary.
D=$PWD
export HOME=$D ECCLUSTER_CONFIG=$D/n1/etc ECCLUSTER_RUN=$D/n1/run
export ECCFG_SERVER=https://$LISTEN ECCFG_CA=$D/n1/data/ca.pem
# The stories say where they wait.
export ECCFG_WAIT=no
set -E
trap 'echo "${BASH_SOURCE##*/}:$LINENO failed: $BASH_COMMAND" >&2' ERR
trap 'status=$?; [ $status = 0 ] || tail -n 20 */log */steps >&2 || :; kill -9 $(jobs -p) || :; wait; exit $status' EXIT

eccfg() { "$E" eccfg "$@"; }

# The same as a committer without control.
as_dev() { ECCFG_USERNAME=dev ECCFG_PASSWORD='a long password' "$@"; }
add_dev() { eccfg user add dev --role committer --password-stdin <<< 'a long password'; }

# has TEXT: standard input contains it.
has() { local all; all=$(cat); [[ $all == *"$1"* ]] || { echo "expected '$1' in: $all" >&2; return 1; }; }

server() {
  [ -d n1/data ] || "$E" ecconfigd init --data n1/data --node n1 --listen "$LISTEN"
  "$E" ecconfigd run --data n1/data >> n1/log 2>&1 &
  echo $! > n1/pid
  eventually 'eccfg node list'
}

# use_previous_release [VERSION]: the following commands run $RELEASED. With a version, that release stores its data as
# the release with that cluster version did.
use_previous_release() {
  NEW=$E E=$RELEASED
  if [ $# = 1 ]; then export ECCLUSTER_AS_VERSION=$1; fi
}

# Restarts the server with this build, which the following commands run too.
upgrade_server() { stop n1; E=$NEW; server; }

# enroll NODE [OPTION…]
enroll() {
  local token
  token=$(eccfg node token --client --node "$1")
  ECCLUSTER_CONFIG=$D/$1/etc eccfg node enroll --token "$token" --node "$@"
  touch "$1/steps"
}

agent() {
  ECCLUSTER_CONFIG=$D/$1/etc ECCLUSTER_RUN=$D/$1/run "$E" eccfg agent --wc "$D/$1/conf" --data "$D/$1/data" >> "$1/log" 2>&1 &
  echo $! > "$1/pid"
}

stop() { kill -9 "$(cat "$1/pid")"; wait "$(cat "$1/pid")" || :; }
is() { eventually "eccfg node list | grep '^$1 ' | has 'agent $2'"; }
node() { enroll "$@"; agent "$1"; is "$1" healthy; }

# put PATH TEXT [OPTION…]
put() { printf '%b\n' "$2" > text; eccfg put text "$1" -m "Change $1" "${@:3}"; }
# From now on a failure pins nothing, so that a story can see what the node does with it.
tolerate_failures() { put .rollout.toml '[[ring]]\nmax_failed = 1000' --wait; }
revert() { eccfg revert --commit "$1" --repo default --wait; }

# keys DIRECTORY NODE WORD: a service that installs this directory on this node, and logs its reloads with the word.
keys() {
  echo "install = [{ from = '$1', to = '$D/$2/$1' }]"
  echo "reload = ['sh', '-c', 'echo $3 >> $D/\$EC_NODE/steps']"
  echo "settle = '0s'"
}

# reloaded NODE WORD…: these reloads have run since the last call.
reloaded() { echo "<$(xargs < "$1/steps")>" | has "<${*:2}>"; : > "$1/steps"; }

# group NODE GROUP: the text of cluster.toml with the node in the group.
group() { sed "s/^\[node.$1\].*/&\ngroups = ['$2']/" "$1/conf/global/cluster.toml"; }
