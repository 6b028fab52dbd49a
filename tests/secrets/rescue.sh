# The servers go back in time, and only the nodes still have some values.
KEPT=kept-Fm28xQa ROTATED=rotated-Tz51vBn
export GIT_SSL_CAINFO=$ECCFG_CA GIT_AUTHOR_NAME=admin GIT_AUTHOR_EMAIL=a@example.com
export GIT_COMMITTER_NAME=admin GIT_COMMITTER_EMAIL=a@example.com
rescued() { ls "$1/agent/rescued" | cut -d @ -f 1 | xargs; }
has_rescued() { [ "$(rescued "$1")" = "${2:-}" ]; }
lacks_finding() { prints '' eccfg doctor && ! grep -q "$1" said; }
# Runs the commands that the finding commits-lost prints. Only the way to the node differs.
follow_remedy() {
    eventually prints commits-lost eccfg doctor
    rm -rf clone
    git clone -q "https://$ADMIN@127.0.0.1:2001/default.git" clone
    eccfg doctor --json | grep -m 1 -o 'In a clone of default.*' | grep -o '`[^`]*`' | tr -d '`' |
        sed "s|[a-z]*:/etc/eccluster/conf|$W/web/etc/conf|" >remedy || true
    (cd clone; PAGER=cat bash -ex ../remedy)
    eventually lacks_finding commits-lost
}

node web --node web
node off --node off
store kept $KEPT --service app --group all
store pw before-Hc73kWe --service app --group all
put default/app/kept.j2 '{{ secret("kept") }}'
put default/app/pw.j2 '{{ secret("pw") }}' --wait
back_up
store pw $ROTATED
printf '\5\2\0\377 only here\n' >keytab
eccfg secret set keytab=keytab --service app --group all
put default/app/keytab.j2 '{{ secret("keytab") }}' --wait
LOST=$(version keytab)
stop off
restore

# The node goes back, and has saved exactly what the servers lack.
eventually has web/app/pw before-Hc73kWe
eventually nowhere $ROTATED '/off/|/web/agent/rescued/'
has_rescued web "keytab pw"
cmp keytab "web/agent/rescued/keytab@$LOST"
[ "$(stat -c %a web/agent/rescued web/agent/rescued/pw@* | xargs)" = "700 600" ]
eventually prints "web .*secret keytab; it is saved in $W/web/agent/rescued/keytab@$LOST" eccfg doctor

# A rescued value stays masked and is not adopted, also after a restart.
stop web
run_agent web
echo $ROTATED >web/app/copy
eventually refuses "contains the value" adopt web "$W/web/app/copy"
refuses "has stopped" put default/app/plain broken --wait
eventually prints '\[secret\]' eccfg rollout
nowhere "${ROTATED:2:9}" '/off/|/web/agent/rescued/|/web/app/copy'
rm web/app/copy
put default/app/plain plain

# Setting a secret again ends its finding. The lost commits cannot replace that value, and name no other version.
store pw newer-Lp09sDu
eventually has_rescued web keytab
eventually lacks_finding "secret pw"
git clone -q "https://$ADMIN@127.0.0.1:2001/default.git" theirs
git -C theirs fetch -q "$W/web/etc/conf" "$(eccfg doctor --json | grep -m 1 -oE 'conf [0-9a-f]{40}' | cut -c 6-)"
git -C theirs merge -q -X theirs --no-edit FETCH_HEAD
refuses "has been set again since" git -C theirs push
sed -i 's/^version.*/version = "0123456789abcdef"/' theirs/.secrets/pw.ref.toml
git -C theirs commit -qam 'Invent a version'
refuses "destroyed, or never set" git -C theirs push
follow_remedy
eventually cmp -s keytab web/app/keytab
has web/app/pw newer-Lp09sDu
eventually prints secret-missing eccfg doctor

# A node that was off saves nothing that has been set again. The operator discards its copy, and stores the other one.
run_agent off
eventually has off/app/pw newer-Lp09sDu
has_rescued off keytab
rm off/agent/rescued/*
eventually lacks_finding "off .*rescued"
eccfg secret set --exact "keytab=web/agent/rescued/keytab@$LOST" --wait
eventually has_rescued web
eventually lacks_finding secret-
cmp keytab off/app/keytab
has_rescued off
eventually nowhere $ROTATED

# The same for a server that returns from a snapshot, where the push comes before the new epoch.
stop n1
cp -a n1/data snapshot
serve n1
store pw last-Wy64gJr --wait
stop n1
rm -r n1/data
mv snapshot n1/data
serve n1
follow_remedy
eccfg cluster new-epoch
eventually has_rescued web pw
has web/agent/rescued/pw@* last-Wy64gJr
eccfg rollout resume
eventually is_healthy web
eventually has web/app/pw last-Wy64gJr
