# The tests of mod.rs in which nodes reach other servers, or another subcluster. site.sh has the commands.

three_servers() {
  first_server
  machines n2 n3
  join n2
  join n3
  eventually "[ \$(eccfg node list | grep -c voter) = 3 ]"
  SERVERS=$(url n1),$(url n2),$(url n3)
}

# logd_without_agent MACHINE SERVER…
logd_without_agent() {
  local server options=()
  for server in "${@:2}"; do options+=(--server "$(url "$server")"); done
  become "$1" "$E" logd run "${options[@]}" --data "$D/$1/logd" >> "$1/logd.log" 2>&1 &
}

# has_log MACHINE LOG: its logd has a configuration with this log.
has_log() { on "$1" "$E" logd logs | has "$2"; }

# Runs HAProxy on the machine a9, with the configuration of the manual.
start_balancer() {
  local name
  machines a9
  for name in n1 n2 n3; do echo "$(address $name) $name.example"; done > hosts
  printf '%s\n' "$(address a9) config.example" '127.0.0.1 localhost' >> hosts
  mount --bind hosts /etc/hosts
  sed -n "/^    listen eccluster/,/^$/ { s|/etc/haproxy/eccluster-ca.pem|$D/desk/ca.pem|; p }" \
    "$0/../docs/run/machines.md" > a9/haproxy.cfg
  PATH=$PATH:/usr/sbin nsenter --net=/run/netns/a9 haproxy -f a9/haproxy.cfg >> a9/haproxy.log 2>&1 &
}

servers_work_behind_haproxy() {
  local name balancer=https://config.example:2027
  three_servers
  for name in n1 n2 n3; do
    stop server $name
    sed -i '1i certificate_names = ["config.example"]' $name/server/ecconfigd.toml
    start server $name
    eventually "certificate $name -ext subjectAltName | has config.example"
  done
  start_balancer
  # The balancer takes the servers in turn.
  all_answer() {
    for _ in 1 2 3; do on desk curl -fsS -m 5 --cacert "$D/desk/ca.pem" $balancer/readyz || return; done
  }
  enroll_through_balancer() {
    machines "$1"
    on "$1" "$E" eccfg node enroll --node "$1" --server $balancer --token "$(eccfg node token --client)"
    start agent "$1"
    eventually "grep -Fw $(address "$1") $1/etc/conf/global/cluster.toml"
  }
  eventually all_answer
  SERVERS=$balancer
  enroll_through_balancer a1

  name=$(leader)
  stop server "$name"
  eventually "grep 'eccluster/$name is DOWN' a9/haproxy.log"
  eventually all_answer
  follow a1
  enroll_through_balancer a2
  fails grep -F "$(address a9)" a2/etc/conf/global/cluster.toml
}

daemon_and_watch_leave_a_frozen_server() {
  local name newest frozen_at
  three_servers
  machines a1
  enroll a1
  logd_without_agent a1 n1 n2 n3
  ECCFG_SERVER=$SERVERS ECCFG_CA=$D/desk/ca.pem ECCFG_USERNAME=admin ECCFG_PASSWORD_FILE=$D/desk/password \
    become desk "$E" eccfg watch --repo default --after 1 --exec 'echo "r$EC_REVISION" >> desk/seen' >> desk/watch.log 2>&1 &
  put default/logd.toml '[log.before]'
  eventually "has_log a1 before && grep -x $(revision) desk/seen"
  for name in a1 desk; do on $name ss -Htn state established | has "$(address n1):2027"; done

  kill -STOP "$(cat n1/server.pid)"
  frozen_at=$SECONDS
  SERVERS=$(url n2),$(url n3)
  eventually "put default/logd.toml '[log.later]'"
  newest=$(revision)
  eventually "has_log a1 later && grep -x $newest desk/seen"
  # They take 15 seconds. Without heartbeats it was a minute.
  [ $((SECONDS - frozen_at)) -lt 45 ]
}

# The daemon of a1 follows a working copy, and that of a2 the servers.
daemons_follow_their_node_to_another_subcluster() {
  local name
  first_server
  nodes a1
  machines a2
  enroll a2
  put default/logd.toml '[log.western]'
  start logd a1
  logd_without_agent a2 n1
  eventually 'has_log a1 western && has_log a2 western'

  eccfg subcluster create east
  eccfg bootstrap --clustername east --wc "$D/desk/east"
  mkdir -p desk/east/default
  echo '[log.eastern]' > desk/east/default/logd.toml
  eccfg commit --wc "$D/desk/east" --add-all -m Eastern
  for name in a1 a2; do
    echo kept | on $name "$E" logd send western
    eccfg node move $name east
  done
  for name in a1 a2; do
    eventually "has_log $name eastern"
    grep 'starting anew' $name/logd.log
    grep -r kept $name/logd/journal/western
  done

  echo '[log.later]' >> desk/east/default/logd.toml
  eccfg commit --wc "$D/desk/east" -m Later
  eventually 'has_log a1 later && has_log a2 later'
}
