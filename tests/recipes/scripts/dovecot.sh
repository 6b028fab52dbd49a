. ~/helpers.sh

is_quiet journalctl -u dovecot
notices_hang $(pgrep -x dovecot)

# Dovecot reloads with all of these. Release 2.4 has renamed the settings.
case $(dovecot --version) in
  2.3*) key='ssl_key = <' passdb=passdb ;;
  *) key='ssl_server_key_file = ' passdb='passdb other' ;;
esac
own=dovecot/conf.d/99-own.conf
allow private_keys; openssl genrsa -out dovecot/other.key 2048
echo "$key/etc/dovecot/other.key" > $own; refuse 'cannot use its certificate or key'
printf '%s {\n driver = nosuch\n}\n' "$passdb" > $own; refuse 'cannot use its settings for authentication'
printf 'service imap-login {\n inet_listener more {\n  port = 8099\n }\n}\n' > $own; warns '8099) failed'
sed -i s/8099/8098/ $own; accept_quietly
