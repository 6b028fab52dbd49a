. ~/helpers.sh

is_quiet cat /var/log/exim4/mainlog
start=$(start_of exim4)
sed -i s/page4/page5/ exim/exim4.conf.localmacros; accept
[ "$(start_of exim4)" = "$start" ]

# Exim opens a table only when a client names a recipient.
echo 'MAIN_ACL_CHECK_RCPT = accept domains = lsearch;/nonexistent' >> exim/exim4.conf.localmacros; refuse 'fails RCPT'
eventually health

# It also loads its certificate only for a client.
echo 'MAIN_TLS_ENABLE = yes' >> exim/exim4.conf.localmacros; refuse 'cannot use its certificate or key'
allow private_keys; openssl req -x509 -nodes -subj /CN=n1 -keyout exim/exim.key -out exim/exim.crt
echo 'MAIN_TLS_ENABLE = yes' >> exim/exim4.conf.localmacros; accept_quietly
