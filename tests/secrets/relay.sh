# A managed mail relay gets secrets from files, from standard input and at random. Some are rotated or destroyed.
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
openssl x509 -in new.pem -signkey new.key -days -1 -out old.pem
printf '\5\2\0\377' >smtp.keytab
echo 'Cz6 guide Wo28' >password.txt

cd copy
says 'a certificate in old expired at' eccfg secret set old=$HOME/old.pem --service postfix --group relays
eccfg secret delete old
eccfg secret destroy old
eccfg secret set tls-key=$HOME/mail.key tls-cert=$HOME/mail.pem --service postfix --group relays
eccfg secret set smarthost --service postfix --group relays < $HOME/password.txt
eccfg secret set srs-key --generate --service postfix --group relays
eccfg secret set keytab=$HOME/smtp.keytab --exact --service postfix --group relays
mkdir -p relays/postfix
echo '{{ secret("tls-key") }}' > relays/postfix/mail.key.j2
echo '{{ secret("tls-cert") }}' > relays/postfix/mail.pem.j2
echo '{{ secret("keytab") }}' > relays/postfix/smtp.keytab.j2
echo '[smtp.example.com]:587 relay:{{ secret("smarthost") }}' > relays/postfix/sasl_passwd.j2
eccfg commit --add-all -m 'Use TLS and the smarthost' --wait
eccfg render postfix/sasl_passwd --node mx1
eccfg secret list tls-cert
eccfg secret set db shop-key blog-key --generate --service postfix --group relays
cat > relays/vars.yml <<'END'
db_password: "{{ secret('db') }}"
db_url: "postgres://mail:{{ db_password | urlencode }}@db1/mail"
sites:
  - { name: shop, key: "{{ secret('shop-key') }}" }
  - { name: blog, key: "{{ secret('blog-key') }}" }
END
cat > relays/postfix/.files.toml <<'END'
["site.key"]
each = "sites"
name = "{{ item.name }}.key"
END
echo '{{ item.key }}' > relays/postfix/site.key.j2
echo 'hosts = {{ db_url }}' > relays/postfix/users.cf.j2
eccfg commit --add-all -m 'Look users up, and sign for each site' --wait
eccfg secret grant smarthost --service postfix --group relays --node mx9
eccfg node approve mx1
eccfg secret set tls-key=$HOME/new.key tls-cert=$HOME/new.pem --wait
eccfg token create renewal --secret tls-key --secret tls-cert --ttl 365d
eccfg secret delete srs-key
eccfg secret destroy srs-key
cd "$W"

cmp smtp.keytab mx1/postfix/smtp.keytab
grep -qE '^hosts = postgres://mail:[0-9a-f]{32}@db1/mail$' mx1/postfix/users.cf
[ "$(sort -u mx1/postfix/{shop,blog}.key | grep -cE '^[0-9a-f]{32}$')" = 2 ]
cmp new.key mx1/postfix/mail.key
cmp new.pem mx1/postfix/mail.pem
has mx1/postfix/sasl_passwd '[smtp.example.com]:587 relay:Cz6 guide Wo28'
says 600 stat -c %a mx1/postfix/mail.key
refuses "no secret srs-key" eccfg secret list srs-key
refuses "this is a private key" eccfg put mail.key default/mistake.key
