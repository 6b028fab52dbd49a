. ~/helpers.sh

is_quiet journalctl -u haproxy
notices_hang $(pgrep -nx haproxy)
echo ' maxcon 5' >> haproxy/haproxy.cfg; refuse 'haproxy.cfg:9.*maxcon'
echo ' bind *:8099' >> haproxy/haproxy.cfg; refuse 'cannot bind socket'

echo 'backend unused' > haproxy/more.cfg; warns 'HAProxy does not read /etc/haproxy/more.cfg'
replace_verify
echo ' bind *:8099' >> haproxy/haproxy.cfg; refuse 'has refused its last reload\|reload of haproxy failed'
echo ' bind *:8098' >> haproxy/haproxy.cfg; accept_quietly
