addresses_do_not_depend_on_the_calendar() {
  first_server
  nodes a1 a2
  members a1 a2
  start duravip a1 a2
  served

  # The members see each other's renewed keys without a new connection.
  local key
  key=$(public_key a1)
  clock +61d desk n1 a1 a2
  stop agent a1 a2
  start agent a1 a2
  eventually "[ \$(public_key a1) != $key ] && grep \$(public_key a1) a2/duravip/keys && grep \$(public_key a2) a1/duravip/keys"

  # A power cut with dead batteries, while the server stays off.
  power_off n1 a1 a2
  clock -3650d a1
  clock +400d a2
  start duravip a1 a2
  served
}

daemons_refuse_a_removed_node() {
  first_server
  nodes a1 a2
  put default/cidr.toml '[series.hits]'
  follow a1
  start cidr a1
  ask() {
    on a2 curl -fsS --cacert "$D/desk/ca.pem" --cert "$D/a2/etc/identity/cert.pem" --key "$D/a2/etc/identity/key.pem" \
      "https://$(address a1):9000/series"
  }
  eventually ask
  eccfg node remove a2
  eventually 'fails ask | has revoked'
  # Also after a restart without servers.
  power_off n1 a1
  start cidr a1
  eventually 'fails ask | has revoked'
}

new_ca_keeps_secrets_and_ends_credentials() {
  first_server
  nodes a1
  secret_service a1
  local token history
  token=$(eccfg -q token create job --role admin)
  history=$(eccfg log --repo default)
  back_up stolen.age
  power_off n1 a1
  cp desk/ca.pem desk/old.pem

  restore_with_new_ca stolen.age
  fails cmp desk/ca.pem desk/old.pem
  [ "$(eccfg log --repo default)" = "$history" ]
  fails on desk curl -fsS --cacert "$D/desk/ca.pem" -H "Authorization: Bearer $token" "$(url n1)/api/v1/whoami" | has 401
  fails on a1 curl -fsS --cacert "$D/desk/ca.pem" --cert "$D/a1/etc/identity/cert.pem" \
    --key "$D/a1/etc/identity/key.pem" "$(url n1)/api/v1/whoami" | has 'unknown ca'
  fails eccfg doctor | has node-cut-off
  start agent a1
  eventually "grep 'node enroll --replace' a1/agent.log"
  enroll a1
  fetches_secret a1
  eccfg audit list | has 'with a new CA'

  echo damaged > n1/server/ca-key.pem
  eventually 'fails eccfg doctor | has ca-key-damaged'
}

# The other voters cannot store the key of the new CA before the server that has made it dies.
rotation_survives_the_loss_of_its_first_key() {
  first_server
  machines n2 n3
  join n2
  join n3
  eventually 'test -e n2/server/ca-key.pem -a -e n3/server/ca-key.pem'
  mkdir {n2,n3}/server/ca-next-key.pem
  on desk curl -fsS --cacert "$D/desk/ca.pem" -u "admin:$(cat desk/password)" -X POST "$(url n1)/api/v1/ca/rotation"
  eventually '[ $(grep -c BEGIN n1/etc/identity/ca.pem) = 2 ]'
  power_off n1
  rmdir {n2,n3}/server/ca-next-key.pem

  SERVERS=$(url n2),$(url n3)
  eventually "fails eccfg cluster rotate-ca | has 'still lack it: n1'"
  grep 'continues with another one' n[23]/server.log
  start server n1
  eventually "eccfg cluster rotate-ca | has 'All nodes have it'"
  cp n2/server/ca.pem desk/ca.pem
  eccfg cluster rotate-ca --finish
  eventually 'cmp n1/server/ca-key.pem n2/server/ca-key.pem && ! test -e n1/server/ca-next-key.pem'
  SERVERS=$(url n1) follow
}

# Commits until desk/enough exists. desk/failures has the output of those that fail.
commit_throughout() {
  local number=0
  until [ -e desk/enough ]; do
    echo $((++number)) > desk/count
    eccfg put "$D/desk/count" default/count -m Count > desk/said 2>&1 || cat desk/said >> desk/failures
    sleep 0.2
  done
}

# A line that this machine reads reaches the manager a1.
logs_arrive() {
  local line=$RANDOM$RANDOM
  echo "$line" >> app.txt
  eventually "grep $line a1/archive/app/$1"
}

leader() { eccfg node list | awk '$NF == "leads" { print $1 }'; }

cluster_lives_through_its_years() {
  first_server
  machines n2 n3 n4
  join n2
  join n3
  join n4 --learner
  SERVERS=$(url n1),$(url n2),$(url n3)
  nodes a1 a2 a3 a4
  secret_service a1 a4
  members a1 a2 a3
  put default/logd.toml "[log.app]\ninput = 'file:$D/app.txt'\nsubscribers = ['a1']\n[managers.a1]\nlogfile = '$D/a1/archive/%{l}/%{n}'"
  touch app.txt
  follow a1 a2
  local servers='n1 n2 n3 n4' clients='a1 a2 a3 a4'
  boot() { start server $servers; start agent $clients; start duravip a1 a2 a3; start logd a1 a2; }
  works() { follow "$@"; served; logs_arrive a2; }
  start duravip a1 a2 a3
  start logd a1 a2
  works $clients
  back_up old.age

  echo '== A shutdown of five weeks, from day 58 to day 93 of the certificates'
  power_off $servers $clients
  clock +93d desk $servers $clients
  boot
  works $clients
  ready n4
  eccfg audit list | grep node.renew-expired | has n4

  echo '== The clock of the leader jumps five years ahead, and returns'
  local leader
  leader=$(leader)
  clock +1918d "$leader"
  eventually '{ eccfg doctor || :; } | has clock-wrong'
  served
  clock +93d "$leader"
  eventually "! { eccfg doctor 2>&1 || :; } | grep 'clock-wrong\|server-down\|node-silent\|certificate-'"
  works $clients

  echo '== A rotation, with a4 off and the leader killed'
  power_off a4
  for name in a1 a2 a3; do ip -n $name -4 monitor address >> desk/moves & done
  commit_throughout &
  local committing=$!
  eccfg cluster rotate-ca > desk/rotation 2>&1 &
  local rotating=$!
  eventually '[ $(grep -c BEGIN n2/server/ca.pem) = 2 ]'
  leader=$(leader)
  stop server "$leader"
  fails wait $rotating
  has 'stopped waiting' < desk/rotation
  fails grep ^Next desk/rotation
  start server "$leader"
  eventually "fails eccfg cluster rotate-ca | grep 'still lack it: a4$'"
  on desk curl -fsS --cacert "$D/desk/ca.pem" "$(url n2)/api/v1/ca" > desk/both.pem
  mv desk/both.pem desk/ca.pem
  fails eccfg cluster rotate-ca --finish < /dev/null | has 'would cut off a4'
  start agent a4
  eventually "eccfg cluster rotate-ca | has 'All nodes have it'"
  back_up middle.age
  eccfg token create job --role admin
  eccfg cluster rotate-ca --finish > desk/finished
  has 'default:password' < desk/finished
  has ' of admin' < desk/finished
  for name in $servers $clients; do eventually "[ \$(grep -c BEGIN $name/etc/identity/ca.pem) = 1 ]"; done
  eventually "cmp n1/server/ca.pem a1/etc/.conf.eccfg/ca.pem"
  fetches_secret a4
  eventually '{ eccfg doctor || :; } | has backup-has-old-ca'
  touch desk/enough
  wait $committing
  fails cat desk/failures
  works $clients
  fails grep ^Deleted desk/moves

  echo '== A backup from the middle of the rotation'
  power_off $servers
  restore middle.age 2> desk/restored
  has 'the backup is from a rotation' < desk/restored
  SERVERS=$(url n1)
  follow $clients
  fetches_secret a1

  echo '== The old backup, which has the old CA'
  power_off $servers $clients
  restore old.age
  SERVERS=$(url n1)
  enroll $clients
  start agent $clients
  start duravip a1 a2 a3
  start logd a1 a2
  works $clients
  fetches_secret a1
}

learner_names_its_wrong_clock() {
  first_server
  machines n2
  join n2 --learner

  # Each new certificate seems due.
  clock +70d n2
  eventually "grep 'already due: the clock of this server' n2/server.log"
  # The voter's certificate seems expired, too.
  clock +1826d n2
  eventually "grep 'not valid by its clock.*clock of this machine or of the server is probably wrong' n2/server.log"
  fails grep 'node replace\|enrol' n2/server.log

  clock +0 n2
  SERVERS=$(url n2) follow
}
