. ~/helpers.sh

is_quiet cat /var/log/nginx/access.log
notices_hang $(pgrep -f '^nginx: worker')
adopt_skips koi-utf
