. ~/helpers.sh

is_quiet cat /var/log/apache2/access.log
notices_hang $(pgrep -x apache2)
adopt_skips magic

# Only a restart changes the environment.
start=$(start_of apache2)
echo 'Redirect /page http://elsewhere/${PAGE}' > apache/conf-enabled/page.conf; accept
[ "$(start_of apache2)" = "$start" ]
(cat /etc/apache2/envvars; echo 'export PAGE=five') > apache/envvars; accept
prints elsewhere/five curl -si http://localhost/page
