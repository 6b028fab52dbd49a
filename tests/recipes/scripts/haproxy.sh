. ~/helpers.sh

is_quiet journalctl -u haproxy
notices_hang $(pgrep -nx haproxy)
echo ' maxcon 5' >> haproxy/haproxy.cfg; refuse 'haproxy.cfg:9.*maxcon'
echo ' bind *:8099' >> haproxy/haproxy.cfg; refuse 'cannot bind socket'
