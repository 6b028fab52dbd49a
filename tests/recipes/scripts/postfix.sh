. ~/helpers.sh

cd postfix
master() { pgrep -x master; }
has() { prints "$3" postmap -q "$2" "$1"; }

# Tables and aliases are built, and a reload is enough.
first=$(master)
install -m 600 /dev/null /etc/postfix/passwords
echo 'a@n1 root' > virtual; echo 'postmaster: root' > aliases; echo 'relay user:word' > passwords
cat >> main.cf <<'END'
virtual_alias_maps = hash:$config_directory/virtual
alias_maps = hash:/etc/postfix/aliases
smtp_sasl_password_maps = proxy:hash:/etc/postfix/passwords
END
accept
has hash:/etc/postfix/aliases postmaster root
[ "$(stat -c %a /etc/postfix/passwords.db)" = 600 ]
adopt_skips virtual.db dynamicmaps.cf
sed -i '/^virtual/s/hash/btree/; /passwords/d' main.cf; rm passwords; accept
has btree:/etc/postfix/virtual a@n1 root
[ ! -e /etc/postfix/passwords.db ]
[ "$(master)" = "$first" ]
is_quiet journalctl -u 'postfix*'
rm /etc/postfix/virtual.db
eventually prints 451 health
postmap btree:/etc/postfix/virtual; postfix reload

# Checks name the mistake.
echo 'b@n1' >> virtual; refuse 'virtual, line 2'
rm virtual; refuse 'virtual has no file'
echo 'nonsense' >> main.cf; refuse 'main.cf, line 5'
echo 'mail_owner = nosuch' >> main.cf; refuse 'unknown user'
echo 'smtpd_client_restrictions = permit_mynetworks reject_al' >> main.cf; refuse 'restriction "reject_al"'

# Only a dialogue finds these. The rollback restores the table, and ends the throttling of smtpd.
printf 'smtpd_tls_security_level = may\nsmtpd_tls_cert_file = /none\n' >> main.cf; refuse 'TLS not available'
echo 'a@n1 other' > virtual; echo 'smtpd_timeout = soon' >> main.cf; refuse 'fatal.*smtpd_timeout'
not grep 'previous revision, and' ~/printed
has btree:/etc/postfix/virtual a@n1 root

echo 'inet_interfaces = loopback-only' >> main.cf; accept
prints 127.0.0.1:25 ss -ltn
first=$(master)
# Neither more ports nor trusted certificates, which the chroot needs, take a restart.
mkdir trusted; openssl req -x509 -nodes -subj /CN=ca -keyout /dev/null -out trusted/ca.pem; openssl rehash trusted
echo 'smtp_tls_CApath = /etc/postfix/trusted' >> main.cf
(cat /etc/postfix/master.cf; printf '26 inet n - y - 1 postscreen\nsmtpd pass - - y - - smtpd\n') > master.cf; accept
ls /var/spool/postfix/etc/postfix/trusted/*.0
[ "$(master)" = "$first" ]

# A full spool is a finding, and fails only its own step.
spool_is_full() { prints 'Postfix refuses mail, because /var/spool/postfix has at most 15MiB' eccfg doctor; }
systemctl stop 'postfix*'
mount -t tmpfs -o size=40m,mode=755 spool /mnt; cp -a /var/spool/postfix/. /mnt; mount --bind /mnt /var/spool/postfix
systemctl start postfix
eventually health
eccfg recipe-step postfix spool
fallocate --length 30M /var/spool/postfix/filler
not eccfg recipe-step postfix spool
# An edited file makes a dialogue due.
touch /etc/postfix/main.cf; eventually prints '452 4.3.1' eccfg recipe-step postfix verify
touch /etc/postfix/main.cf; health
eventually spool_is_full
rm /var/spool/postfix/filler
eccfg recipe-step postfix spool
eventually not spool_is_full

# A stopped Postfix finds its tables at its next start.
systemctl stop postfix
echo 'c@n1 root' >> virtual; accept
has btree:/etc/postfix/virtual c@n1 root

# A secret belongs into a table, and leaves the machine with the service.
(cd; echo not-a-real-password | eccfg secret set word --service postfix --node n1; cd conf; eccfg pull)
mv main.cf main.cf.j2; echo '# {{ secret("word") }}' >> main.cf.j2; refuse 'put secrets into a table'
echo 'relay user:{{ secret("word") }}' > logins.j2
echo 'smtp_sasl_password_maps = hash:/etc/postfix/logins' >> main.cf; accept
[ "$(stat -c %a /etc/postfix/logins.db)" = 600 ]
echo '# No services' > /etc/eccluster/agent.toml
eventually test ! -e /etc/postfix/logins.db
