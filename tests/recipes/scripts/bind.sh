. ~/helpers.sh

is_quiet journalctl -u named
notices_hang $(pgrep -x named)
adopt_skips rndc.key

# The file of a dynamic zone is loaded, as long as that drops no update.
sed -i 's,};$,update-policy local; journal "/var/lib/bind/page.jnl"; };,' bind/named.conf.local; accept
sed -i 's/ 4/ 5/' bind/db.page; accept
prints '"5"' dig +short @127.0.0.1 n.page TXT
printf 'zone page\nadd new.page 60 TXT kept\nsend\n' | nsupdate -4 -l
sed -i 's/ 5/ 9/' bind/db.page; refuse 'has dynamic updates'
prints kept dig +short @127.0.0.1 new.page TXT

# The check can read this file, and BIND cannot.
install -m 600 bind/db.page /etc/bind/db.private
echo 'zone "private" { type primary; file "/etc/bind/db.private"; };' >> bind/named.conf.local
warns 'zone private/IN: not loaded'
sed -i /private/d bind/named.conf.local; accept_quietly
