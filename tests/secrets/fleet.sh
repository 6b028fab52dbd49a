# Starts the server n1, and plays the story $1 in the current directory. $E is the binary.
# A machine is a directory. Its service `app` installs app/ into MACHINE/app, and its check prints those files.
set -eEu
HERE=$(dirname "$0") W=$PWD
trap 'echo "failed in ${BASH_SOURCE[*]}, line $LINENO ${BASH_LINENO[*]}: $BASH_COMMAND"; tail -n 12 "$W"/said "$W"/*/log' ERR
ip link set lo up
declare -A PIDS
FIRST=https://127.0.0.1:2001

# Becomes a program of a machine.
become() {
  mkdir -p "$W/$1"/{etc,run}
  exec env -i PATH="$PATH" HOME="$W/$1" ECCLUSTER_CONFIG="$W/$1/etc" ECCLUSTER_RUN="$W/$1/run" \
    ECCLUSTER_PANIC_LOG="${ECCLUSTER_PANIC_LOG:-}" "$E" "${@:2}"
}
on() { (become "$@"); }
start() { become "$@" >>"$W/$1/log" 2>&1 & PIDS[$1]=$!; }
stop() { kill "${PIDS[$1]}"; wait "${PIDS[$1]}" || true; }
eccfg() { "$E" eccfg "$@"; }
with_token() { env -u ECCFG_USERNAME -u ECCFG_PASSWORD ECCFG_TOKEN="$1" "$E" eccfg "${@:2}"; }
eventually() { local end=$((SECONDS + 120)); until "$@"; do [ $SECONDS -lt $end ]; sleep 0.2; done; }
# The output of a command has this pattern. All outputs are kept for `nowhere`.
prints() { STATUS=0; "${@:2}" >"$W/said" 2>&1 || STATUS=$?; cat "$W/said" >>"$W/outputs"; grep -q -- "$1" "$W/said"; }
says() { prints "$@" && [ $STATUS = 0 ]; }
refuses() { prints "$@" && [ $STATUS != 0 ]; }
has() { [ "$(cat "$1" 2>&1)" = "$2" ]; }
put() { printf '%s\n' "$2" >"$W/text"; eccfg put "$W/text" "$1" "${@:3}"; }
store() { echo "$2" | eccfg secret set "$1" "${@:3}"; }
version() { eccfg secret list | awk -v name="$1" '$1 == name { print $3 }'; }
revision() { eccfg log --limit 1 --json | grep -m 1 -o '"revision": *[0-9]*' | tr -dc 0-9; }
# No file has this text, apart from those whose paths match a pattern.
nowhere() { ! grep -rlaF -D skip -- "$1" "$W" | grep -Ev "${2:-^$}" >"$W/said"; }

serve() { start "$1" ecconfigd run --data "$W/$1/data"; eventually curl -sfo /dev/null --cacert "$ECCFG_CA" "https://127.0.0.1:200${1#n}/readyz"; }
enroll() { on "$1" eccfg node enroll --replace --node "$1" --server "${VIA:-$FIRST}" ${MANAGED:-} --token "$(eccfg node token "${@:2}")"; }
run_agent() { start "$1" eccfg agent --data "$W/$1/agent" --wc "$W/$1/etc/conf"; }
is_healthy() { says "^$1 .*agent healthy" eccfg node list; }
configure() {
    cat >"$1/etc/agent.toml" <<END
[[service]]
name = "app"
runs_commands = false
install = [{ from = "app", to = "$W/$1/app"${2:-} }]
check = ["sh", "-c", "cat $W/$1/app/*; cut -c 3-14 $W/$1/app/*; ! grep -rq broken $W/$1/app"]
reload = ["true"]
END
}
node() { enroll "$@"; configure "$1"; run_agent "$1"; eventually is_healthy "$1"; }
# What the agent of NODE would ask for: NAME VERSION [SERVICE [SERVER]]. LOGIN replaces its certificate.
fetch() {
    local identity=$W/$1/etc/identity
    curl -s --cacert "$ECCFG_CA" ${LOGIN:---cert $identity/cert.pem --key $identity/key.pem} "${5:-$FIRST}/api/v1/nodes/$1/secret" \
        --json "{\"name\": \"$2\", \"version\": \"$3\", \"service\": \"${4:-app}\", \"from\": \"app\"}"
}
join_group() {
    put global/cluster.toml "$(curl -s --cacert "$ECCFG_CA" -u "$ADMIN" $FIRST/api/v1/repos/global/files/cluster.toml | sed "/^\[node.$1\]/a groups = [\"$2\"]")"
}
# Runs `eccfg adopt` on a node, for its service `app`.
adopt() { ECCLUSTER_CONFIG=$W/$1/etc ECCLUSTER_RUN=$W/$1/run eccfg adopt app "${@:2}" --wc "$W/$1/etc/conf"; }
back_up() { eccfg backup --recipient "$(eccfg backup --new-key backup.key | grep -o 'age1[0-9a-z]*')" backup.age; }
restore() {
    stop n1
    rm -r n1/data
    on n1 ecconfigd restore backup.age --key backup.key --data "$W/n1/data" --node n1 --listen 127.0.0.1:2001
    serve n1
}

on n1 ecconfigd init --data "$W/n1/data" --node n1 --listen 127.0.0.1:2001
export ECCFG_WAIT=no ECCFG_SERVER=$FIRST ECCFG_CA=$W/n1/data/ca.pem ECCFG_USERNAME=admin ECCFG_PASSWORD=$(cat n1/data/admin-password)
export ECCLUSTER_RUN=$W/run
ADMIN=admin:$ECCFG_PASSWORD
serve n1
put default/app/plain plain
. "$HERE/$1.sh"
echo "the story has ended"
