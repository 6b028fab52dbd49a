# For the scripts beside this one. They run on a machine whose service has the last configuration of its case.
set -E
trap 'echo "$BASH_SOURCE:$LINENO failed: $BASH_COMMAND (from line ${BASH_LINENO[*]})"; cat ~/printed' ERR
: > ~/printed

commit() { (cd ~/conf; eccfg commit --add-all --delete-all -m Change --wait --timeout 5m) > ~/printed 2>&1; }
save() { rm -rf ~/good; cp -a ~/conf/default ~/good; }
accept() { commit; save; }
# allow KIND: the gate accepts the private_keys or the passwords of this test.
allow() { echo "allow_$1 = ['default/**']" > ~/conf/.gate.toml; }
# Reverts the newest commit.
undo() {
  local newest=$(eccfg log --repo default --limit 1 | sed -n 's/^\(r[0-9]*\) .*/\1/p')
  (cd ~/conf; eccfg revert --commit "$newest" --repo default --wait; eccfg pull) > ~/printed 2>&1
  save
}
# warns TEXT: the node accepts the edits with this warning.
warns() { accept; grep -q -- "warning: .*$1" ~/printed; }
accept_quietly() { accept; not grep warning: ~/printed; }
# From here on, only the recipe's proof judges an update.
replace_verify() { echo 'verify = ["true"]' >> /etc/eccluster/agent.toml; systemctl restart eccfg-agent; }
# refuse TEXT: the node does not accept the edits, and says why. They are undone afterwards.
refuse() {
  not commit
  grep -q -- "$1" ~/printed
  rm -r ~/conf/default; cp -a ~/good ~/conf/default; cd "$PWD"
}
not() { if "$@"; then return 1; fi; }
eventually() {
  local end=$((SECONDS + 120))
  until "$@"; do [ $SECONDS -lt $end ] || return 1; sleep 0.2; done
}
# prints TEXT COMMAND…
prints() { "${@:2}" 2>&1 | grep -- "$1" > /dev/null; }
start_of() { systemctl show --value --property=InvocationID "$@"; }
health() { eccfg recipe-step "$RECIPE" health; }
# adopt_skips PATTERN…
adopt_skips() {
  (cd; eccfg adopt "$RECIPE" --dry-run) > ~/printed 2>&1
  for name; do grep -q "left out .*$name: it is generated" ~/printed; done
}
# notices_hang PROCESS… The result of a dialogue counts for about a second.
notices_hang() { kill -STOP "$@"; eventually not health; kill -CONT "$@"; eventually health; }
# is_quiet COMMAND…: the log that the command prints gains fewer lines than `health` runs.
is_quiet() {
  eventually health
  local before=$("$@" | wc -l)
  for _ in $(seq 10); do health; done
  journalctl --sync
  [ $(("$("$@" | wc -l)" - before)) -lt 10 ]
}

cd ~/conf/default
save
