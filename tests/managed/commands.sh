# The tests of mod.rs about the node's side of `eccfg run`. site.sh and alone.sh have the commands.

# declare_commands TABLES [OPTION…]: commits the service web of the node a with these commands.
declare_commands() { put a/services.toml "$(service mail a)\n$(service web a)\n[service.web.commands]\n$1" --wait "${@:2}"; }

# order SERVICE COMMAND VALUES [CALLER]: gives the agent of a an order that no server has checked. Both are JSON members.
order() {
  local caller=${4:-'"groups":[],"controls_all":true,"controls":{}'}
  ORDER="{\"service\":\"$1\",\"command\":\"$2\",\"values\":{$3},\"force\":false,\"hold\":false,\"caller\":{\"name\":\"olga\",$caller}}" \
    perl -MIO::Socket::UNIX -e '
      $socket = IO::Socket::UNIX->new("a/run/agent.sock") or die $!;
      print $socket q({"command":"run","args":{"order":"), $ENV{ORDER} =~ s/["\\]/\\$&/gr, qq("}}\n);
      while (<$socket>) { print; last unless /^."part"/ }'
}

node_checks_each_order_itself() {
  web_and_mail
  declare_commands "note = { run = ['sh', '-c', 'echo \"\$# \$1\" >> $D/noted', 'sh', '{word}'], arguments = { word = '[^X]+' }, allow = ['oncall'] }"
  reloaded a
  order web note '"word":"aXb"' | has 'must match [^X]+'
  order web note '"word":"-rf"' | has 'must not begin with -'
  order web note '' | has 'needs word=VALUE'
  order web note '"word":"a","run":"id"' | has 'has no argument'
  order web id '' | has 'has no command id'
  order web restart '' | has 'has no command restart'
  order shop note '"word":"a"' | has no-service
  order web note '"word":"a"' '"groups":["dev"],"controls_all":false,"controls":{}' | has forbidden
  order web note '"word":"a"' '"groups":[],"controls_all":false,"controls":{"default":["b/services.toml"]}' | has forbidden
  test ! -e noted

  order web note '"word":"allowed"' '"groups":["oncall"],"controls_all":false,"controls":{}'
  order web note '"word":"owner"' '"groups":[],"controls_all":false,"controls":{"default":["a/services.toml"]}'
  eccfg run web note 'word=a b; $(id) *' --node a
  echo "<$(cat noted)>" | has $'<1 allowed\n1 owner\n1 a b; $(id) *>'
}

node_runs_only_accepted_commands() {
  web_and_mail
  declare_commands "say.run = ['echo', 'accepted']"
  sed -i s/accepted/edited/ a/conf/a/services.toml
  eccfg run web say --node a | has accepted
  eccfg node discard a

  fails put default/web/conf BAD --wait | has 'verify of web failed'
  fails declare_commands "say.run = ['echo', 'refused']" | has 'verify of web failed'
  order web say '' | has '"accepted\n"'

  # A preview shows the declaration.
  eccfg bootstrap --clustername default --wc me
  sed -i s/refused/previewed/ me/a/services.toml
  eccfg diff --rendered --wc me | grep '^+commands.say' | has previewed
}

command_outlives_its_caller_and_delays_its_update() {
  web_and_mail
  declare_commands "slow = { run = ['sh', '-c', 'echo begun; until test -e $D/go; do sleep 0.05; done; cat $D/a/web/conf >> $D/seen'], timeout = '10m' }
quick.run = ['echo', 'meanwhile']"
  "$E" eccfg run web slow --node a > said &
  local caller=$!
  eventually 'has begun < said'
  kill $caller
  wait $caller || :

  # Neither other commands nor other services wait for it.
  eccfg run web quick --node a | has meanwhile
  put default/mail/conf two --wait
  put default/web/conf two
  eventually "has 'waiting for a command of the service' < a/log"
  has one < a/web/conf
  touch go
  eccfg wait
  has two < a/web/conf
  echo "<$(cat seen)>" | has '<one>'
}

update_ends_a_command_that_takes_too_long() {
  web_and_mail
  declare_commands "slow = { run = ['sh', '-c', 'echo begun; sleep 3600'], timeout = '1h' }\nlate.run = ['touch', '$D/ran']"
  eccfg run web slow --node a > ended 2>&1 &
  local caller=$!
  eventually 'has begun < ended'
  put default/web/conf two
  eventually "has 'waiting for a command of the service' < a/log"
  fails eccfg run web late --node a | has 'the node is busy'
  eccfg wait
  if wait $caller; then false; fi
  has 'an update of the service had waited for 30s' < ended
  has two < a/web/conf
  test ! -e ran
  eccfg run web late --node a
  test -e ran
}

service_of_agent_toml_has_no_commands() {
  server
  put default/app/conf one
  enroll a
  printf '[[service]]\nname = "app"\nunits = ["app"]\n%s\n' "$(keys app a app)" > a/etc/agent.toml
  agent a
  eventually 'has one < a/app/conf'
  order app status '' | has no-service
  fails eccfg run app restart --node a | has 'no selected node has the service app'
}

output_of_commands_is_masked_and_bounded() {
  web_and_mail
  printf a-telling-value | eccfg secret set pw --service web --node a
  put default/web/key.j2 'key={{ secret("pw") }}' --wait
  declare_commands "show.run = ['sh', '-c', 'cat $D/a/web/key; printf unended >&2; exit 3']
endless = { run = ['yes', 'a line that never ends'], timeout = '2s' }
long = { run = ['sh', '-c', 'yes a line that repeats | head -c 3000000'], timeout = '5m' }
absent.run = ['no-such-program']"
  fails eccfg run web show --node a > said
  has 'key=[secret]' < said
  has unended < said
  has 'exit status 3' < said
  fails eccfg run web absent --node a | has 'cannot start no-such-program'
  fails eccfg run web endless --node a | tail | has 'timeout of 2s'
  eccfg run web long --node a > said
  tail said | has 'the rest of the output is left out'
  test "$(wc -c < said)" -lt 1500000
}

command_runs_as_its_user() {
  web_and_mail
  declare_commands "who = { run = ['id', '-un'], user = 'nobody' }\nunknown = { run = ['touch', '$D/ran'], user = 'no-such-user' }"
  eccfg run web who --node a | has nobody
  fails eccfg run web unknown --node a | has 'there is no user no-such-user'
  test ! -e ran
}
