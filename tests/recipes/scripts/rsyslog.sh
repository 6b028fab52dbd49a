. ~/helpers.sh

is_quiet journalctl -u rsyslog
notices_hang $(pgrep -x rsyslogd)

printf '*.* %s\n' /proc/none/all /proc/all > rsyslog/all.conf; warns 'creating parent directories .*/proc/none/all'
grep -q "/proc/all': open error" ~/printed
echo '*.* /var/log/all' > rsyslog/all.conf; accept_quietly
