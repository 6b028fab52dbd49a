# Sets up the programs that ready patterns are for, as far as this machine has them.
# shellcheck shell=bash
if [ -d /etc/dovecot ]; then
  cat > /etc/dovecot/conf.d/99-test.conf <<'END'
disable_plaintext_auth = no
auth_mechanisms = plain login
auth_failure_delay = 0
service auth {
  unix_listener /var/spool/postfix/private/auth {
    mode = 0666
  }
}
service anvil {
  unix_listener anvil-auth-penalty {
    mode = 0
  }
}
END
  printf 'passdb {\n driver = static\n args = password=right\n}\nuserdb {\n driver = static\n args = uid=1000 gid=1000\n}\n' \
    > /etc/dovecot/conf.d/auth-system.conf.ext
  postconf -e smtpd_sasl_auth_enable=yes smtpd_sasl_type=dovecot smtpd_sasl_path=private/auth smtpd_peername_lookup=no \
    mynetworks=192.0.2.0/24 mydestination=localhost myhostname=mx.example inet_protocols=ipv4 smtpd_error_sleep_time=0 \
    postscreen_greet_action=drop postscreen_greet_wait=2s
  postconf -M '2525/inet=2525 inet n - y - 1 postscreen' 'smtpd/pass=smtpd pass - - y - - smtpd'
  useradd ann
  echo "KbdInteractiveAuthentication yes" > /etc/ssh/sshd_config.d/test.conf
  echo 'ann:{PLAIN}right' > /etc/nginx/users
  echo 'server { listen 8080; auth_basic "x"; auth_basic_user_file /etc/nginx/users; root /var/www/html; }' > /etc/nginx/conf.d/a.conf
  systemctl restart dovecot postfix@- nginx ssh
  # The first login waits for this process.
  doveadm auth test ann right > /dev/null
else
  sed -i "s/^dc_local_interfaces=.*/dc_local_interfaces=''/" /etc/exim4/update-exim4.conf.conf
  cat >> /etc/exim4/exim4.conf.template <<'END'
plain_test:
  driver = plaintext
  public_name = PLAIN
  server_condition = ${if eq{$auth3}{right}}
  server_set_id = $auth2
END
  printf 'MAIN_HOST_LOOKUP =\n' > /etc/exim4/exim4.conf.localmacros
  systemctl restart exim4
fi
