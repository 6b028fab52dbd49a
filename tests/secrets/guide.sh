# Plays the commands of docs/guides/secrets.md on a managed machine.
MANAGED=--managed enroll mx1 --node mx1
join_group mx1 relays
put relays/services.toml "[service.postfix]
install = [{ from = \"postfix\", to = \"$W/mx1/postfix\" }]
reload = [\"true\"]"
run_agent mx1
eventually is_healthy mx1
eccfg bootstrap --clustername default --wc copy
for name in mail new; do
    openssl req -x509 -newkey ed25519 -nodes -subj /CN=mail -days 90 -keyout $name.key -out $name.pem
done
printf '\5\2\0\377' >smtp.keytab
echo 'Cz6 guide Wo28' >password.txt

cd copy
sed -n 's/^    //p' "$HERE/../../docs/guides/secrets.md" >"$W/commands"
. "$W/commands"
cd "$W"

cmp smtp.keytab mx1/postfix/smtp.keytab
grep -qE '^hosts = postgres://mail:[0-9a-f]{32}@db1/mail$' mx1/postfix/users.cf
[ "$(sort -u mx1/postfix/{shop,blog}.key | grep -cE '^[0-9a-f]{32}$')" = 2 ]
cmp new.key mx1/postfix/mail.key
cmp new.pem mx1/postfix/mail.pem
has mx1/postfix/sasl_passwd '[smtp.example.com]:587 relay:Cz6 guide Wo28'
says 600 stat -c %a mx1/postfix/mail.key
refuses "no secret srs-key" eccfg secret list srs-key
says "private key.*eccfg secret set" eccfg put mail.key default/mistake.key
