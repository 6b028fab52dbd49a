. ~/helpers.sh

is_quiet journalctl -u haproxy
notices_hang $(pgrep -nx haproxy)
echo ' maxcon 5' >> haproxy/haproxy.cfg; refuse 'haproxy.cfg:9.*maxcon'
echo ' bind *:8099' >> haproxy/haproxy.cfg; refuse 'cannot bind socket'

echo 'backend unused' > haproxy/more.cfg; warns 'HAProxy does not read /etc/haproxy/more.cfg'
replace_verify
echo ' bind *:8099' >> haproxy/haproxy.cfg; refuse 'has refused its last reload\|reload of haproxy failed'
echo ' bind *:8098' >> haproxy/haproxy.cfg; accept_quietly

# A state file keeps a server's former port, and the address of its former host name.
printf '127.0.0.2 old\n127.0.0.3 new\n' >> /etc/hosts
printf '%s\n' global ' server-state-file /var/lib/haproxy/state' 'backend app' ' load-server-state-from-file global' \
  ' server a 127.0.0.1:9001' ' server b old:9001' >> haproxy/haproxy.cfg
accept_quietly
perl -MIO::Socket::UNIX -e '$s = IO::Socket::UNIX->new("/run/haproxy-master.sock");
  print $s "\@1 show servers state\n"; shutdown $s, 1; print <$s>' > /var/lib/haproxy/state
sed -i s/127.0.0.1:/127.0.0.4:/ haproxy/haproxy.cfg; accept_quietly
sed -i 's/4:9001/4:9002/; s/old:/new:/' haproxy/haproxy.cfg; warns 'keeps app/a at 127.0.0.4:9001, and not 127.0.0.4:9002'
grep -q 'keeps app/b at 127.0.0.2:9001, and not new:9001' ~/printed
eventually prints setting-overridden eccfg doctor
sed -i 's/^ server ./&2/' haproxy/haproxy.cfg; accept_quietly

# A user's process of the same name is older than the service, and suspended.
cp /usr/bin/sleep /tmp/haproxy
systemd-run --quiet --unit=namesake --slice=user.slice --uid=nobody --service-type=exec /tmp/haproxy infinity
systemctl kill --signal STOP namesake
systemctl reset-failed haproxy; systemctl restart haproxy
eventually health
