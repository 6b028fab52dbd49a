# `eccluster leave` without units, and who can read a working copy. tests/first_steps/ has booted machines.

# leave NODE [OPTION…]
leave() { ECCLUSTER_CONFIG=$D/$1/etc ECCLUSTER_RUN=$D/$1/run "$E" leave "${@:2}"; }

# as_node NODE METHOD PATH: prints the status of a request with that node's certificate.
as_node() {
  curl --silent --output /dev/null --write-out '%{http_code}' --cacert "$ECCFG_CA" \
    --cert "$1/etc/identity/cert.pem" --key "$1/etc/identity/key.pem" --request "$2" "$ECCFG_SERVER/api/v1/nodes/$3"
}

node_removes_itself_and_no_other() {
  server
  node a
  enroll b
  for request in 'DELETE b' 'DELETE n1' 'POST n1/demote' 'POST n1/leave-duravip' 'POST a/promote'; do
    as_node a $request | has 403
  done
  fails leave n1 --force | has 'it is the last voting server'
  leave a --dry-run | has 'a may leave'
  as_node a GET a | has 200

  leave a --json | has '"ending": "removed"'
  wait "$(cat a/pid)"
  eccfg node list | cut -d ' ' -f 1 | xargs | has 'NODE b n1'
  eccfg audit list | grep node.remove | has node:a
  leave a | has 'no node of a cluster'
  enroll a
}

replaced_or_cut_off_machine_leaves_alone() {
  server
  enroll a
  mv a former
  enroll a
  leave former | has 'a has left'
  as_node a GET a | has 200

  stop n1
  fails leave a | has 'nothing was changed'
  test -e a/etc/identity/key.pem
  leave a --force --json | has '"ending": "still-registered"'
  test ! -e a/etc/identity
  test -e a/etc/left-*/identity/key.pem
}

# usual_node NODE: its working copy is where `leave` expects it.
usual_node() {
  enroll "$1"
  ECCLUSTER_CONFIG=$D/$1/etc ECCLUSTER_RUN=$D/$1/run "$E" eccfg agent --data "$D/$1/data" >> "$1/log" 2>&1 &
}

# reads_in_place NODE: declares a service that reads the working copy.
reads_in_place() {
  mkdir -p "$1/etc"
  printf '[[service]]\nname = "app"\npaths = ["default/app/**"]\nreload = ["true"]\nsettle = "0s"\n' >> "$1/etc/agent.toml"
}

leave_keeps_only_files_that_are_needed() {
  server
  put default/app/conf one
  reads_in_place reader
  for node in plain reader edited; do usual_node $node; done
  for node in plain reader edited; do is $node healthy; done
  echo mine > edited/etc/conf/default/app/conf

  leave plain --dry-run | has "deletes this machine's repositories and keys"
  test -e plain/etc/conf/default/app/conf
  leave plain
  test ! -e plain/etc/conf
  leave reader | has 'stay, because a service may read them'
  has one < reader/etc/conf/default/app/conf
  leave edited | has 'stay, because they may have uncommitted edits'
  has mine < edited/etc/conf/default/app/conf
  test -z "$(find {plain,reader,edited}/etc -name '*.pack' -o -name key.pem)"
}

# others_may NODE DIGITS: the permissions of other users on the working copy and on its state.
others_may() { stat -c %a "$1/conf" "$1/.conf.eccfg" | cut -c 3 | xargs | has "$2"; }

# Gives a's working copy the permissions that earlier releases gave it, and restarts the agent.
reopen() { stop a; chmod 755 a/conf a/.conf.eccfg; agent a; }

doctor_says() { eccfg doctor || :; }
is_open_because() { eventually "doctor_says | has 'can read the repository, because $1'"; others_may a '5 5'; }
is_closed() { eventually "others_may a '0 0' && ! doctor_says | grep working-copy-open"; }

working_copy_closes_unless_it_is_needed_open() {
  server
  node a
  others_may a '0 0'
  reopen
  is_closed

  # A service that comes later opens nothing.
  stop a
  reads_in_place a
  agent a
  put default/app/conf one --wait
  others_may a '0 0'

  reopen
  is_open_because 'these services read it in place: app'
  chmod o= a/conf
  kill -HUP "$(cat a/pid)"
  is_closed

  stop a
  rm a/etc/agent.toml
  echo 'umask = "022"' >> a/etc/boot.toml
  chmod 755 a/conf a/.conf.eccfg
  agent a
  is_open_because 'boot.toml sets'
  sed -i /^umask/d a/etc/boot.toml
  is_closed
}

upgraded_agent_closes_its_working_copy() {
  use_previous_release
  server
  node a
  others_may a '5 5'
  stop a
  upgrade_server
  agent a
  is_closed
  put default/app/conf one --wait
  has one < a/conf/default/app/conf
  others_may a '0 0'
}
