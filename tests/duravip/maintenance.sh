# The tests of maintenance.rs. ../managed/site.sh has the commands.
export no_proxy='*'

# become NODE COMMAND…: replaces the shell with a command on that node, which does not see the systemd of this machine.
become() {
  local namespace=NAMESPACE_$1
  export ECCLUSTER_CONFIG=$D/$1/etc ECCLUSTER_RUN=$D/$1/run
  exec ip netns exec "${!namespace}" sh -ec 'mount -t tmpfs run /run; exec "$@"' - "${@:2}"
}
on() (become "$@")
is_safe_on() { on "$1" "$E" duravip show | grep 10.77.1.1 | grep -w safe | grep -w "$1"; }
findings() { eccfg doctor || :; }

# The nodes a, b and c, whose maintenance runs their file `patch`.
three_nodes() {
  server
  local name number=10 entries='[node.n1]\nduravip = false\n'
  for name in a b c; do
    enroll $name --managed
    entries+="[node.$name]\naddress = '10.77.0.$((++number))'\n"
    echo "touch $D/$name/patched" > $name/patch
    put $name/services.toml "[maintenance]\nrun = ['sh', '$D/$name/patch']"
  done
  put global/cluster.toml "$entries"
  for name in a b c; do
    become $name "$E" eccfg agent --wc "$D/$name/conf" --data "$D/$name/data" >> $name/log 2>&1 &
    duravip_when_configured $name >> $name/log 2>&1 &
  done
  for name in a b c; do is $name healthy; done
}

# Stands in for the unit that the agent would start.
duravip_when_configured() {
  eventually "test -e $1/conf/default/duravip.toml"
  become "$1" "$E" duravip run --conf "$D/$1/conf" --data "$D/$1/duravip"
}

# add_address INTERFACE: it prefers a.
add_address() {
  put default/duravip.toml "dead_after = '3s'\nmature = '500ms'\n[topology.'10.77.0.0/16']\ninterface = '$1'
    [vip.'10.77.1.1']\npreference = 'a'\nports = [80]" --wait
}

three_members() {
  three_nodes
  add_address eth0
  eventually 'is_safe_on a'
  eventually "test \$(on a '$E' duravip explain 10.77.1.1 | grep -c ': candidate$') = 3"
}

blocked_port_stops_the_maintenance() {
  three_members
  echo "$FIREWALL" > a/patch
  fails eccfg node maintain a b | has 'a has stopped at the step recovering: no other member got through'
  test ! -e b/patched
  eventually 'is_safe_on b || is_safe_on c'
  eventually 'findings | has address-blocked'

  on a nft delete table inet wall
  fails eccfg node maintain --resume | has 'duravip rebalance'
  on b "$E" duravip rebalance
  eventually 'is_safe_on a'
  eccfg node maintain --resume
  test -e b/patched
}

only_an_aborted_drain_is_a_finding() {
  three_members
  on c "$E" duravip drain c
  echo false > a/patch
  fails eccfg node maintain a | has 'and stays drained'
  eccfg node maintain --abort 2>&1 | has 'a stays drained'
  eventually 'findings | has node-drained'
  findings > found
  has 'duravip undrain a' < found
  fails grep 'duravip undrain c' found

  on b "$E" duravip undrain a
  eventually '! findings | grep node-drained'
  test ! -e a/duravip/maintenance
}

first_commit_waits_for_its_members() {
  three_nodes
  add_address eht0 2>&1 | has 'duravip: the virtual address 10.77.1.1 is not served now'
}
