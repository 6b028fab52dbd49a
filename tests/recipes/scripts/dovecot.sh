. ~/helpers.sh

is_quiet journalctl -u dovecot
notices_hang $(pgrep -x dovecot)
