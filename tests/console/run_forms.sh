# The console's forms for the commands of services, sent by curl. `managed/site.sh` has the server and its agents.

# browse USER PATH [OPTION…]: prints the page, after any redirection. Its address is then in the file `address`.
browse() {
  curl --silent --show-error --location --cacert "$ECCFG_CA" --cookie "$1.jar" --cookie-jar "$1.jar" --header 'accept: text/html' \
    --header "origin: $ECCFG_SERVER" --output page --write-out '%{url_effective}' "${@:3}" "$ECCFG_SERVER$2" > address
  cat page
}

# field NAME: its value on the last page.
field() { grep -oP "name=\"$1\" value=\"\K[^\"]*" page | head -n 1; }

log_in() {
  browse "$1" /login --data "username=$1&next=/commands" --data-urlencode 'password=a long password'
}

# submit FIELDS: sends Olga's form.
submit() { browse olga /commands/run --data "csrf=$(field csrf)&service=shop&$1"; }

# begin FIELDS: also agrees to the question, and prints the path of the run.
begin() {
  submit "$1" | has 'What will change'
  submit "$1&agreed=$(field agreed)" > /dev/null
  grep -o '/commands/runs/.*' address
}

shows() { eventually "browse olga $1 | has ${2@Q}"; }

server
eccfg group set oncall --role reader --read default:default/notes
eccfg user add olga --role reader --read default:default/notes --group oncall --password-stdin <<< 'a long password'
add_dev
node a --managed
node b --managed
cat > services.toml <<END
[service.shop]
install = []
[service.shop.commands]
greet = { run = ["echo", "<b>Hello</b>", "{name}"], arguments = { name = "[A-Za-z]+" }, allow = ["oncall"] }
close = { run = ["true"] }
restart = { run = ["sh", "-c", "echo \$EC_NODE >> $D/restarted; ! cat $D/broken 2> /dev/null"], allow = ["oncall"] }
END
eccfg put services.toml default/services.toml --wait

log_in olga | has 'shop greet'
fails grep 'shop close' page
submit command=close | has 'on no node'

browse olga '/commands/run?service=shop&command=greet' | has 'all (2 nodes)'
submit 'command=greet&value.name=Ada1' | has 'the value of name must match'
run=$(begin 'command=greet&value.name=Ada')
shows "$run" '<b>Done:</b> a, b'
test "$(grep -o '&lt;b&gt;Hello&lt;/b&gt; Ada' page | wc -l)" = 1
log_in dev > /dev/null
browse dev "$run" | has 'does not have that run'
limited=$(ECCFG_USERNAME=olga ECCFG_PASSWORD='a long password' eccfg token create limited --role reader)
browse limited "$run" --header "authorization: Bearer $limited" | has 'does not have that run'

# The second node begins only when the page is read again, and not after a stop.
browse olga '/commands/run?service=shop&command=restart' > /dev/null
run=$(begin command=restart)
shows /commands 'waits for its page'
test "$(xargs < restarted)" = a
shows "$run" '<b>Done:</b> a, b'
run=$(begin command=restart)
shows /commands 'waits for its page'
browse olga "$run/stop" --data "csrf=$(field csrf)" > /dev/null
shows "$run" '>stopped<'
test "$(xargs < restarted)" = 'a b a'

echo 'no such shelf' > broken
run=$(begin command=restart)
shows "$run" '>failed<'
has '<b>Failed:</b> a</p><p><b>Not begun:</b> b' < page
has 'no such shelf' < page
test "$(xargs < restarted)" = 'a b a a'
