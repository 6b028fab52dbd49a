# What happens in the cluster of `eccluster up` while the browser looks at it. Each function is one step of a tour.

cd "$ECCLUSTER_CONFIG/../.."

# Runs a command on the machine of a node.
on() { ECCLUSTER_CONFIG=$PWD/$1/etc ECCLUSTER_RUN=$PWD/$1/run "${@:2}"; }

# Commits standard input as a file, with a message. Further arguments go to `git push`.
put() {
  export GIT_SSL_CAINFO=$ECCFG_CA
  local git=(git -c credential.helper="store --file $PWD/git-credentials" -c user.name=admin -c user.email=admin@eccluster)
  rm -rf tour
  "${git[@]}" clone -q "${ECCFG_SERVER%%,*}/default.git" tour
  mkdir -p "$(dirname "tour/$1")"
  cat > "tour/$1"
  "${git[@]}" -C tour add .
  "${git[@]}" -C tour commit -qm "$2"
  "${git[@]}" -C tour push -q "${@:3}"
}

# One mail passes n2 and n3, and another mail only n2.
relay_mail() {
  on n2 logd send web <<'END'
postfix/qmgr[811]: 4F1A2B3C: from=<ada@example.org>, size=2048, nrcpt=1 (queue active)
postfix/qmgr[811]: 77E0D9A1: from=<other@example.org>, size=512, nrcpt=1 (queue active)
postfix/smtp[902]: 4F1A2B3C: to=<bob@example.net>, relay=n3[10.0.0.3]:25, status=sent (250 2.0.0 Ok: queued as 9D8C7B6A)
END
  on n3 logd send web <<<'postfix/local[455]: 9D8C7B6A: to=<bob@example.net>, status=sent (delivered to mailbox)'
}

log_line() { on n2 logd send web <<<"$*"; }

# `up` starts it again.
kill_logd() { kill -KILL "$(eccfg unicast n1 logd info | sed -n 's/^ *pid: //p')"; }

count_clients() { printf 'web 203.0.113.7 1234\nweb 198.51.100.23 310\nweb 2001:db8::5 42\n' | cidr add -; }

rotate_secret() {
  eccfg secret set api-key --service web --group all <<<'first-value-of-the-key'
  eccfg secret set api-key <<<'second-value-of-the-key'
}

begin_rollout() {
  put .rollout.toml 'Roll out in rings' <<'END'
[[ring]]
name = "canary"
nodes = ["n1"]
hold = "1h"

[[ring]]
name = "second"
nodes = ["n2"]
hold = "2h"
END
  eccfg wait --all-rings
  put default/web/site.toml 'Announce the maintenance' <<<$'title = "eccluster"\nmessage = "Closed on Sunday"'
}

# The aborted commit is reverted. Two further ones share a rollout, of which one needs a confirmation.
begin_rollout_of_two() {
  eccfg revert --commit "$(eccfg log --repo default --limit 1 | sed -n 's/^\(r[0-9]*\) .*/\1/p')" --repo default
  eccfg wait --all-rings
  put default/web/first 'Go first' <<<1
  eccfg wait --first-ring
  put default/web/risky 'Take a risk' -o confirm=1h <<<2
}

# A line raises an alert, whose finding ends after some seconds. Two further lines get their client blocked.
raise_alarms() {
  put default/cidr.toml 'Watch the log' <<'END'
[series.oom]
log = "web"
pattern = '^kernel: Out of memory'
alarm = { count = 1, across = "node", report_only = true, block_for = "40s" }

[series.guess]
log = "web"
pattern = 'wrong password from (?P<ip>\S+)'
alarm = { count = 2, across = "node" }
END
  eccfg wait
  log_line 'kernel: Out of memory: Killed process 7'
  log_line 'wrong password from 203.0.113.99'
  log_line 'wrong password from 203.0.113.9'
  log_line 'wrong password from 203.0.113.9'
}

add_reader() { eccfg user add rita --password-stdin --role reader --path default:default/web <<<'a-long-password'; }

# Gives each node the service `mail`, which installs files and is probed, and `motd`, which has nothing to probe.
add_services() {
  local node
  put default/mail/main.cf 'Add the mail relay' <<<$'relayhost = smtp.example.com\nmessage_size_limit = 10240000\nbiff = no'
  put default/motd/text 'Welcome the visitors' <<<'Welcome'
  eccfg wait
  for node in n1 n2 n3; do
    cat >> $node/etc/agent.toml <<END

[[service]]
name = "mail"
install = [{ from = "mail", to = "$PWD/$node/mail" }]
health = ["sh", "-c", "! cat $PWD/$node/mail-fault 2>/dev/null"]

[[service]]
name = "motd"
install = [{ from = "motd", to = "$PWD/$node/motd" }]
END
  done
}

# A repair at night on n2, which blocks the next commit there.
edit_by_hand() {
  sed -i s/10240000/52428800/ n2/mail/main.cf
  put default/mail/main.cf 'Accept larger mails' <<<$'relayhost = smtp.example.com\nmessage_size_limit = 20480000\nbiff = no'
}

use_secret() {
  eccfg secret set relay --service mail --group all <<<'value-of-the-key'
  put default/mail/password.j2 'Log in at the relay' <<<'{{ secret("relay") }}'
}

# The check of the web service refuses this color.
refuse_change() { put default/web/site.toml 'Paint the page red' <<<$'title = "eccluster"\nmessage = "Hello"\ncolor = "dark red"'; }

# Prints the process ids of a node's agent and daemons.
programs_of() {
  local program
  for program in agent logd cidr duravip; do eccfg unicast "$1" $program info | sed -n 's/^ *pid: //p'; done | xargs
}

# For a minute, the relays defer more and more mails, and then fewer again.
defer_mails() {
  local second number node
  for second in {0..54}; do
    node=n$((second % 3 + 1))
    for number in $(seq $((1 + RANDOM % 3 + 2400 / (60 + (second - 34) ** 2)))); do
      printf '<22>1 %s %s postfix/smtp %d - - %X: to=<user%d@example.net>, relay=mx.example.net[192.0.2.25]:25, status=deferred (421 Try again later)\n' \
        "$(date -u +%FT%TZ)" $node $((900 + number)) $((0x4F100000 + RANDOM * 9)) $((RANDOM % 900))
    done | on $node logd send web
    sleep 1
  done
}
