. ~/helpers.sh

start=$(start_of chrony)
mkdir chrony/sources.d; echo 'server 10.78.0.2' > chrony/sources.d/a.sources; accept
prints 10.78.0.2 chronyc -n sources
[ "$(start_of chrony)" = "$start" ]
echo 'include /etc/hostname' > chrony/sources.d/a.sources; refuse 'a.sources:1: only server'
echo 'server 10.78.0.2 ibrust' > chrony/sources.d/a.sources; refuse 'line 1'

printf '1 NOSUCH word\nincomplete\n' > chrony/chrony.keys; warns 'Invalid type in key 1'
grep -q 'Could not parse key at line 2' ~/printed
echo '# none' > chrony/chrony.keys; accept_quietly
printf 'allow\nntsservercert /none\nntsserverkey /none\n' > chrony/conf.d/nts.conf; warns 'Could not set credentials'
