. ~/helpers.sh

start=$(start_of application)
mkdir application/etc; echo one > application/etc/conf; accept
grep one /etc/application/conf
[ "$(start_of application)" != "$start" ]

# A failed unit is reported with its journal.
printf '[Service]\nExecStart=sh -c "echo no database here; exit 1"\n' > application/systemd/application.service
refuse 'application has failed'
prints 'no database here' eccfg status --node n1

# A generator makes the unit of a file, so systemd runs it before the restart.
cat > /usr/lib/systemd/system-generators/notes <<'END'
#!/bin/sh
printf '[Service]\nEnvironment=VERSION=%s\nExecStart=sleep infinity\n' "$(cat /etc/notes/version)" > "$1/notes.service"
END
chmod +x /usr/lib/systemd/system-generators/notes
cat >> /etc/eccluster/agent.toml <<'END'
[[service]]
name = "notes"
install = [{ from = "notes", to = "/etc/notes" }]
reload = ["systemctl", "restart", "notes"]
[[service]]
name = "gentle"
install = [{ from = "gentle", to = "/etc/systemd/system" }]
reload = ["systemctl", "reload", "gentle"]
END
mkdir notes gentle
printf '[Service]\nExecStart=sleep infinity\nExecReload=true\n' > gentle/gentle.service
echo 1 > notes/version; accept
echo 2 > notes/version; accept
grep VERSION=2 "/proc/$(systemctl show --value --property=MainPID notes)/environ"

# A reload leaves the settings of a process as they are. That is a warning, and a finding that survives the agent.
start=$(start_of gentle)
printf '# A comment\nRestart=always\n' >> gentle/gentle.service; accept
not grep warning ~/printed
echo Nice=3 >> gentle/gentle.service; accept
grep 'warning: .*systemctl restart gentle.service' ~/printed
systemctl restart eccfg-agent
eventually prints not-in-force eccfg doctor
[ "$(start_of gentle)" = "$start" ]
systemctl restart gentle
eventually not prints not-in-force eccfg doctor

# Its environment restarts it all the same, also in a rollback.
cat > gentle/gentle.service <<'END'
[Service]
EnvironmentFile=/etc/systemd/system/gentle.env
ExecStart=sh -c "test $$MODE != bad && exec sleep infinity"
ExecReload=true
END
runs_with() { grep "MODE=$1" "/proc/$(systemctl show --value --property=MainPID gentle)/environ"; }
echo MODE=good > gentle/gentle.env; accept
runs_with good
not grep warning ~/printed
echo MODE=bad > gentle/gentle.env; refuse 'gentle.* has failed'
eventually runs_with good
printf 'MODE=good\nexport LEVEL=3\n' > gentle/gentle.env; warns 'gentle.env:2: systemd ignores this line'
# A shell that reads the file too has the variable.
echo '. /etc/systemd/system/gentle.env; exec sleep infinity' > /usr/local/bin/gentle
sed -i 's,^ExecStart=.*,ExecStart=sh /usr/local/bin/gentle,' gentle/gentle.service
sed -i s/3/4/ gentle/gentle.env; accept_quietly
