. ~/helpers.sh

start=$(start_of application)
mkdir application/etc; echo one > application/etc/conf; accept
grep one /etc/application/conf
[ "$(start_of application)" != "$start" ]
