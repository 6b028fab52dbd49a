. ~/helpers.sh

postconf -e non_smtpd_milters=inet:127.0.0.1:7004 defer_transports=local,smtp; systemctl restart postfix
queued() { postcat -h $(find /var/spool/postfix/deferred -type f); }
# signs TEXT: a new mail has this in its headers.
signs() { postsuper -d ALL; echo 'From: a@page.example' | sendmail root; eventually prints "$1" queued; }

# Keys and tables change without a restart.
start=$(start_of opendkim)
allow private_keys; mkdir dkimkeys; openssl genrsa -out dkimkeys/one 2048
printf 'Domain page.example\nSelector one\nKeyFile /etc/dkimkeys/one\n' >> opendkim/opendkim.conf; accept
signs s=one
sed -i '/^Domain/,$d' opendkim/opendkim.conf
printf 'KeyTable /etc/opendkim/keys\nSigningTable /etc/opendkim/senders\n' >> opendkim/opendkim.conf
mkdir -p opendkim/opendkim; echo 'page.example key' > opendkim/opendkim/senders
echo 'key page.example:two:/etc/dkimkeys/one' > opendkim/opendkim/keys; accept
signs s=two
[ "$(start_of opendkim)" = "$start" ]
sed -i 3,9d dkimkeys/one; refuse 'invalid private key'
sed -i s/one/none/ opendkim/opendkim/keys; refuse 'cannot read /etc/dkimkeys/none'

sed -i 's,^Socket.*,Socket local:/run/opendkim/opendkim.sock,' opendkim/opendkim.conf; accept
is_quiet journalctl -u opendkim
notices_hang $(pgrep -x opendkim)
