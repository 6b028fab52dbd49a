# Where a value is on a node, and where it is not.
ONE=Xq7-first-Zk29vLm TWO=Rb4-second-Hw81nPc
PRIVATE='/web/(app|agent/secrets)/'
node web --node web
store pw $ONE --service app --node web
put default/app/pw.j2 '{{ secret("pw") }}'
put default/app/auth.j2 '{{ (node.name ~ ":" ~ secret("pw")) | b64encode }}' --wait
ENCODED=$(printf web:$ONE | base64)
has web/app/pw $ONE
has web/app/auth "$ENCODED"
[ "$(stat -c %a web/app/pw web/app/plain web/agent/secrets | xargs)" = "600 644 700" ]
says "<secret pw@$(version pw)>" eccfg render app/pw --node web --wc web/etc/conf
says "web  *app .*default/app/pw.j2" eccfg secret list pw
# The worker that has rendered the values is gone.
refuses '^0$' pgrep -c -P "${PIDS[web]}" -f render-templates
says "node:web.*secret.fetch.*default:pw@" eccfg audit list

# The check prints whole values and parts of them. A filter's error would quote its input.
refuses "has stopped" put default/app/plain broken --wait
prints '| \[secret\]' eccfg rollout
put default/app/plain plain --wait
refuses "parsed.j2:2:.*withheld" put default/app/parsed.j2 $'\n{{ secret("pw") | from_json }}' --wait
put default/app/parsed.j2 mended --wait
for text in "${ONE:3:9}" "${ENCODED:3:9}"; do nowhere "$text" "$PRIVATE"; done
nowhere "$(sha256sum <web/app/pw | cut -c 1-64)" /web/agent/

# A trial run fetches nothing, and tries no filter on a value.
eccfg secret set unused --generate --service app --node web
eccfg bootstrap --clustername default --wc copy
echo '{{ secret("unused") }}' >copy/default/app/unused.j2
echo '{{ secret("pw") | from_json }}' >copy/default/app/pw.j2
says web eccfg try --wc copy --add-all
[ "$(eccfg audit list | grep -c 'secret.fetch')" = 1 ]

# An edit is never committed, and its saved copy goes with the value.
echo edit >>web/app/pw
refuses "it has a secret" adopt web "$W/web/app/pw"
# Neither is any other file with the value or a form of it.
echo "password = $ONE" >>web/app/plain
echo "Basic $ENCODED" >web/app/header
install -m 644 web/app/pw web/app/copy
for name in plain header copy; do refuses "$name: it contains the value of a secret" adopt web "$W/web/app/$name"; done
echo harmless >web/app/new
says "Would commit .*/new" adopt web --dry-run "$W/web/app/"{new,copy}
[ "$(grep -c Would said)" = 1 ]
stop web
refuses "the agent has to run" adopt web "$W/web/app/copy"
rm web/app/{header,copy,new}
run_agent web
eventually says web eccfg node discard web
[ "$(grep -rl $ONE web/agent/saved | wc -l)" = 2 ]
store pw $'\xef\xbb\xbf'$TWO$'\r\n' --wait
has web/app/pw $TWO
eventually nowhere $ONE
eventually nowhere "$ENCODED"

# Without servers the node renders the same files, and its own entry may widen their mode.
stop web
stop n1
configure web ', mode = "0640"'
run_agent web
eventually says 640 stat -c %a web/app/pw
has web/app/pw $TWO
serve n1

# Other files stay when their service goes.
: >web/etc/agent.toml
eventually nowhere $TWO
has web/app/plain plain
