. ~/helpers.sh

is_quiet journalctl -u rsyslog
notices_hang $(pgrep -x rsyslogd)
