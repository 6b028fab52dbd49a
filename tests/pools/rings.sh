# The stories of mod.rs in which members come and go during a rollout. stories.sh has the commands.

# held_canary: the member x has a change of its service, and its ring holds.
held_canary() {
  balancer
  pool
  arrive x
  backends x
  put .rollout.toml "[[ring]]\nnodes = ['$(name x)']\nhold = '1h'" --wait
  put web/app/conf two --first-ring
}

hold_goes_on_watching_after_an_entry() {
  held_canary
  arrive y
  backends x y
  eventually 'cmp {lb,x}/conf/global/cluster.toml'
  touch x/cold
  eventually "eccfg rollout | has 'health of app failed'"
  eventually 'has one < x/conf/web/app/conf'
  has one < y/conf/web/app/conf
}

member_that_arrives_gets_the_last_ring() {
  held_canary
  on x leave
  arrive y
  eventually 'has two < y/conf/web/app/conf'
  backends y
}

pinned_service_gets_entries() {
  balancer
  put lb/services.toml "[service.backends]\n$(keys backends lb backends)
    verify = ['sh', '-c', '! grep -Ff $D/unwanted $D/lb/backends/list']"
  touch unwanted
  pool
  arrive x
  backends x
  put .rollout.toml "[[ring]]\nnodes = ['lb']\nhold = '1h'" --wait
  put lb/backends/limit good --first-ring
  eccfg rollout promote
  eccfg wait --all-rings
  put lb/backends/limit harmful --first-ring
  eccfg rollout abort
  eventually 'has good < lb/backends/limit'

  arrive y
  backends x y
  has good < lb/backends/limit

  # If it fails with an entry, it keeps what it has.
  enrol z
  name z > unwanted
  agent z
  eventually "eccfg node list | has 'verify of backends failed'"
  backends x y
  has good < lb/backends/limit
  on z leave
  on y leave
  backends x
  is lb healthy
  has good < lb/backends/limit
}

outage_of_a_proxy_pins_until_a_retry() {
  ip link set lo up
  mkdir proxy
  start_proxy
  balancer
  pool
  for machine in x y; do arrive $machine --proxy "$DAEMON"; done
  backends x y
  put .rollout.toml "[[ring]]\nnodes = ['$(name x)']\nhold = '20s'" --wait

  # The canary has a good change, and the other member falls silent without it.
  put web/app/conf two --first-ring
  good=$(revision)
  stop proxy
  eventually "eccfg rollout | has 'Pinned in default: app'"
  start_proxy
  for machine in x y; do eventually "eccfg node list --pool web | grep '^$(name $machine) ' | has 'agent healthy'"; done
  eventually 'has one < x/conf/web/app/conf'
  eccfg rollout retry
  eccfg wait "$good" --all-rings
  has two < y/conf/web/app/conf
}
