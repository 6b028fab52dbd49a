# The commands of services. tests/managed/site.sh has the helpers.

# The service mail. Its commands log their runs as steps. `slow` waits for the file `go`, and `restart` fails on a node with
# the file `broken`.
mail_service() {
  cat <<END
[service.mail]
paths = ['*/mail/**']
check = ['sh', '-c', 'test ! -e $D/\$EC_NODE/refuses']
reload = ['true']
settle = '0s'
[service.mail.commands]
flush.run = ['sh', '-c', 'echo flush >> $D/\$EC_NODE/steps; echo 231 mails']
hold = { run = ['sh', '-c', 'echo "\$#:\$1" >> $D/\$EC_NODE/steps', 'hold', '{id}'], arguments = { id = '[-0-9A-F ;]+' } }
slow.run = ['sh', '-c', 'echo begun; until [ -e $D/go ]; do sleep 0.1; done; echo slow >> $D/\$EC_NODE/steps']
restart.run = ['sh', '-c', 'echo restart >> $D/\$EC_NODE/steps; test ! -e $D/\$EC_NODE/broken']
END
}

# relays NODE…: a server, and managed nodes with that service.
relays() {
  server
  local name
  for name in "$@"; do enroll "$name" --managed; agent "$name"; done
  for name in "$@"; do is "$name" healthy; done
  put default/mail/main one
  put default/services.toml "$(mail_service)" --wait
  TOKEN=$(eccfg token create tests --role admin)
}

# account NAME OPTION…: adds it, and stores a token.
account() {
  eccfg user add "$@" --password-stdin <<< 'a long password'
  local role=()
  if [[ $* = *'--role admin'* ]]; then role=(--role admin); fi
  ECCFG_USERNAME=$1 ECCFG_PASSWORD='a long password' eccfg token create tests "${role[@]}" > "$1.token"
}
as() { TOKEN=$(cat "$1.token") ECCFG_TOKEN=$(cat "$1.token") "${@:2}"; }

# api PATH [OPTION…]: prints the response, and then its status.
api() { curl -sS --noproxy '*' --cacert "$ECCFG_CA" -H "Authorization: Bearer $TOKEN" -w '\nstatus %{http_code}\n' "$ECCFG_SERVER/api/v1/$1" "${@:2}"; }
post() { api "$1" -H 'Content-Type: application/json' -d "$2"; }
# ask COMMAND [FIELDS]: asks all nodes for a command of mail, without the command line.
ask() { post runs "{\"service\":\"mail\",\"command\":\"$1\",\"all\":true${2:+,$2}}"; }
lacks() { local all; all=$(cat); [[ $all != *"$1"* ]] || { echo "unexpected '$1' in: $all" >&2; return 1; }; }

command_runs_once_on_selected_nodes() {
  relays a b
  eccfg run mail | has_lines $'flush a, b\nhold id=[-0-9A-F ;]+ a, b'
  eccfg run mail flush --all | has_lines '… 231 mails'
  reloaded a flush; reloaded b flush
  eccfg audit | has 'run mail flush'

  eccfg run mail hold 'id=4A; 11F' --node b
  reloaded a; reloaded b '1:4A; 11F'
  eccfg audit list --json | tr -d ' \n' | has '"b"'
  eccfg audit list | has 'id=4A; 11F'

  put global/cluster.toml "$(group a relays)" --wait
  eccfg run mail flush --group relays --json | has_lines $'{"node":"a","part":"231 mails\\n"}\n{"node":"a","ok":null}'
  reloaded a flush; reloaded b

  touch b/broken
  fails eccfg run mail restart --node b | has 'b: error: '
}

wrong_request_runs_on_no_node() {
  relays a b
  put b/services.toml "[service.mail.commands]\nhold.arguments.id = '[0-9]+'\nown.run = ['true']" --wait
  fails eccfg run mail flush | has 'no node is selected'
  fails eccfg run mail flsuh --all | has 'did you mean flush?'
  fails eccfg run mail own --all | has 'mail has no command own on a'
  fails eccfg run web flush --all | has 'no selected node has the service web'
  fails eccfg run mail flush --node n1 | has 'no selected node has the service mail'
  fails eccfg run mail flush --node c | has 'no node c'
  fails eccfg run mail flush --group none | has 'no node is in the group none'
  fails eccfg run mail --subcluster none | has 'no node is in the subcluster none'
  fails eccfg run mail hold 11 --all | has 'is not NAME=VALUE'
  fails eccfg run mail hold id=1 id=2 --all | has 'id has two values'
  fails eccfg run mail hold id=4A --all --at-a-time 1 | has 'must match [0-9]+'

  ask hold | has 'needs id=VALUE'
  ask hold '"values":{"id":"1x"}' | has 'must match'
  ask hold '"values":{"id":"1\n"}' | has 'must match'
  ask hold '"values":{"id":"-1"},"nodes":["a"]' | has 'must not begin with -'
  ask flush '"values":{"id":"1"}' | has 'has no argument'
  ask flush '"force":true' | has 'only restart can be forced'
  ask flush '"run":["true"]' | has 'unknown field'
  ask flush '"caller":{"controls_all":true}' | has 'unknown field'
  ask restart | has 'one node at a time'
  ask flush '"dry_run":true' | has 'status 200'
  post runs '{"service":"mail","command":"flush"}' | has 'no node is selected'

  local order='{"service":"mail","command":"flush","values":{},"force":false,"caller":{"name":"x","groups":[],"controls_all":true,"controls":{}}}'
  fails eccfg broadcast agent run "$order" | has 'only servers use this command'
  eccfg audit list | lacks 'run mail'
  reloaded a; reloaded b
}

control_counts_for_each_declaration() {
  relays a b
  put b/services.toml "[service.mail.commands]\nflush.run = ['true']\nhold.allow = ['others']" --wait
  account dev --role committer
  account shared --role committer --control --path 'default:default/**'
  account local --role committer --control --path 'default:b/**'

  as dev ask flush | has 'status 403'
  as dev eccfg run mail | has '(not allowed)'
  fails as shared eccfg run mail flush --all --at-a-time 1 | has 'shared may not run mail flush on b'
  fails as local eccfg run mail flush --all | has 'local may not run mail flush on a'
  fails as local eccfg run mail hold id=1 --node b | has 'may not run'
  eccfg token create reads --role reader > reads.token
  eccfg token create paths --path 'default:**' > paths.token
  as reads ask flush | has 'this token is limited'
  as paths ask flush | has 'this token is limited'
  reloaded a; reloaded b

  as local eccfg run mail flush --node b
  as shared eccfg run mail hold --node a,b id=1
  reloaded a 1:1; reloaded b 1:1
}

on_call_account_runs_only_its_commands() {
  relays a
  put default/services.toml "$(mail_service)\nflush.allow = ['oncall']\nrestart.allow = ['oncall']" --wait
  eccfg group set oncall --role reader --read 'default:nothing'
  account eve --role reader --read 'default:nothing' --group oncall
  account other --role reader

  as eve eccfg run mail | has flush
  as eve eccfg run mail | lacks hold
  as eve eccfg run mail flush --all | has 'a: 231 mails'
  reloaded a flush

  fails as eve eccfg run mail restart --all --force | has 'eve may not force the restart of mail on a'
  reloaded a
  as eve eccfg run mail restart --all
  reloaded a restart

  as other ask flush | has 'status 403'
  fails as other eccfg run mail flush --all | has 'groups in its `allow`: oncall'
  as eve ask hold '"values":{"id":"1"}' | has 'status 403'
  fails as eve eccfg broadcast version | has 'may not'
  as eve api nodes/a/files | has 'status 403'
  as eve eccfg token create limited --role reader > limited.token
  as limited ask flush | has 'status 403'
  eccfg user set eve --files-only
  as eve ask flush | has 'status 403'
  eccfg user set eve --files-only=false
  eccfg group remove oncall
  as eve ask flush | has 'status 403'
  reloaded a
}

output_goes_only_to_the_caller() {
  relays a
  account boss --role admin
  eccfg token create reads --role reader > reads.token
  local id
  id=$(ask flush | sed -n 's/.*"id": *"\([^"]*\)".*/\1/p')
  api "runs/$id" -H 'Prefer: wait=60' | has '231 mails'

  as boss api "runs/$id" | has 'status 404'
  as reads api "runs/$id" | has 'status 403'
  api "commands/$id" | has 'status 404'
  api "commands/$id" -X DELETE | has 'status 404'
  api commands | lacks "$id"
  eccfg audit list | lacks '231 mails'

  eccfg run mail flush --all
  reloaded a flush flush
}

restart_stops_at_the_first_failure() {
  relays a b c
  touch b/broken
  fails eccfg run mail restart --all > said
  has 'restart failed on b; done: a; not begun: c' < said
  has 'eccfg run mail restart --node c`' < said
  reloaded a restart; reloaded b restart; reloaded c
  fails eccfg run mail restart --all --at-a-time 2 | has 'one node at a time'
  rm b/broken
  eccfg run mail restart --all | xargs | has 'a: done b: done c: done'
}

no_node_begins_after_the_caller_has_gone() {
  relays a b
  "$E" eccfg run mail slow --all --at-a-time 1 > said 2>&1 &
  local caller=$!
  eventually "has 'a: begun' < said"
  kill $caller
  fails wait $caller
  has 'no result from a; not begun: b' < said
  touch go
  eventually 'has slow < a/steps'
  eccfg run mail flush --all
  reloaded a slow flush; reloaded b flush
}

permission_is_that_of_the_accepted_plan() {
  relays a
  eccfg group set oncall --role reader
  account eve --role reader --group oncall
  touch a/refuses
  fails put default/services.toml "$(mail_service | sed "s/^reload = .*/reload = ['true', 'new']/")\nflush.allow = ['oncall']\nnew.run = ['true']" --wait
  as eve ask flush | has 'status 403'
  ask new | has 'mail has no command new on a'
  eccfg run mail flush --all
  reloaded a flush
}

node_that_was_off_runs_nothing_later() {
  relays a b
  stop b
  fails eccfg run mail flush --all | has '1 of 2 nodes failed: b'
  agent b
  eventually 'eccfg run mail hold id=1 --node b'
  reloaded a flush; reloaded b 1:1
}
