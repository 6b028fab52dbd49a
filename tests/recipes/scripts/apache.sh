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

mkdir apache/sites-available apache/sites-enabled
printf '<VirtualHost *:80>\n</VirtualHost>\n' | tee apache/sites-available/{a,b}.conf
ln -s ../sites-available/a.conf apache/sites-enabled/a.conf; accept_quietly
ln -s ../sites-available/b.conf apache/sites-enabled/b; warns 'Apache does not read /etc/apache2/sites-enabled/b'
