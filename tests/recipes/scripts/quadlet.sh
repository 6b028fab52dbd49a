. ~/helpers.sh

cd quadlet
IMAGE=n1.example:5000/notes
INSTALLED=/etc/containers/systemd
# container VERSION [LINE…]
container() { printf '%s\n' '[Install]' WantedBy=multi-user.target '[Container]' "Image=$IMAGE:$1" "${@:2}"; }
runs() { systemctl is-active --quiet "$1"; }
serves() { eventually prints "$2" curl --silent --max-time 2 "http://10.78.0.1:$1/"; }
has_warned() { grep -q -- "warning: .*$1" ~/printed; }
prove() { find $INSTALLED/app.* > ~/installed; EC_INSTALLED=~/installed eccfg recipe-step quadlet prove > ~/printed; }
finds() { prove; grep -q -- "$1" ~/printed; }
finds_nothing() { prove; [ "$(cat ~/printed)" = '[]' ]; }

# The machine's own quadlets are left alone, also a broken one. Adopting one does not restart it.
container 1 Volume=/etc:/host:ro > $INSTALLED/other.container
container 1 Nonsense=1 > $INSTALLED/broken.container
container 1 > $INSTALLED/adopted.container
systemctl daemon-reload; systemctl start other adopted
others=$(start_of other adopted page)
cp $INSTALLED/adopted.container .
printf '[Network]\nSubnet=10.99.1.0/24\n' > app.network
printf '[Volume]\nLabel=a=1\n' > app.volume
printf '[Pod]\nPublishPort=7002:8080\n' > group.pod
printf '[Image]\nImage=%s\n' $IMAGE:1 > member.image
printf '[Container]\nImage=member.image\nPod=group.pod\n[Install]\nWantedBy=default.target\n' > member.container
container 1 ServiceName=named PublishPort=7001:8080 Network=app.network Volume=app.volume:/data Volume=./key:/key:ro \
  EnvironmentFile=app.env Environment=B=1 HostName=app StopTimeout=9 'HealthCmd=test ! -e /sick' > app.container
container 1 '[Unit]' Requires=named.service After=named.service > client.container
container 1 '[Install]' DefaultInstance=a > worker@.container
echo A=1 > app.env; echo one > key
accept_quietly
serves 7001 'Notes 1'; serves 7002 'Notes 1'; runs worker@a
[ "$(start_of other adopted page)" = "$others" ]

# Files change without a reload of this service. Restored and overridden values are no finding.
echo A=9 > $INSTALLED/app.env; finds 'before .*app.env changed'
printf 'A=1\nB=2\n#C=3\n' > $INSTALLED/app.env; finds_nothing
cat app.env > $INSTALLED/app.env
mkdir $INSTALLED/container.d; printf '[Container]\nLabel=a=1\n' > $INSTALLED/container.d/a.conf
systemctl daemon-reload; finds 'other options'
rm -r $INSTALLED/container.d; systemctl daemon-reload; finds_nothing

# A container is healthy only once its health check has passed.
container 1 Network=none 'HealthCmd=test -e /ready' HealthStartPeriod=1h > $INSTALLED/slow.container
systemctl daemon-reload; systemctl start slow; echo $INSTALLED/slow.container > ~/installed
EC_INSTALLED=~/installed prints 'does not pass its health check' not health
touch "/proc/$(podman inspect --format '{{.State.Pid}}' systemd-slow)/root/ready"
EC_INSTALLED=~/installed eventually health
systemctl stop slow; rm $INSTALLED/slow.container

# Mistakes that stop no container.
app=$(start_of named)
printf '[Service]\nRestrat=always\n' >> app.container; refuse Restrat
echo 'Pull="Always"' >> app.container; refuse 'rollback needs the registry'
cp app.container app.container.disabled; accept; not grep 'does not read' ~/printed
echo Pull=always >> app.container; refuse 'rollback needs the registry.*new tag or digest'
mkdir app.container.d; echo nonsense > app.container.d/a.conf; refuse a.conf
rm app.network; refuse 'no unit of .*app.container'
sed -i s/notes:1/notes:9/ app.container; refuse 'manifest unknown'

# Podman ignores these changes.
sed -i s/99.1/99.2/ app.network; sed -i s/a=1/a=2/ app.volume; container 1 > typo.contaner; accept
has_warned 'network systemd-app keeps its previous Subnet'; has_warned 'volume systemd-app keeps'; has_warned 'does not read .*typo'
[ "$(start_of named)" = "$app" ]
echo NetworkName=second >> app.network; sed -i s/a=2/a=1/ app.volume; rm typo.contaner; accept_quietly
prints 10.99.2 podman inspect systemd-named

# Files that a container reads, the only container of a pod, and the instance of a template.
echo A=2 > app.env; sed -i s/notes:1/notes:2/ member.image worker@.container; accept
prints A=2 podman inspect systemd-named; serves 7002 'Notes 2'; prints notes:2 podman inspect systemd-worker_a
echo two > key; sed -i s/7002/7003/ group.pod; accept
prints two cat "/proc/$(podman inspect --format '{{.State.Pid}}' systemd-named)/root/key"; serves 7003 'Notes 2'; runs client

# The operator stops a container that this update has restarted. Neither a repair nor another update's rollback starts it.
note=$(echo /run/eccluster-recipes/*.interrupted); grep -q client "$note"; cp "$note" ~/note
noted() { grep -oP "\"$1\":\\K[0-9]+" ~/note; }
# reload OFFSET: reloads at the update's revision. The offset is added to its serial.
reload() {
  cp ~/note "$note"
  EC_SERVICE=$(basename "$note" .interrupted) EC_SERIAL=$(($(noted serial) + $1)) EC_REVISION=$(noted revision) \
    EC_CHANGED=/dev/null eccfg recipe-step quadlet reload
}
systemctl stop client
reload 0; reload 1; EC_UNDOES=0 reload 0; not runs client
EC_UNDOES=0 reload -1; runs client

# A trial run pulls nothing. An update waits for an absent registry, while the former container serves.
podman rmi $IMAGE:3
mkdir app.container.d; printf '[Container]\nImage=%s\n' $IMAGE:3 > app.container.d/image.conf
eccfg try --add-all > ~/printed 2>&1
not podman image exists $IMAGE:3
systemctl stop docker-registry
eccfg commit --add-all -m Change
eventually prints 'cannot pull' eccfg status --node n1
serves 7001 'Notes 1'
systemctl start docker-registry; serves 7001 'Notes 3'
eventually eccfg wait; save

# Rollbacks need no registry, and start what the update has stopped.
systemctl stop docker-registry
printf 'Image=%s\n[Service]\nRestart=always\n' $IMAGE:5 >> app.container.d/image.conf; rm member.* group.pod
refuse 'named.service'; prints 'cannot open the database' eccfg status --node n1
serves 7001 'Notes 3'; serves 7003 'Notes 2'; runs client
echo 'HealthCmd=test -e /missing' >> app.container.d/image.conf; refuse 'health check'; finds_nothing
[ "$(start_of other adopted page)" = "$others" ]

# Files of the machine keep a new image from running.
mkdir $INSTALLED/adopted.container.d; printf '[Container]\nImage=%s\n' $IMAGE:1 > $INSTALLED/adopted.container.d/pin.conf
systemctl start docker-registry
container 2 Pull=newer > adopted.container; warns 'pin.conf overrides Image'; has_warned 'Pull=newer.*no rollback undoes'
mkdir /etc/systemd/system/page.service.d
{ printf '[Service]\nExecStart=\n'; systemctl cat page | grep '^ExecStart=/'; } > ~/pin.conf
mv ~/pin.conf /etc/systemd/system/page.service.d/
sed -i s/notes:4/notes:2/ page.container; refuse 'runs the image .*notes:4'

# Removed quadlets stop, also if systemd has forgotten their units. Their data stays.
echo nonsense > $INSTALLED/broken.container; systemctl daemon-reload; rm $INSTALLED/broken.container
rm -r app.* client.* member.* group.pod worker@.container; accept
[ "$(podman ps --all --format '{{.Names}}' | sort | xargs)" = 'systemd-adopted systemd-other systemd-page' ]
podman volume exists systemd-app; podman image exists $IMAGE:3

# An application ends five times before its database answers.
mkdir /srv/patient
echo 'for n in 1 2 3 4 5; do test -e /state/$n || { : > /state/$n; exit 1; }; done; . /start' > /srv/patient/start
container 1 Network=none Volume=/srv/patient:/state 'Exec=sh /state/start' \
  '[Unit]' StartLimitIntervalSec=0 '[Service]' Restart=always > patient.container
accept; runs patient; [ -e /srv/patient/5 ]

# A container outlives the reload, and then crashes in a loop. Its health check keeps verify from passing before that.
container 1 Network=none 'Exec=sleep 4' 'HealthCmd=test -e /missing' '[Service]' Restart=always > looping.container
refuse 'looping.service has failed since the reload'; not runs looping
container 1 Network=none 'Exec=sh -c "sleep 6; exit 1"' 'HealthCmd=test -e /missing' > crashing.container
refuse 'crashing.service has failed since the reload'

# A new service needs consent before it restarts a container with an edit that the container has not loaded.
LATE=/run/containers/systemd
mkdir -p $LATE ../late
container 1 Network=none > $LATE/late.container
systemctl daemon-reload; systemctl start late
late=$(start_of late)
sed -i -e '1i existing = "keep"' -e '/^existing *=/d' /etc/eccluster/agent.toml
printf '[[service]]\nname = "late"\nuse = "quadlet"\ninstall = [{ from = "late", to = "%s" }]\n' $LATE >> /etc/eccluster/agent.toml
systemctl restart eccfg-agent
eventually prints ^late eccfg service list
echo Environment=EDIT=1 >> $LATE/late.container; cp $LATE/late.container ../late/
not commit; grep -q 'late.container for the first time' ~/printed
[ "$(start_of late)" = "$late" ]
eccfg node discard n1 late
eventually prints EDIT=1 podman inspect systemd-late
eventually eccfg wait

# A revert needs no consent, although the container was restored and edited by hand.
echo '[Volume]' > ../late/spare.volume; mv ../late/late.container ~/; accept
cp ~/late.container $LATE; systemctl daemon-reload; systemctl start late
mkdir $LATE/late.container.d; printf '[Container]\nEnvironment=EDIT=2\n' > $LATE/late.container.d/edit.conf
undo; runs late

# A new drop-in restarts a container of the machine, too. With the edit, that container would get an empty volume.
echo '[Volume]' > $INSTALLED/own.volume
mkdir $INSTALLED/uploads
container 1 Network=none Volume=own.volume:/data Volume=./uploads:/uploads > $INSTALLED/own.container
systemctl daemon-reload; systemctl start own
echo data > $INSTALLED/uploads/file
mkdir own.container.d; printf '[Container]\nEnvironment=DROP_IN=1\n' > own.container.d/a.conf; accept
own=$(start_of own)
echo VolumeName=empty >> $INSTALLED/own.volume
printf '[Container]\nEnvironment=DROP_IN=2\n' > own.container.d/b.conf
not commit; grep -q 'own.volume for the first time' ~/printed
[ "$(start_of own)" = "$own" ]
eccfg node discard n1 "$RECIPE"
eventually prints DROP_IN=2 podman inspect systemd-own
eventually eccfg wait

# A mounted file that the commit brings is no data.
mkdir uploads; echo edit | tee $INSTALLED/uploads/setting > uploads/setting
printf '[Container]\nEnvironment=DROP_IN=3\n' > own.container.d/c.conf
not commit; grep -q 'uploads/setting for the first time' ~/printed
eccfg node discard n1 "$RECIPE"
eventually eccfg wait

# When the container itself is adopted, a file in its mounted directory may be an edit too.
echo edit > $INSTALLED/uploads/file; cp $INSTALLED/own.container .
not commit; grep -q 'uploads/file for the first time' ~/printed
eccfg node discard n1 "$RECIPE"
eventually eccfg wait

# The generator of Podman 4.9 reads no drop-ins, and writes no SourcePath for networks and volumes.
generator=/usr/local/lib/systemd/system-generators/podman-system-generator
mkdir -p ${generator%/*}
cat > $generator <<'END'
#!/bin/sh
hide='for dir in /etc/containers/systemd/*.d; do mount -t tmpfs none "$dir"; done'
without_source='/^SourcePath=.*\.(network|volume)$/d'
unshare --mount sh -c "$hide"'; exec /usr/lib/systemd/system-generators/podman-system-generator "$@"' sh "$@" |
  sed -E "$without_source"
[ "$1" = -dryrun ] || sed -i -E "$without_source" "$1"/*-network.service "$1"/*-volume.service
END
chmod +x $generator
printf '[Volume]\nLabel=a=1\n' > old.volume; echo '[Network]' > old.network
container 1 PublishPort=7011:8080 Network=old.network Volume=old.volume:/data > old.container
accept; not grep 'old\.' <(grep warning: ~/printed)
serves 7011 'Notes 1'
[ -z "$(systemctl show --value --property=SourcePath old-volume)" ]
printf '[Volume]\nLabel=a=2\n' > old.volume; warns 'volume systemd-old keeps its previous Label'
mkdir old.container.d; printf '[Container]\nImage=%s\n' $IMAGE:2 > old.container.d/release.conf
refuse 'this Podman does not read the drop-in .*release.conf; move its settings'
# A drop-in that was committed earlier is a finding.
find $INSTALLED/own.* -type f > ~/installed
EC_INSTALLED=~/installed prints 'does not read the drop-in .*own.container.d/a.conf' eccfg recipe-step quadlet prove
rm old.*; accept
not runs old; not runs old-network
