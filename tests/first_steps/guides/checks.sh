# What surrounds the guide on the machine admin, and what has to hold between its sections.
#
# mail.py keeps five lists in the current directory:
#   accepted   SUBJECT ADDRESS RELAY CERTIFICATE QUEUE-ID
#   failed     TIME ADDRESS REASON
#   deferred   SUBJECT
#   received   SUBJECT signed|unsigned RECIPIENT
#   sources    SUBJECT SOURCE-ADDRESS
A=10.78.0.101 B=10.78.0.102 NEW=10.78.0.103 RELAYS='mx1 mx2 mx3'

# certify FILE NAME: FILE.key, and a FILE.crt of the test's CA.
certify() {
  openssl req -x509 -newkey rsa:2048 -noenc -keyout "$1.key" -out "$1.crt" -days 90 -subj "/CN=$2" \
    -CA ca.crt -CAkey ca.key -addext "subjectAltName=DNS:$2" -addext basicConstraints=CA:FALSE 2> /dev/null
}

# Starts the provider, and makes the files that the guide expects. Prints the script that gives a new machine
# what DNS and a public CA would.
prepare() {
  mkdir -m 700 ~/secrets
  openssl req -x509 -newkey rsa:2048 -noenc -keyout ca.key -out ca.crt -subj /CN=CA 2> /dev/null
  certify ~/secrets/tls mail.example.com
  certify ~/secrets/new mail.example.com
  certify provider smtp.provider.example
  openssl rand -hex 16 > ~/secrets/provider
  tee trusted.pem < ca.crt >> /etc/ssl/certs/ca-certificates.crt
  printf '%s mail.example.com\n' $A $B >> /etc/hosts
  touch accepted failed received
  systemd-run --quiet --same-dir --unit=provider python3 mail.py provide
  eventually 'ss -Hltn sport 587 | grep .'
  echo "echo '10.78.0.4 smtp.provider.example' >> /etc/hosts"
  echo "echo '$(cat ca.crt)' > /etc/ssl/certs/$(openssl x509 -hash -noout -in ca.crt).0"
}

start_stream() { systemd-run --quiet --same-dir --unit="stream-$1" python3 mail.py stream "$1"; }

# The session that is open ends first.
stop_stream() { systemctl stop "stream-$1"; }

# serves ADDRESS RELAY: waits until the stream has a further mail accepted there.
serves() { eventually "tail -n +$(($(wc -l < accepted) + 1)) accepted | grep ' $1 $2 '"; }

# owns ADDRESS RELAY
owns() { eventually "eccfg unicast mx1 duravip show | grep '$1 .* $2 .*safe' || ! sleep 0.5"; }

# arrives RELAY RECIPIENT FINAL-RECIPIENT
arrives() {
  local subject
  subject=$(python3 mail.py send "$1" "$2")
  eventually "grep $subject received"
  grep -x "$subject signed $3" received
}

# presents RELAY CERTIFICATE
presents() {
  local subject
  subject=$(python3 mail.py send "$1" carol@example.net)
  grep "$subject .* $(openssl x509 -in "$2" -outform DER | sha256sum | cut -c -64) " accepted
}

# Both streams go on, and have never had an error.
no_mail_failed() {
  serves $A mx2
  serves $B mx3
  diff /dev/null failed
}

# lacking LIST: fails with the lines of this file that standard input does not have.
lacking() { sort -u | comm -13 - <(sort -u "$1") | diff /dev/null -; }

# Each mail that was accepted so far has arrived with a valid signature, and the central log says that it has
# left its queue.
no_mail_lost() {
  awk '{ print $1, "signed" > "subjects"; print $5 ": removed" > "removals" }' accepted
  eventually "cut -d' ' -f1,2 received | lacking subjects"
  eventually "logd grep -o '\w+: removed' system | lacking removals"
}

addresses_have_owners() {
  owns $A mx2
  owns $B mx3
  start_stream $A
  start_stream $B
  no_mail_failed
}

only_accounts_may_send() {
  local mail=(curl --silent --show-error --ssl-reqd --upload-file ~/hello.txt --mail-from app@example.com
    --mail-rcpt carol@example.net)
  fails "${mail[@]}" smtp://mail.example.com:25 | grep 'RCPT failed: 554'
  fails "${mail[@]}" --user app@example.com:wrong smtp://mail.example.com:587 | grep 'Login denied'
}

# has_firewall RELAY: without one, a closed port would refuse the connection.
has_firewall() { fails curl --silent --show-error --connect-timeout 1 "http://$1:8891" | grep -F '(28)'; }

first_mail_has_arrived() {
  eventually "grep -x 'Hello signed alice@example.net' received"
  only_accounts_may_send
  for relay in $RELAYS; do
    has_firewall $relay
    presents $relay ~/secrets/tls.crt
  done
}

table_is_changed() {
  for relay in $RELAYS; do arrives $relay sales@example.com bob@example.net; done
  no_mail_failed
}

certificate_is_rotated() {
  for relay in $RELAYS; do presents $relay ~/secrets/new.crt; done
  no_mail_failed
}

mistake_is_reverted() {
  eventually 'eccfg log --repo default --limit 1 | grep Revert'
  eventually 'eccfg wait --all-rings'
  arrives mx1 carol@example.net carol@example.net
  # The canary is ready to take over again.
  eventually "eccfg unicast mx1 duravip show | grep '$B .* mx1, mx2, mx3' || ! sleep 0.5"
  no_mail_failed
  no_mail_lost
  for relay in mx2 mx3; do test "$(logd grep -c --node $relay -F 127.0.0.1:8981 system || true)" = 0; done
}

# queue_id SUBJECT
queue_id() { grep "^$1 " accepted | cut -d' ' -f5; }

# The provider answers 451 while the file `outage` exists. Each relay gets a mail for Carol, whose subject is in `waiting`.
provider_defers() {
  touch outage
  for relay in $RELAYS; do python3 mail.py send $relay carol@example.net; done > waiting
  eventually 'cat deferred | lacking waiting'
}

queues_are_listed() {
  eccfg run postfix list --all > listed
  for subject in $(cat waiting); do grep "$(queue_id "$subject")" listed; done
}

# The subjects of two further mails are in `held` and `deleted`.
mails_are_held_and_deleted() {
  python3 mail.py send mx2 carol@example.net > held
  python3 mail.py send mx2 carol@example.net > deleted
  eventually 'cat deferred | lacking <(cat held deleted)'
  eventually "test \$(eccfg run postfix list --node mx2 | grep -cE '($(queue_id "$(cat held)")|$(queue_id "$(cat deleted)")) ') = 2"
  eccfg run postfix hold id="$(queue_id "$(cat held)")" --node mx2
  eccfg run postfix delete id="$(queue_id "$(cat deleted)")" --node mx2
  fails eccfg run postfix delete id=ALL --node mx2
  fails eccfg run postfix hold id="$(queue_id "$(cat held)")" --node mx1
  eccfg run postfix list --node mx2 > listed
  grep -F "$(queue_id "$(cat held)")!" listed
  grep "$(queue_id "$(sed -n 2p waiting)")" listed
  fails grep "$(queue_id "$(cat deleted)")" listed
}

provider_recovers() { rm outage; }

# By itself, Postfix would try again only after five minutes, which is longer than `eventually` waits.
queues_are_flushed() {
  eventually "cut -d' ' -f1 received | lacking waiting"
  fails grep -f held -f deleted received
  eccfg run postfix release id="$(queue_id "$(cat held)")" --node mx2
  eccfg run postfix flush --all
  eventually 'grep -f held received'
  # The streams append to `accepted`, so it can be edited only while they are stopped.
  stop_stream $A
  stop_stream $B
  sed -i "/^$(cat deleted) /d" accepted
  start_stream $A
  start_stream $B
  no_mail_failed
  no_mail_lost
}

# starts_of RELAY: how often its Postfix has started.
starts_of() { logd grep -c --node "$1" 'postfix/master.* daemon started' system; }

before_restart() {
  for relay in $RELAYS; do starts_of $relay > "starts-$relay"; done
  wc -l < accepted > accepted-before
}

# No session has failed, and another relay has served each address meanwhile.
relays_are_restarted() {
  for relay in $RELAYS; do eventually "test \$(starts_of $relay) = $(($(cat "starts-$relay") + 1))"; done
  no_mail_failed
  no_mail_lost
  tail -n +$(($(cat accepted-before) + 1)) accepted | cut -d' ' -f2,3 | sort | uniq -c > served
  grep -E " $A mx[13]" served
  grep -E " $B mx[12]" served
}

# The other stream goes on.
empty_queue_of_mx3() {
  stop_stream $B
  no_mail_lost
  diff /dev/null failed
}

# The only time at which a mail may fail, and only at the address of the lost machine.
address_is_taken_over() {
  start_stream $B
  serves $B mx1
  owns $B mx1
  fails grep -v " $B " failed
  : > failed
}

replacement_serves() {
  no_mail_failed
  arrives mx3 sales@example.com bob@example.net
  presents mx3 ~/secrets/new.crt
  has_firewall mx3
}

all_mail_has_arrived() {
  stop_stream $A
  stop_stream $B
  diff /dev/null failed
  no_mail_lost
}

# Into the directory answers, where the search for secrets finds them.
collect_answers() {
  mkdir answers
  python3 answers.py > answers/http
  cd ~/conf
  for relay in $RELAYS; do
    eccfg status --node $relay
    for file in postfix/tls.pem postfix/sasl_passwd; do eccfg render $file --node $relay; done
  done > "$OLDPWD/answers/commands" 2>&1
}

# The CA validates each order anew, and rejects no nonce on purpose.
start_pebble() {
  apt install pebble
  certify pebble localhost
  echo '{ "pebble": { "listenAddress": "127.0.0.1:14000", "managementListenAddress": "127.0.0.1:15000",
    "certificate": "pebble.crt", "privateKey": "pebble.key", "httpPort": 80, "tlsPort": 443 } }' > pebble.json
  systemd-run --quiet --same-dir --unit=test-ca env PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 PEBBLE_AUTHZREUSE=0 \
    pebble -config pebble.json
  eventually 'curl --silent --show-error --fail --output root.pem https://localhost:15000/roots/0'
  cat ca.crt root.pem > both.pem
  mv both.pem trusted.pem
  printf '\nserver = https://localhost:14000/dir\n' >> /etc/letsencrypt/cli.ini
  systemctl stop certbot.timer
}

# issued NUMBER: all relays present certbot's certificate of this number.
issued() {
  for relay in $RELAYS; do presents $relay "/etc/letsencrypt/archive/mail.example.com/cert$1.pem"; done
  no_mail_failed
}

tokens_are_limited() {
  echo other > /root/other.txt
  for token in /etc/letsencrypt/{challenges,certificate}.token; do
    fails eccfg --token-file "$token" put /root/other.txt relays/postfix/virtual | tee /dev/stderr | grep 'may not change'
    fails eccfg --token-file "$token" secret set app-password=/root/other.txt | tee /dev/stderr | grep 'secret app-password'
  done
}

# The provider stands for the recipients' servers. No mail flows meanwhile, because the provider's password is listed
# under its port, and Postfix does not get that table and main.cf at the same instant.
deliver_to_port_25() {
  all_mail_has_arrived
  cd ~/conf
  eccfg pull
  sed -i 's/]:587/]:25/' relays/vars.toml
  eccfg commit -m 'Deliver to port 25'
  eccfg wait --all-rings
  cd "$OLDPWD"
  start_stream $A
  start_stream $B
}

# source_of RELAY: sends a mail, and prints the address from which it arrives. Postfix caches the transport of a recipient.
source_of() {
  local subject
  subject=$(python3 mail.py send "$1" "carol$RANDOM@example.net")
  eventually "grep $subject sources"
  grep "$subject" sources | cut -d' ' -f2
}

# sends_from RELAY ADDRESS
sends_from() { test "$(source_of "$1" | tee /dev/stderr)" = "$2"; }

owners_send_from_their_addresses() {
  eventually "sends_from mx2 $A"
  eventually "sends_from mx3 $B"
  sends_from mx1 10.78.0.1
}

# The relay that lacks the new address sends that share from its own virtual address.
new_address_sends_a_share() {
  owns $NEW mx2
  eventually "sends_from mx2 $NEW"
  eventually "sends_from mx2 $A"
  eventually "sends_from mx3 $B && logd grep --node mx3 'postfix/warm.* status=sent' system"
  fails grep -vE " (10.78.0.[123]|$A|$B|$NEW)$" sources
  logd grep --node mx3 'postfix/warm.* status=sent' system | grep -oP '\w+(?=: to=)' > warm
  grep -wFf warm accepted | grep ' mx3 ' | cut -d' ' -f1 > subjects
  eventually 'grep -Ff subjects sources'
  test "$(grep -Ff subjects sources | cut -d' ' -f2 | sort -u)" = $B
}

# is_full RELAY: its Postfix stays healthy, although it has a finding.
is_full() {
  eventually "{ eccfg doctor --all || true; } | grep '^BAD .*$1.* Postfix refuses mail'"
  eventually "eccfg service list --node $1 | grep '^postfix .* healthy'"
}

full_relay_has_no_address() {
  is_full mx2
  owns $A mx1
  arrives $A carol@example.net carol@example.net
  fails python3 mail.py send mx2 carol@example.net | grep 452
}

full_relays_keep_the_addresses() {
  for relay in $RELAYS; do is_full $relay; done
  owns $A mx2
  owns $B mx3
}
