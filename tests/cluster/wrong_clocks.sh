# Plays the story $1 in the current directory. $E is the binary, and $LIBRARY is libfaketime.
# A machine is a directory with a clock of its own. The operator's clock is right.
set -eEu
W=$PWD
trap 'echo "failed in line $LINENO ${BASH_LINENO[*]}: $BASH_COMMAND"; tail -n 12 "$W"/said "$W"/*/log' ERR
ip link set lo up
declare -A PIDS

# clock MACHINE OFFSET: also for programs that run.
clock() { mkdir -p "$W/$1"/{etc,run}; echo "$2" >"$W/$1/next"; mv "$W/$1/next" "$W/$1/clock"; }
become() {
  exec env -i PATH="$PATH" HOME="$W/$1" ECCLUSTER_CONFIG="$W/$1/etc" ECCLUSTER_RUN="$W/$1/run" \
    ECCLUSTER_PANIC_LOG="${ECCLUSTER_PANIC_LOG:-}" LD_PRELOAD="$LIBRARY" FAKETIME_TIMESTAMP_FILE="$W/$1/clock" \
    FAKETIME_NO_CACHE=1 FAKETIME_DONT_FAKE_MONOTONIC=1 NO_FAKE_STAT=1 FAKETIME_DISABLE_SHM=1 "$E" "${@:2}"
}
on() { (become "$@"); }
start() { become "$@" >>"$W/$1/log" 2>&1 & PIDS[$1]=$!; }
stop() { kill "${PIDS[$1]}"; wait "${PIDS[$1]}" || true; }
eccfg() { "$E" eccfg "$@"; }
eventually() { local end=$((SECONDS + 90)); until "$@"; do [ $SECONDS -lt $end ]; sleep 0.2; done; }
prints() { "${@:2}" >"$W/said" 2>&1 || true; grep -q -- "$1" "$W/said"; }
lacks() { ! prints "$@"; }
url() { echo "https://127.0.0.1:200${1#n}"; }
# The certificate of a server with a wrong clock may not be valid for the operator.
ask() { curl -sk "$(url "$1")$2" "${@:3}"; }
serve() { start "$1" ecconfigd run --data "$W/$1/data"; eventually ask "$1" /readyz -fo /dev/null; }
enroll() { clock "$1" +0; on "$1" eccfg node enroll --node "$1" --server "$(url n1)" --token "$2"; }
agent() { start "$1" eccfg agent --data "$W/$1/agent" --wc "$W/$1/etc/conf"; }
# gets STATUS PATH OPTION…
gets() { prints "^$1\$" ask n1 "${@:2}" -o /dev/null -w '%{http_code}'; }
token_gets() { gets "$1" /api/v1/whoami -H "Authorization: Bearer $2"; }
backup() { eccfg backup --recipient "$(eccfg backup --new-key key | grep -o 'age1[0-9a-z]*')" backup.age; }
id_of() { cut -d _ -f 2 <<<"$1"; }
findings() { ask "$1" '/api/v1/findings?fresh=true' -u "admin:$ECCFG_PASSWORD" | sed 's/{"code"/\n&/g'; }
# blames SERVER NODES: it finds a wrong clock on exactly these.
blames() {
  findings "$1" >"$W/said"
  grep -q '^\[' "$W/said" && [ "$(grep '^{"code":"clock-wrong"' "$W/said" | grep -o '"node":"[^"]*' | cut -c 9- | xargs)" = "$2" ]
}

tokens_story() {
  local week spare month child join leaked
  week=$(eccfg token create week --role admin --ttl 7d)
  spare=$(eccfg token create spare --role admin --ttl 7d)
  month=$(eccfg token create month --role admin --ttl 45d)
  join=$(eccfg node token)
  leaked=$(eccfg node token)
  ask n1 /login -c cookies -H "Origin: $(url n1)" -d username=admin --data-urlencode "password=$ECCFG_PASSWORD" -o /dev/null
  gets 200 /nodes -b cookies

  stop n1
  clock n1 +40d
  serve n1
  token_gets 401 "$week"
  token_gets 200 "$month"
  lacks '^200$' ask n1 /nodes -b cookies -o /dev/null -w '%{http_code}'
  prints 'has expired' enroll web "$join"
  lacks week eccfg token list
  prints 'no unused' eccfg node token list

  # By the cluster clock, the parent has 45 days left. By its date it has five.
  child=$(env -u ECCFG_USERNAME -u ECCFG_PASSWORD ECCFG_TOKEN="$month" "$E" eccfg token create child --role admin --ttl 10d)
  clock n1 +46d
  token_gets 401 "$child"

  # What is revoked meanwhile does not return with the clock.
  eccfg token revoke "$(id_of "$spare")"
  eccfg node token revoke "$leaked"
  clock n1 +0
  token_gets 200 "$week"
  token_gets 401 "$spare"
  gets 200 /nodes -b cookies
  prints 'has expired' enroll web "$leaked"
  enroll web "$join"

  # A restore on a machine whose clock is ahead.
  backup
  stop n1
  rm -r n1/data
  clock n1 +40d
  on n1 ecconfigd restore backup.age --key key --data "$W/n1/data" --node n1 --listen 127.0.0.1:2001
  serve n1
  token_gets 401 "$week"
  clock n1 +0
  token_gets 200 "$week"
}

future_story() {
  clock n1 +40d
  backup
  eventually lacks no-backup findings n1
  eccfg silence no-backup --for 2h --reason trial
  eccfg token create day --role admin --ttl 1d >/dev/null

  clock n1 +0
  prints '"no-backup".*a wrong clock has dated it' findings n1
  lacks silenced findings n1
  prints "$(date -u -d '+1 day' +%Y-%m-%d)\|$(date -u -d '+1 day -1 minute' +%Y-%m-%d)" eccfg token list
}

findings_story() {
  local node
  enroll web "$(eccfg node token --client)"
  agent web
  eventually prints '^web .*agent healthy' eccfg node list

  # The client of a single server is its only witness.
  stop n1
  clock n1 +1826d
  serve n1
  eventually blames n1 'n1 web'
  prints 'clock of this machine or of the server' eccfg doctor
  stop n1
  clock n1 +0
  serve n1
  eventually blames n1 ''

  for node in n2 n3; do
    clock $node +0
    on $node ecconfigd join --data "$W/$node/data" --node $node --listen "127.0.0.1:200${node#n}" \
      --server "$(url n1)" --token "$(eccfg node token --as-server)"
    serve $node
  done

  # A client that can connect, and one that cannot.
  clock web -2h
  eventually blames n2 web
  prints 'behind that of n' findings n2
  prints 'has a wrong clock' cat web/log
  stop web
  clock web +1826d
  agent web
  eventually prints '"clock-wrong".*"node":"web".*refused for their dates' findings n2
  lacks 'enrol' cat web/log
  clock web +0
  eventually blames n2 ''

  # A follower, and the leader. Their connections stay open.
  stop web
  eccfg node remove web --yes
  eccfg subcluster override default n1
  for node in n3 n1; do
    clock $node +1826d
    eventually blames n2 $node
    eventually blames $node $node
    clock $node +0
    eventually blames n2 ''
  done
}

clock n1 +0
on n1 ecconfigd init --data "$W/n1/data" --node n1 --listen 127.0.0.1:2001
ECCFG_PASSWORD=$(cat n1/data/admin-password)
export ECCFG_SERVER=https://127.0.0.1:2001 ECCFG_CA=$W/n1/data/ca.pem ECCFG_USERNAME=admin ECCFG_PASSWORD
export ECCLUSTER_CONFIG=$W/etc ECCLUSTER_RUN=$W/run
serve n1
"${1}_story"
echo "the story has ended"
