# The stories of mod.rs in which members come and go during a rollout. stories.sh has the commands.

# held_canary: the member x has a change of its service, and its ring holds.
held_canary() {
  balancer
  pool
  arrive x
  backends x
  put .rollout.toml "[[ring]]\nnodes = ['$(name x)']\nhold = '1h'" --wait
  put web/app/conf two --wait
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

ring_borrows_a_member_that_has_arrived() {
  held_canary
  on x leave
  arrive y
  eventually "eccfg rollout | has 'so $(name y) joins it'"
  eventually 'has two < y/conf/web/app/conf'
  has one < lb/conf/web/app/conf
}

service_that_stays_gets_entries() {
  balancer
  put lb/other/conf one
  put lb/services.toml "[service.backends]\n$(keys backends lb backends)
    verify = ['sh', '-c', '! grep -Ff $D/unwanted $D/lb/backends/list']
    [service.other]\n$(keys other lb other)"
  touch unwanted
  pool
  arrive x
  backends x
  put .rollout.toml "[[ring]]\nnodes = ['lb']\nhold = '1h'" --wait
  put lb/other/conf two --wait
  # These two wait, and form the next rollout.
  put lb/backends/limit good
  good=$(revision)
  put lb/other/more three
  aborted=$(revision)
  eccfg rollout promote
  eccfg wait "$aborted"
  eccfg rollout pause
  eccfg rollout abort "$aborted"
  eventually 'test ! -e lb/other/more'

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

  eccfg rollout abort "$good"
  eventually 'test ! -e lb/backends/limit'
  backends x
}

outage_of_a_proxy_decides_no_rollout() {
  ip link set lo up
  mkdir proxy
  start_proxy
  balancer
  pool
  for machine in x y; do arrive $machine --proxy "$DAEMON"; done
  backends x y
  put .rollout.toml "[[ring]]\nnodes = ['$(name x)']\nhold = '20s'" --wait

  # The canary has a good change, and the other member falls silent without it.
  put web/app/conf two --wait
  good=$(revision)
  stop proxy
  eventually "eccfg rollout | has 'the silence of web-'"
  start_proxy
  for machine in x y; do eventually "eccfg node list --pool web | grep '^$(name $machine) ' | has 'agent healthy'"; done
  eccfg rollout resume
  eccfg wait "$good" --all-rings
  has two < y/conf/web/app/conf

  # A bad change waits for a member, also if the ring has another node that answers.
  put .rollout.toml "[[ring]]\nnodes = ['lb']"
  eccfg wait --all-rings
  stop proxy
  is_silent x
  is_silent y
  fails put web/app/conf BAD --wait | has silent
  eventually "eccfg rollout | has 'the silence of web-'"
  start_proxy
  eventually "eccfg rollout | has 'was stopped and reverted'"
  grep -l 'verify of app failed' x/log y/log | wc -l | has 1
}

new_member_stands_in_for_those_cut_off() {
  ip link set lo up
  mkdir proxy
  start_proxy
  balancer
  pool
  for machine in x y; do arrive $machine --proxy "$DAEMON"; done
  backends x y
  put .rollout.toml "[[ring]]\nnodes = ['lb']"
  eccfg wait --all-rings
  stop proxy
  is_silent x
  is_silent y
  put web/app/conf two
  eventually "eccfg rollout | has 'the silence of web-'"

  arrive z
  backends x y z
  eccfg rollout resume
  eventually "has two < z/conf/web/app/conf"
}
