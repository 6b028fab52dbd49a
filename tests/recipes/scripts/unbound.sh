. ~/helpers.sh

is_quiet journalctl -u unbound
start=$(start_of unbound)
sed -i 's/TXT 4/TXT 5/' unbound/unbound.conf.d/page.conf; accept
prints '"5"' dig +short @127.0.0.1 n.page TXT
[ "$(start_of unbound)" = "$start" ]
echo '  port: 5300' >> unbound/unbound.conf.d/page.conf; accept
prints '"5"' dig +short -p 5300 @127.0.0.1 n.page TXT

printf 'forward-zone:\n  name: twice\n  forward-addr: 10.78.0.%s\n' 2 3 > unbound/unbound.conf.d/zones.conf
warns 'duplicate forward zone twice'
sed -i s/forward/stub/ unbound/unbound.conf.d/zones.conf; warns 'second hints for zone twice'
rm unbound/unbound.conf.d/zones.conf; accept_quietly
