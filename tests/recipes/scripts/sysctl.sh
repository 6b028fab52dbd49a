. ~/helpers.sh

cd sysctl
is() { [ "$(sysctl -n "net.ipv4.$1")" = "$2" ]; }

# A rollback and a removed line both restore the former value.
printf 'net.ipv4.tcp_fin_timeout = 31\nnet.ipv4.ip_default_ttl = 999\n' > more.conf; refuse 'more.conf:2'
is tcp_fin_timeout 60
printf 'net.ipv4.tcp_fin_timeout = 32\n-net.nosuch = 1\nnet.ipv4.conf.*.arp_notify = 1\n' > more.conf; accept
is tcp_fin_timeout 32; is conf.lo.arp_notify 1

# A value that was set by hand is reported, and the change of another file leaves it.
sysctl net.ipv4.tcp_keepalive_probes=7
eventually prints 'is 7, not 4' eccfg doctor
rm more.conf; accept
is tcp_fin_timeout 60; is tcp_keepalive_probes 7

echo 'net.ipv4.tcp_keepalive_probes = 7' > /etc/sysctl.d/zz-machine.conf
eventually prints 'sysctl-overridden' eccfg doctor
prints 'zz-machine.conf:1 overrides it' eccfg doctor
echo 'net.ipv4.tcp_keepalive_probes = 6' > page.conf; accept
grep 'warning: .*zz-machine.conf:1 overrides it' ~/printed
rm /etc/sysctl.d/zz-machine.conf
eventually not prints 'sysctl-overridden' eccfg doctor
