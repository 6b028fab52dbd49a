# The tests of mod.rs. managed/site.sh has the commands for the server and its nodes.
PORT=${LISTEN##*:}

# certificate NAME NAMES: NAME.pem and NAME.key, from the operator's own CA in ca.pem.
certificate() {
  local new=(openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2)
  [ -e ca.pem ] || "${new[@]}" -keyout ca.key -out ca.pem -subj /CN=operator 2> /dev/null
  "${new[@]}" -keyout "$1.key" -out "$1.pem" -subj "/CN=$1" -CA ca.pem -CAkey ca.key \
    -addext "subjectAltName=$2" -addext basicConstraints=CA:FALSE 2> /dev/null
}

# settings TEXT: the server reloads its first settings with this text added.
settings() {
  local before
  [ -e n1/settings ] || cp n1/data/ecconfigd.toml n1/settings
  before=$(grep -c 'reloaded ecconfigd.toml\|ecconfigd.toml is invalid' n1/log || :)
  printf '%s\n%b\n' "$(cat n1/settings)" "$1" > n1/data/ecconfigd.toml
  kill -HUP "$(cat n1/pid)"
  eventually "[ \$(grep -c 'reloaded ecconfigd.toml\|ecconfigd.toml is invalid' n1/log) -gt $before ]"
}

# webhook URL [KEYS]
webhook() {
  settings "[outbound]\nhosts = ['127.0.0.1']\nnetworks = ['127.0.0.1/32']\nca = '$D/ca.pem'\n[webhook]\nurl = '$1'\n${2:-}"
}

chat() {
  mkdir chat
  python3 -B "$0/alerts/chat.py" "$RECEIVER" receiver.pem receiver.key > chat/steps 2> chat/log &
  eventually "curl --silent --cacert ca.pem https://$RECEIVER/"
}

# An Alertmanager without peers, which wants the password "hush".
alertmanager() {
  mkdir -p alertmanager
  printf 'route: { receiver: none }\nreceivers: [{ name: none }]\n' > alertmanager.yml
  printf 'tls_server_config: { cert_file: receiver.pem, key_file: receiver.key }\nbasic_auth_users: { eccluster: "%s" }\n' \
    '$2b$04$2h234JP88NnAr6wqdOv6gOIive2Ntwl0uOHTG1s.FS6EJcKRs9NZ6' > web.yml
  prometheus-alertmanager --config.file alertmanager.yml --web.config.file web.yml --storage.path alertmanager \
    --web.listen-address "$RECEIVER" --cluster.listen-address '' >> alertmanager/log 2>&1 &
  echo $! > alertmanager/pid
  eventually firing
}

ALERTMANAGER=https://eccluster:hush@$RECEIVER/api/v2/alerts

# firing [NAME]: Alertmanager's list of the alerts that it has not resolved.
firing() { curl --silent --fail --cacert ca.pem "$ALERTMANAGER${1:+?filter=alertname=$1}"; }

chat_shows_a_stopped_commit_as_text() {
  certificate receiver IP:127.0.0.1
  server
  fails eccfg test-alert | has 'the server n1 has no webhook'
  webhook "https://$RECEIVER/outdated" "events = []"
  fails eccfg test-alert | has 'n1 could not deliver the test alert: no answer from 127.0.0.1'
  chat
  fails eccfg test-alert | has $'The receiver answers 404 Not Found\n  no_service'
  fails eccfg test-alert --json | has '"delivered": false'
  webhook "https://$RECEIVER/hook"
  eccfg test-alert | has $'The receiver answers 200 OK\n  ok'
  grep '^test unsigned' chat/steps | has "admin has sent this test alert from n1 | https://$LISTEN/"

  put default/app/conf one
  put a/services.toml "[service.app]\n$(keys app a app)\nverify = ['sh', '-c', '! grep -r BAD $D/a/app']"
  node a --managed
  put .rollout.toml "[[ring]]\nnodes = ['a']\nhold = '0s'" --wait
  export GIT_SSL_CAINFO=$ECCFG_CA
  git clone --quiet "https://admin:$(cat n1/data/admin-password)@$LISTEN/default.git" clone
  echo BAD > clone/default/app/conf
  git -C clone -c user.name=Ann -c user.email=ann@example.com commit --quiet --all -m 'Ask <!channel> @all [here](https://a.example)'
  git -C clone push --quiet
  local revision commit link
  revision=$(git -C clone rev-list --count HEAD)
  commit="r$revision of default by Ann, pushed by admin: Ask &lt;!channel&gt; @^all [here]^(https^://a^.example)"
  link=https://$LISTEN/configuration/default/commit/$revision
  eventually "grep -q '^rollout_stopped' chat/steps && grep -q 'Error: .*(rollout-stopped)' chat/steps"
  grep '^rollout_stopped' chat/steps | has "$commit | $link"
  grep '(rollout-stopped)' chat/steps | has "$commit | $link"
  curl --silent --fail --cacert "$ECCFG_CA" --user "admin:$(cat n1/data/admin-password)" "$link" | has Ann
  eventually 'eccfg audit list | grep alert.test'
}

# Every new cluster has the finding no-backup.
alertmanager_with_a_finding() {
  certificate receiver IP:127.0.0.1
  alertmanager
  server
  webhook "$ALERTMANAGER" "format = 'alertmanager'\nevents = ['finding']"
  eventually "firing no-backup | has '\"severity\":\"warning\"'"
}

alertmanager_gets_findings_and_their_ends() {
  alertmanager_with_a_finding
  firing no-backup | has '"description":"no backup is on record"'
  firing no-backup | has "\"generatorURL\":\"https://$LISTEN/\""
  eccfg test-alert | has 'The receiver answers 200 OK'
  firing test | has 'admin has sent this test alert from n1'

  eccfg backup --recipient "$(eccfg backup --new-key key)" backup.age
  # Without the end, the alert would fire for longer than `eventually` waits.
  eventually '[ "$(firing no-backup)" = "[]" ]'

  webhook "$ALERTMANAGER"
  fails eccfg test-alert | has 'The receiver answers 400 Bad Request'
  fails grep hush n1/log
}

restarted_alertmanager_gets_lasting_findings_again() {
  alertmanager_with_a_finding
  stop alertmanager
  eventually 'fails eccfg doctor | has webhook-failing'
  alertmanager
  eventually 'firing no-backup | has no-backup'
  eventually 'eccfg doctor && [ "$(firing webhook-failing)" = "[]" ]'
}

# The cluster's certificate has the name localhost, too.
server_with_the_operators_certificate() {
  certificate first DNS:localhost,DNS:console.example
  ln -s first.pem live.pem
  ln -s first.key live.key
  server
  settings "[console_certificate]\nnames = ['localhost', 'Console.example']\ncertificate_file = '$D/live.pem'\nkey_file = '$D/live.key'"
  eventually 'presents localhost first'
}

# presents NAME SUBJECT: a client that asks for this name gets the certificate of this subject.
presents() {
  openssl s_client -connect "$LISTEN" -servername "$1" < /dev/null 2> /dev/null | grep '^subject' | tr -d ' ' | has "CN=$2"
}

listed_names_get_the_operators_certificate() {
  server_with_the_operators_certificate
  curl --silent --fail --cacert ca.pem --resolve "console.example:$PORT:127.0.0.1" "https://console.example:$PORT/login"
  presents other.example n1
  curl --silent --fail --cacert "$ECCFG_CA" "https://$LISTEN/healthz"

  # Our programs trust only the cluster's CA.
  export ECCFG_SERVER=https://localhost:$PORT
  node a
  { enroll b --name console.example 2>&1 || :; } | has 'the console is reached there'

  # A renewal replaces one file after the other.
  certificate second DNS:localhost,DNS:console.example
  ln -sf second.pem live.pem
  eventually "grep 'does not belong to the first certificate' n1/log"
  presents console.example first
  ln -sf second.key live.key
  eventually 'presents console.example second'

  settings "[console_certificate]\nnames = 'a.example.com'\ncertificate_file = '$D/live.pem'\nkey_file = '$D/live.key'"
  eventually "grep 'is not valid for a.example.com' n1/log"
  settings "[console_certificate]\nnames = '127.0.0.1'\ncertificate_file = 'a'\nkey_file = 'b'"
  has '127.0.0.1 is an address' < n1/log
  presents console.example second
  settings ''
  eventually 'presents console.example n1'
}

released_program_keeps_the_clusters_certificate() {
  server_with_the_operators_certificate
  local released=(env "ECCLUSTER_CONFIG=$D/none" "$RELEASED" eccfg --server "https://localhost:$PORT" --ca "$ECCFG_CA"
    --username admin --password-file n1/data/admin-password --wc "$D/released")
  "${released[@]}" bootstrap --clustername default
  "${released[@]}" node list | has n1
}
