# A machine's own files. site.sh has the commands.

# Declares a service for each name. They install below m/, which stands for the machine.
declare_in_m() {
  local name text=
  for name in "$@"; do text+="[service.$name]\n$(keys "$name" m "$name")\n${MORE:-}\n"; done
  put default/services.toml "$text"
}

# in_use NODE keep|replace: starts a managed node.
in_use() {
  enroll "$1" --managed
  echo "existing = '$2'" > "$1/etc/agent.toml"
  agent "$1"
}

by_hand() { chmod 755 "$D"; umask 022; mkdir -p "$(dirname "m/$1")"; printf '%b\n' "$2" > "m/$1"; }
waits_for() { eventually "{ eccfg status --node old || :; } | has 'own file' && { eccfg status --node old || :; } | has $D/m/$1"; }

own_file_waits_until_it_is_adopted() {
  server
  put default/web/main.conf.j2 'of the cluster for {{ node.name }}'
  put default/web/new.conf new
  put default/mail/main.conf mail
  MORE="directories = [{ path = '$D/made' }]" declare_in_m web
  printf '[service.mail]\n%s\n' "$(keys mail m mail)" >> text; eccfg put text default/services.toml
  by_hand web/main.conf 'the shop'; chmod 664 m/web/main.conf
  by_hand web/site.conf site
  in_use old keep
  waits_for web/main.conf
  reloaded old mail
  fails test -e made

  eccfg node diff old > shown 2>&1
  has $'-of the cluster for old\n+the shop' < shown
  has "web also gets the repository's $D/m/web/new.conf" < shown
  eccfg adopt web --node old --wait 2>&1 | has old/web/main.conf
  is old healthy
  reloaded old web
  has 'the shop' < m/web/main.conf
  has site < old/conf/old/web/site.conf
  stat -c %a m/web/main.conf | has 664
  { eccfg doctor || :; } | fails grep own-file-replaced
}

discarded_own_file_is_saved_and_named() {
  server
  put default/web/main.conf one
  declare_in_m web
  by_hand web/default.conf 'by hand'
  in_use old keep; is old healthy

  fails put default/web/.files.toml '["default.conf"]\nabsent = true' --wait 2>&1 | has "own file $D/m/web/default.conf"
  # Neither a restart nor the revert of a commit that it never had makes it give way.
  stop old; agent old
  put default/web/main.conf two
  eccfg revert --commit "$(eccfg log | grep -om1 '^r[0-9]*')" --repo default
  fails eccfg wait
  has 'by hand' < m/web/default.conf

  eccfg node discard old web | has "Discarded $D/m/web/default.conf"
  fails test -e m/web/default.conf
  has 'by hand' < "$(find old/data -path '*/saved/*' -name default.conf)"
  is old healthy
  eventually "{ eccfg doctor || :; } | has \"web has replaced this machine's own $D/m/web/default.conf\""
}

replacing_node_names_its_own_files() {
  server
  put default/web/main.conf one
  declare_in_m web
  by_hand web/site.conf 'by hand'
  in_use old replace; is old healthy
  eccfg bootstrap --clustername default --wc wc
  echo committed > wc/default/web/site.conf
  eccfg try --add-all --wc wc | has "own file $D/m/web/site.conf would be saved and replaced"
  eccfg commit --add-all --wc wc -m site --wait 2>&1 | has "saved and replaced this machine's own $D/m/web/site.conf"
  has committed < m/web/site.conf
}

own_file_in_a_ring_is_discarded_afterwards() {
  server
  put default/web/main.conf one
  declare_in_m web
  by_hand web/site.conf 'by hand'
  in_use old keep; is old healthy
  put .rollout.toml '[[ring]]\nname = "first"\nnodes = ["old"]' --wait
  fails put default/web/site.conf committed --wait 2>&1 | has "own file $D/m/web/site.conf"
  is old 'waits for a decision'
  eccfg node diff old | has 'by hand'
  eccfg node discard old
  eventually 'eccfg wait --all-rings'
  eccfg rollout | fails grep Pinned
  has committed < m/web/site.conf
}

generated_and_forgotten_files_are_not_own() {
  server
  put default/web/main.conf one
  by_hand web/other ''
  MORE="setup = [{ run = ['touch', '$D/m/web/a', '$D/m/web/b'], creates = '$D/m/web/a' }]" declare_in_m web
  in_use old keep; is old healthy
  put default/web/a committed --wait

  declare_in_m mail; eccfg wait
  put default/web/main.conf two
  declare_in_m web; eccfg wait
  has two < m/web/main.conf

  by_hand web/b changed
  fails put default/web/b committed --wait 2>&1 | has "own file $D/m/web/b"
}

edits_are_adopted_from_another_machine() {
  server
  put default/web/main.conf 'a\nb\nc\nd\ne'
  put old/services.toml "[service.web]\n$(keys web m web)"
  put w2/services.toml "[service.web]\n$(keys web w2 web)"
  in_use old keep; is old healthy
  node w2 --managed

  by_hand web/main.conf 'edited\nb\nc\nd\ne'
  fails put default/web/main.conf 'a\nb\nc\nd\ncommitted' --wait
  eccfg adopt web --node old --wait > shown 2>&1
  has 'w2 would also get default/web/main.conf' < shown
  fails grep 'until you run `eccfg adopt`' shown
  xargs < m/web/main.conf | has 'edited b c d committed'

  by_hand web/main.conf 'only here'
  eccfg adopt web --node old --own-layer --wait
  has 'only here' < old/conf/old/web/main.conf
  has edited < w2/web/main.conf
}

own_files_are_shown_only_with_control() {
  server; add_dev
  put default/web/main.conf one
  put default/web/key.pem none
  put default/web/private.conf none
  declare_in_m web
  by_hand web/main.conf hunter1
  by_hand web/key.pem '-----BEGIN PRIVATE KEY-----\nhunter2'
  by_hand web/private.conf hunter3; chmod 600 m/web/private.conf
  in_use old keep
  waits_for web/main.conf

  eccfg node diff old > shown 2>&1
  has +hunter1 < shown
  fails grep 'hunter[23]' shown
  eccfg node diff old web "$D/m/web/private.conf" "$D/m/web/key.pem" > shown 2>&1
  has +hunter3 < shown
  has 'it has a private key' < shown
  fails as_dev eccfg node diff old 2>&1 | has 'may not change what runs commands'
  fails eccfg unicast old agent hand-work '{}' 2>&1 | has 'only servers use this command'
  fails grep -ra "hunter\|$(echo hunter1 | base64)" n1
}

revert_replaces_only_a_repair_by_hand() {
  server
  for name in main early late; do put default/web/$name.conf committed; done
  declare_in_m web
  eccfg bootstrap --clustername default --wc wc
  rm wc/default/web/early.conf; eccfg commit --wc wc --delete-all -m 'Before the node has joined'
  by_hand web/early.conf 'the shop'
  in_use old keep; is old healthy

  rm wc/default/web/late.conf; eccfg commit --wc wc --delete-all -m 'By mistake' --wait
  by_hand web/late.conf repaired
  revert "$(eccfg log | grep -om1 '^r[0-9]*')"
  has committed < m/web/late.conf
  fails revert 6 | has "own file $D/m/web/early.conf"
  has 'the shop' < m/web/early.conf
}

reverted_retirement_needs_no_second_consent() {
  server
  put default/web/main.conf committed
  MORE="on_removal = 'retire'" declare_in_m web
  by_hand web/main.conf 'by hand'
  in_use old keep
  waits_for web/main.conf
  eccfg node discard old web
  declare_in_m mail; eccfg wait
  has 'by hand' < m/web/main.conf
  revert "$(eccfg log | grep -om1 '^r[0-9]*')"
  has committed < m/web/main.conf
}
