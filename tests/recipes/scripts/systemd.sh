. ~/helpers.sh

cd systemd
put() { mkdir -p "$(dirname "$1")"; printf "$2" > "$1"; }
runs() { systemctl is-active --quiet "$1"; }

# Valid files of every kind, which restart nothing.
systemctl --no-reload enable fstrim.timer getty@tty9
others=$(start_of page systemd-journald)
put service.d/all.conf '[Service]\nTimeoutStopSec=45\n'
put user-.slice.d/tasks.conf '[Slice]\nTasksMax=999\n'
put not-installed.service.d/a.conf '[Service]\nNice=1\n'
put worker@.service '[Service]\nUser=nobody\nEnvironmentFile=/etc/systemd/system/worker.env\nExecStart=sleep infinity\n'
put worker.env 'A=1\n'
put job.service '[Service]\nType=oneshot\nExecStart=sleep infinity\n'
put app.socket '[Socket]\nListenStream=7100\n'
put app.service '[Service]\nExecStart=sleep infinity\n'
ln -s ../app.socket ../job.service multi-user.target.wants/
ln -s ../worker@.service multi-user.target.wants/worker@1.service
accept
runs worker@1
: < /dev/tcp/127.0.0.1/7100; eventually runs app
put service.d/all.conf '[Service]\nTimeoutStopSek=45\n'; refuse 'all.conf:2'

# A socket changes under its running service, and a running job goes on.
job=$(start_of job); worker=$(start_of worker@1); [ -n "$job" ]
sed -i s/7100/7101/ app.socket; echo Nice=1 >> job.service; put worker.env 'A=2\n'; accept
runs app; : < /dev/tcp/127.0.0.1/7101
[ "$(start_of job)" = "$job" ]
[ "$(start_of worker@1)" != "$worker" ]
# That client still waits, and must not start the service too early.
echo Backlog=9 >> app.socket; accept

# A rollback starts what the update has stopped.
sed -i s/7101/8099/ app.socket; rm worker@.service multi-user.target.wants/worker@1.service; refuse 'reload of systemd'
runs app.socket; runs app; runs worker@1
[ "$(start_of page systemd-journald)" = "$others" ]

# A credential restarts its unit. A file of another service does not.
printf '[[service]]\nname = "values"\ninstall = [{ from = "values", to = "/etc/values" }]\n' >> /etc/eccluster/agent.toml
put api.token one
put ../values/api.env 'MODE=good\n'
put api.service '[Service]\nLoadCredential=token:%%E/systemd/system/%%N.token\nEnvironmentFile=/etc/values/api.env\nNice=1\n'
echo 'ExecStart=sleep infinity' >> api.service
ln -s ../api.service multi-user.target.wants/
accept
of_api() { cat "/proc/$(systemctl show --value --property=MainPID api)/$1" | tr '\0' '\n'; }
put api.token two; accept
[ "$(of_api root/run/credentials/api.service/token)" = two ]
put ../values/api.env 'MODE=better\n'; warns 'systemctl restart api.service'
prints MODE=good of_api environ

# A drop-in of the machine overrides a committed setting.
put /run/systemd/system/api.service.d/override.conf '[Service]\nNice=5\n'
sed -i s/Nice=1/Nice=2/ api.service; accept
grep 'api.service:4: Nice: .*/override.conf:2 overrides it' ~/printed
eventually prints setting-overridden eccfg doctor
eventually not prints not-in-force eccfg doctor

# The system tier plays this script on Debian 12, and has no time for the rest.
if grep -q bookworm /etc/os-release; then exit; fi

# timer NAME TRIGGERS
timer() {
  put "$1.service" '[Service]\nType=oneshot\nExecStart=true\n'
  put "$1.timer" "[Timer]\n$2\n[Install]\nWantedBy=multi-user.target\n"
  ln -sf "../$1.timer" multi-user.target.wants/
}
timer daily OnCalendar=daily; timer once OnBootSec=1; timer hourly 'OnBootSec=1\nOnUnitActiveSec=1h'; accept_quietly
timer never 'OnCalendar=*-02-30'; timer past OnCalendar=2020-01-01; timer unbegun OnUnitActiveSec=1h
timer unlinked OnCalendar=daily; rm multi-user.target.wants/unlinked.timer
accept
for name in never past unbegun unlinked; do grep -q "$name.timer:2: $name.timer has no next run" ~/printed; done
for name in never unbegun; do eventually prints "$name.timer has no next run" eccfg doctor; done
not prints 'past.timer\|unlinked.timer' eccfg doctor
