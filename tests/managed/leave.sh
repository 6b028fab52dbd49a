# `eccluster leave` without units. tests/first_steps/leaving.rs has booted machines.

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
}
