. ~/helpers.sh

is_quiet journalctl -u unbound
start=$(start_of unbound)
sed -i 's/TXT 4/TXT 5/' unbound/unbound.conf.d/page.conf; accept
prints '"5"' dig +short @127.0.0.1 n.page TXT
[ "$(start_of unbound)" = "$start" ]
echo '  port: 5300' >> unbound/unbound.conf.d/page.conf; accept
prints '"5"' dig +short -p 5300 @127.0.0.1 n.page TXT
