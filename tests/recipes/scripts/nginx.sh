. ~/helpers.sh

is_quiet cat /var/log/nginx/access.log
notices_hang $(pgrep -f '^nginx: worker')
adopt_skips koi-utf

# The system tier plays this script on Debian 12, and has no time for the rest.
if grep -q bookworm /etc/os-release; then exit; fi

site() { echo "server { listen 8081; server_name $1; }"; }
mkdir nginx/sites-available nginx/sites-enabled
site a > nginx/sites-available/a; ln -s ../sites-available/a nginx/sites-enabled/a
site b > nginx/sites-available/b.conf; site c > nginx/conf.d/c.conf.disabled; accept_quietly
site d > nginx/conf.d/d; warns 'nginx does not read /etc/nginx/conf.d/d'
site e > /etc/nginx/conf.d/by-hand.conf
site e > nginx/conf.d/e.conf; warns 'ignores the server name e .*by-hand.conf has first'
eventually prints 'ignores the server name e' eccfg doctor
rm /etc/nginx/conf.d/by-hand.conf; systemctl reload nginx
eventually not prints 'ignores the server name e' eccfg doctor

replace_verify
echo 'server { listen 8099; }' > nginx/conf.d/e.conf; refuse 'has refused its last reload'
site f > nginx/conf.d/e.conf; accept_quietly
