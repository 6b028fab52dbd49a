# The tests of mod.rs about rollouts without any setting. site.sh and alone.sh have the commands.

# three_nodes [KEYS]: a, b and c run the service web. Commands wait, as they do for users.
three_nodes() {
  server
  put default/web/conf one
  for name in a b c; do
    put "$name/services.toml" "$(service web "$name")\n${1:-}"
    node "$name" --managed
  done
  unset ECCFG_WAIT
  eccfg wait
  for name in a b c; do : > "$name/steps"; done
}

typo_reaches_one_node_and_its_fix_all() {
  three_nodes
  fails put default/web/conf BAD > said
  has 'a     failed: verify of web failed' < said
  has 'b, c  untouched' < said
  has 'web stays at r' < said
  has "commit a fix, or run \`eccfg revert --commit $(revision)\`" < said
  eccfg rollout "$(revision)" --json | has '"state": "stopped"'
  eccfg rollout | has "| $D/a/web/conf:BAD"
  # A script that runs again fails again.
  fails put default/web/conf BAD | has 'web stays at r'
  reloaded b
  put default/web/conf two | has 'is healthy on 3 nodes'
  for name in a b c; do has two < "$name/web/conf"; done
}

commands_wait_unless_they_are_told_not_to() {
  three_nodes
  put default/web/conf BAD --no-wait
  fails eccfg wait | has 'web stays at'
  ECCFG_WAIT=no put default/web/conf 'BAD again'
  ECCFG_WAIT=no fails put default/web/conf 'still BAD' --wait | has 'web stays at'
  before=$(revision)
  ECCFG_WAIT=false fails put default/web/conf two | has 'ECCFG_WAIT must be yes or no'
  [ "$(revision)" = "$before" ]
}

only_a_requested_confirmation_is_a_success() {
  three_nodes
  put default/web/conf two --confirm 1h
  first=$(revision)
  fails eccfg wait --json > said || :
  has '"state": "unconfirmed"' < said
  has "eccfg confirm ${first#r} --repo default" < said
  fails put default/web/conf three | has 'is rolled back unless it is confirmed'
  eccfg confirm
  eccfg wait
}

paused_rollout_ends_the_wait() {
  three_nodes
  put .rollout.toml "[[ring]]\nnodes = ['a']\nhold = '1h'"
  put default/web/conf two --first-ring
  eccfg rollout pause
  fails eccfg wait | has '`eccfg rollout resume --repo default` continues'
  fails put default/web/conf three | has '`eccfg rollout resume --repo default` continues'
}

interrupt_ends_only_the_wait() {
  three_nodes
  put .rollout.toml "[[ring]]\nnodes = ['a']\nhold = '1h'"
  echo two > text
  "$E" eccfg put text default/web/conf -m Two > said 2>&1 &
  waiting=$!
  eventually "has 'waiting for' < said"
  kill -INT $waiting
  fails wait $waiting
  has 'interrupted; the rollout goes on' < said
  eccfg rollout promote
  eccfg wait
  has two < c/web/conf
}

migrating_node_goes_first_and_a_leaving_one_last() {
  three_nodes
  eccfg bootstrap --clustername default --wc me
  echo two > me/default/web/conf
  echo "setup = [{ run = ['false'], on_change = true }]" >> me/c/services.toml
  fails eccfg commit --wc me -m Migrate | has 'a, b  untouched'
  revert "$(revision)"

  eccfg pull --wc me
  rm me/a/services.toml
  echo BAD > me/default/web/conf
  fails eccfg commit --wc me -A -m Move | has 'a, c  untouched'
}

failure_of_an_earlier_ring_counts_until_the_end() {
  three_nodes "health = ['sh', '-c', 'test ! -e $D/\$EC_NODE/down']\nhealth_interval = '200ms'"
  put .rollout.toml "[[ring]]\nnodes = ['a']\n[[ring]]\nnodes = ['b']\nhold = '1h'"
  put default/web/conf two --no-wait
  eventually 'has two < b/web/conf'
  touch a/down
  fails eccfg wait | has 'health of web failed'
  eventually 'has one < b/web/conf'
  reloaded c
}

dead_service_is_healthy_in_no_answer() {
  three_nodes "health = ['sh', '-c', 'test ! -e $D/\$EC_NODE/down']\nhealth_interval = '200ms'"
  touch b/down
  eventually "eccfg node list --json | has '\"health\": \"degraded\"'"
  fails eccfg wait --json | has '"state": "failed"'
  # The node proves nothing and stops nothing, but the change is not live there.
  fails put default/web/conf two | has 'is not healthy on 1 of 3 nodes'
  has two < c/web/conf
}

retry_fails_if_any_commit_does() {
  web_and_mail
  fails put default/web/conf BAD --wait
  echo BAD > a/mail/stray
  fails put default/mail/conf two --wait
  rm a/mail/stray
  fails eccfg rollout retry --wait | has 'web stays at'
  has two < a/mail/conf
}

later_commit_hides_no_stop_in_the_console() {
  web_and_mail
  fails put default/web/conf BAD --wait
  bad=$(revision)
  put default/mail/conf two --confirm 1h --wait
  risky=$(revision)
  put default/unused text --wait
  log_in
  browse /rollouts > page
  has 'default <span class="badge bad">stopped</span>' < page
  has "$bad of default by admin" < page
  has "The nodes roll $risky of default back" < page
  has 'Retry…' < page
}
