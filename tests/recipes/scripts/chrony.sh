. ~/helpers.sh

start=$(start_of chrony)
mkdir chrony/sources.d; echo 'server 10.78.0.2' > chrony/sources.d/a.sources; accept
prints 10.78.0.2 chronyc -n sources
[ "$(start_of chrony)" = "$start" ]
echo 'include /etc/hostname' > chrony/sources.d/a.sources; refuse 'a.sources:1: only server'
echo 'server 10.78.0.2 ibrust' > chrony/sources.d/a.sources; refuse 'line 1'
