# The tests of booted.rs. They run on a booted machine n1, which is a managed server.
set -E
trap 'echo "${BASH_SOURCE##*/}:$LINENO failed: $BASH_COMMAND" >&2' ERR

has() { local all; all=$(cat); [[ $all == *"$1"* ]] || { echo "expected '$1' in: $all" >&2; return 1; }; }
finding() { { eccfg doctor --json || :; } | grep -F "\"$1\""; }
has_finding() { eventually "finding $1"; }
# file PATH TEXT: in the layer `default`.
file() { mkdir -p "$(dirname ~/conf/default/"$1")"; printf '%b\n' "$2" > ~/conf/default/"$1"; }
commit() { (cd ~/conf; eccfg commit --add-all --delete-all -m Change --wait 2>&1); }
undo() { (cd ~/conf; eccfg revert --commit "$(revision)" --repo default --wait; eccfg pull); }
# state UNIT: whether it runs, and whether it starts at boot.
state() { echo "<$(systemctl is-active "$1" || :) $(systemctl is-enabled "$1" 2> /dev/null || :)>"; }

start() {
  /opt/eccluster install > /dev/null
  ecconfigd init --managed --data /var/lib/eccluster/ecconfigd --node n1 --listen 127.0.0.1:2027
  eventually 'eccfg node list'
  eccfg bootstrap --clustername default --wc ~/conf
}

# unit DIRECTORY NAME [LINES OF ITS FIRST SECTION]
unit() {
  mkdir -p "$1"
  case $2 in
    *.timer) printf '[Timer]\nOnCalendar=yearly\n[Install]\nWantedBy=timers.target\n' ;;
    *) printf '[Unit]\nStartLimitIntervalSec=0\n%b\n[Service]\nExecStart=sleep infinity\n[Install]\nWantedBy=multi-user.target\n' "${3:-}" ;;
  esac > "$1/$2"
}

# deb NAME VERSION FIELDS [UNIT…]: a package in /srv/own, which enables and starts its units as Debian's do. A unit
# without a suffix is an init script, which requires $REQUIRED.
deb() {
  local tree=/root/debs/$1$2 file=/srv/own/$1$2.deb
  mkdir -p "$tree/DEBIAN" /srv/own
  printf "Package: $1\nVersion: $2\nArchitecture: all\nMaintainer: none\nDescription: a test\n$3" > "$tree/DEBIAN/control"
  printf '#!/bin/sh\n! test -e /root/hang || { touch /root/hangs; sleep infinity; }\n' > "$tree/DEBIAN/postinst"
  for name in "${@:4}"; do
    if [[ $name != *.* ]]; then
      printf '%b\n' "#!/bin/sh\n### BEGIN INIT INFO\n# Provides: $name\n# Required-Start: ${REQUIRED:-}" \
        '# Default-Start: 2 3 4 5\n# Default-Stop: 0 1 6\n### END INIT INFO' | install -D /dev/stdin "$tree/etc/init.d/$name"
      echo "update-rc.d $name defaults" >> "$tree/DEBIAN/postinst"
      continue
    fi
    unit "$tree/lib/systemd/system" "$name"
    [[ $name != *.timer ]] || unit "$tree/lib/systemd/system" "${name%.*}.service"
    echo "test -n \"\$2\" || systemctl enable $name; systemctl start $name" >> "$tree/DEBIAN/postinst"
  done
  chmod +x "$tree/DEBIAN/postinst"
  dpkg-deb --build "$tree" "$file" > /dev/null
  cat "$tree/DEBIAN/control" >> /srv/own/Packages
  printf 'Filename: ./%s\nSize: %s\nSHA256: %.64s\n\n' "$1$2.deb" "$(stat -c %s "$file")" "$(sha256sum "$file")" \
    >> /srv/own/Packages
}

# shop VERSION [MORE KEYS]
shop() {
  file services.toml "[service.shop]\nsources = 'shop-sources'\npackages = ['shop=$1']\nsettle = '0s'
users = [{ name = 'shop', groups = ['cards'] }]\ndirectories = [{ path = '/srv/shop', owner = 'shop:cards' }]
install = [{ from = 'shop', to = '/etc/shop', owner = 'shop' }]\nreload = ['systemctl', 'restart', 'shop']\n${2:-}"
}

packages_bring_only_what_boots() {
  : > /etc/apt/sources.list
  deb clock 1 '' clock.service
  deb rotate 1 '' rotate.timer
  deb rival 1 '' rival.service
  for version in 1 2 3; do deb shop $version 'Depends: rotate, rival\nConflicts: clock\n' shop.service; done
  dpkg --install /srv/own/clock1.deb
  echo 'deb [trusted=yes] file:/srv/own ./' > /etc/apt/sources.list.d/machine.list
  start
  file shop/conf one
  file shop-sources/shop.pref 'Package: shop\nPin: version *\nPin-Priority: 600'
  shop 1
  fails commit | has 'would remove clock'
  undo

  file shop/conf one
  file shop-sources/shop.pref 'Package: shop\nPin: version *\nPin-Priority: 600'
  shop 1 "replaces = ['clock']\non_removal = 'retire'"
  commit | has 'warning: n1: shop: new units are disabled, because no service needs them: rival.service of rival'
  eccfg status --node n1 | has rival.service
  test -s /etc/apt/preferences.d/shop.pref
  dpkg-query --show shop | has 1
  state shop | has '<active enabled>'
  state rotate.timer | has '<active enabled>'
  state rival | has '<inactive disabled>'
  state clock | has '<inactive'
  stat -c %U:%G /srv/shop /etc/shop/conf | xargs | has 'shop:cards shop:'
  id shop | has cards

  # The revert of a first installation.
  undo
  state shop | has '<inactive'
  eventually "state clock | has '<active enabled>'"
  test ! -e /etc/apt/preferences.d/shop.pref -a -d /srv/shop
  undo
  state shop | has '<active enabled>'

  # An upgrade restarts once, and no revert downgrades.
  mkdir -p /etc/systemd/system/shop.service.d
  printf '[Service]\nExecStartPre=sh -c "echo start >> /root/starts"\n' > /etc/systemd/system/shop.service.d/count.conf
  systemctl daemon-reload
  shop 2 "replaces = ['clock']\non_removal = 'retire'"
  commit
  test "$(cat /root/starts)" = start
  undo 2>&1 | has 'the newer version 2 of shop stays'
  dpkg-query --show shop | has 2
  has_finding package-differs

  # A version whose program ends at once.
  mkdir -p /etc/systemd/system/shop.service.d
  printf '[Service]\nExecStart=\nExecStart=false\n' > /etc/systemd/system/shop.service.d/crash.conf
  shop 3 "replaces = ['clock']\non_removal = 'retire'"
  sed -i "s/settle = '0s'/settle = '10s'/" ~/conf/default/services.toml
  fails commit | has 'verify of shop'
  rm /etc/systemd/system/shop.service.d/crash.conf
  systemctl daemon-reload
  systemctl reset-failed shop
  systemctl start shop

  rm ~/conf/default/services.toml
  commit
  state shop | has '<inactive'
  eventually "state clock | has '<active enabled>'"
  test ! -e /etc/shop/conf -a -d /srv/shop
  journalctl --unit eccfg-agent > log
  fails grep 'not yet as it was' log
}

units_and_rules_of_the_machine_stay() {
  unit /etc/systemd/system old.service
  systemctl enable --now old
  nft 'add table inet former; add chain inet former input'
  start
  unit ~/conf/default/app/systemd app.service Conflicts=old.service
  file services.toml "[service.app]\nuse = 'application'\nsettle = '0s'\ndebounce = '0s'"
  fails commit | has 'would stop old.service'
  state old | has '<active enabled>'
  echo "replaces = ['old.service']" >> ~/conf/default/services.toml
  commit
  state old | has '<inactive disabled>'
  sed -i 's/sleep infinity/sleep 99999/' ~/conf/default/app/systemd/app.service
  commit
  pgrep -f 'sleep 99999'

  # The links follow the unit's file, also in a rollback.
  links() { echo "<$(cd /etc/systemd/system; echo *.wants/app.service)>"; }
  sed -i 's/multi-user/graphical/' ~/conf/default/app/systemd/app.service
  commit
  links | has '<graphical.target.wants/app.service>'
  sed -i 's/graphical/multi-user/; s/^ExecStart=/ExecStartPre=false\n&/' ~/conf/default/app/systemd/app.service
  fails commit | has 'reload of app failed'
  links | has '<graphical.target.wants/app.service>'
  undo

  file nftables/nftables.conf 'flush ruleset\ntable inet ours {}'
  echo -e "[service.nftables]\nuse = 'nftables'" >> ~/conf/default/services.toml
  commit
  fails nft list table inet former
  systemctl cat nftables | has 00-eccluster.conf
  undo
  eventually 'nft list chain inet former input'
  eventually '! systemctl cat nftables | grep 00-eccluster.conf'

  # A service that is only forgotten loses its secret.
  echo password > password
  eccfg secret set password=password --service app --node n1
  (cd ~/conf; eccfg pull)
  file app/etc/password.j2 '{{ secret("password") }}'
  commit
  rm ~/conf/default/services.toml
  commit
  has_finding service-abandoned
}

# The unit of app needs a directory in /run. booted.rs reboots the machine between the two parts.
# declaration NAME UNIT [MORE KEYS]: a service that restarts a unit.
declaration() {
  echo "[service.$1]\ninstall = [{ from = '$1', to = '/etc/$1' }]\nreload = ['systemctl', 'restart', '$2']"
  echo "settle = '0s'\ntimeout = '5s'\n${3:-}"
}

idle_or_failed_service_touches_nothing() {
  : > /etc/apt/sources.list
  echo 'deb [trusted=yes] file:/srv/own ./' > /etc/apt/sources.list.d/own.list
  deb clock 1 '' clock.service
  deb watch 1 'Conflicts: clock\n' watch.service
  dpkg --install /srv/own/clock1.deb
  start

  # The service has never had a file here, so its retirement leaves the machine's unit alone.
  file services.toml "$(declaration time clock "on_removal = 'retire'")"
  commit
  rm ~/conf/default/services.toml
  commit
  state clock | has '<active enabled>'

  file services.toml "$(declaration watch watch "packages = ['watch']\nreplaces = ['clock']\ncheck = ['false']")"
  file watch/conf one
  fails commit | has 'check of watch failed'
  cp /var/log/dpkg.log /root/installed
  file README unrelated
  commit
  cmp /var/log/dpkg.log /root/installed
  state clock | has '<active enabled>'
}

services_of_one_unit_fail_together() {
  unit /etc/systemd/system web.service
  start
  # Each verify sees the files of both.
  local verify="verify = ['sh', '-c', '! grep -r BAD /etc/base /etc/site']"
  file services.toml "$(declaration base web "$verify")\n$(declaration site web "$verify")"
  file base/conf one
  file site/conf one
  commit

  systemctl stop eccfg-agent
  file base/conf two
  (cd ~/conf; eccfg commit --add-all -m Good)
  file site/conf BAD
  (cd ~/conf; eccfg commit --add-all -m Bad)
  # Both commits reach the node in one update.
  eventually "eccfg node list | grep '^n1 ' | has 'default $(revision | tr -d r),'"
  systemctl start eccfg-agent
  eventually "eccfg node list | grep '^n1 ' | has 'agent failed'"
  fails eccfg wait > /root/verdict 2>&1
  fails grep 'repair' /root/verdict
  cat /etc/{base,site}/conf | xargs | has 'one one'
  undo
  eccfg wait
  cat /etc/{base,site}/conf | xargs | has 'two one'

  # A service that has failed alone is not loaded again for a commit of the other one.
  file site/conf BAD
  fails commit
  file base/conf good
  commit
  cat /etc/{base,site}/conf | xargs | has 'good one'

  # The correction may also be the removal of the other service.
  file base/conf three
  file site/conf 'BAD again'
  fails commit
  file services.toml "$(declaration base web "$verify")"
  commit
  has three < /etc/base/conf
}

reload_of_a_killed_agent_costs_no_time() {
  unit /etc/systemd/system slow.service
  printf '[Service]\nExecReload=sh -c "touch /root/reloads; sleep 7"\n' >> /etc/systemd/system/slow.service
  start
  file services.toml "$(declaration slow slow | sed 's/restart/reload/; s/5s/10s/')"
  file slow/conf one
  commit
  file slow/conf two
  (cd ~/conf; eccfg commit --add-all -m Two)
  eventually 'test -e /root/reloads'
  systemctl kill --signal KILL --kill-whom main eccfg-agent
  eccfg wait "$(revision)"
}

declare_volatile_directory() {
  start
  unit ~/conf/default/app/systemd app.service
  printf '[Service]\nUser=app\nExecStartPre=touch /run/app/socket\n' >> ~/conf/default/app/systemd/app.service
  file services.toml "[service.app]\nuse = 'application'\nsettle = '0s'\ndebounce = '0s'\non_removal = 'retire'
directories = [{ path = '/run/app', owner = 'app:app', mode = '0750' }]"
  commit
  eventually "state app | has '<active enabled>'"
  # So only the boot can make the directory.
  systemctl disable eccfg-agent
}

volatile_directory_precedes_its_unit() {
  eventually "state app | has '<active enabled>'"
  stat -c '%U:%G %a' /run/app | has 'app:app 750'
  systemctl start eccfg-agent
  eventually 'eccfg wait --timeout 10s'
  rm ~/conf/default/services.toml
  commit
  eventually 'test ! -e /etc/tmpfiles.d/zz-eccluster-app.conf'
}

cut_installation_is_completed() {
  : > /etc/apt/sources.list
  deb shop 1 '' shop.service
  start
  file shop/conf one
  file shop-sources/shop.list 'deb [trusted=yes] file:/srv/own ./'
  shop 1
  touch /root/hang
  (cd ~/conf; eccfg commit --add-all -m Shop)
  eventually 'test -e /root/hangs'
  rm /root/hang
  systemctl kill --signal KILL eccfg-agent
  eventually 'eccfg wait --timeout 10s'
  dpkg --audit | diff /dev/null -
  state shop | has '<active enabled>'
}

absent_mirror_is_waited_for() {
  : > /etc/apt/sources.list
  deb shop 1 '' shop.service
  start
  file shop/conf one
  file shop-sources/shop.list 'deb [trusted=yes] http://127.0.0.1:8080/ ./'
  shop 1
  (cd ~/conf; eccfg commit --add-all -m Shop)
  eventually "eccfg node list | has 'the agent tries again'"
  has_finding package-source-failing
  finding package-source-failing | has 'Failed to fetch http://127.0.0.1:8080/'
  cat > serve <<'END'
read -r _ path _
while read -r line && [ "$line" != $'\r' ]; do :; done
file=/srv/own$path status='200 OK'
[ -f "$file" ] || file=/dev/null status='404 Not Found'
printf 'HTTP/1.1 %s\r\nContent-Length: %s\r\nConnection: close\r\n\r\n' "$status" "$(wc -c < "$file")"
cat "$file"
END
  systemd-run --quiet systemd-socket-activate --accept --inetd --listen 127.0.0.1:8080 bash /root/serve
  eventually "state shop | has '<active enabled>'"
  eventually '! finding package-source-failing'
}

# The machine n2 has joined, and both have the unit shop.
stopped_unit_pins_nothing() {
  eccfg bootstrap --clustername default --wc ~/conf
  printf '[[ring]]\nnodes = ["n1"]\n' > ~/conf/.rollout.toml
  file shop/conf one
  cat > ~/conf/default/services.toml <<'END'
[service.shop]
install = [{ from = "shop", to = "/etc/shop" }]
reload = ["systemctl", "restart", "shop"]
health_interval = "1h"
health_fall = 1
END
  commit
  eventually 'eccfg service list --node n1 | grep ^shop | has healthy'
  systemctl stop shop
  file shop/conf two
  (cd ~/conf; eccfg commit -m Change)
  eventually 'has two < /etc/shop/conf'
  eventually "eccfg rollout | has 'n2  healthy: restarted shop'"
  eccfg rollout | fails grep Pinned
  has two < /etc/shop/conf
  state shop | has '<inactive'
}

misspelt_source_is_named_during_its_rollout() {
  : > /etc/apt/sources.list
  deb shop 1 '' shop.service
  start
  printf '[[ring]]\nnodes = ["n1"]\n' > ~/conf/.rollout.toml
  commit
  file shop/conf one
  file shop-sources/shop.list 'deb [trusted=yes] file:/srv/onw ./'
  shop 1
  (cd ~/conf; eccfg commit --add-all -m Shop)
  has_finding package-source-failing
  finding package-source-failing | has 'Failed to fetch file:/srv/onw/'
  (cd ~/conf; eccfg rollout abort)
  eventually '! finding package-source-failing'
  eventually 'test ! -e /etc/apt/sources.list.d/shop.list'
}

replaced_package_returns_with_its_mirror() {
  : > /etc/apt/sources.list
  deb clock 1 '' clock.service
  deb shop 1 'Conflicts: clock\n' shop.service
  dpkg --install /srv/own/clock1.deb
  echo 'deb [trusted=yes] file:/srv/own ./' > /etc/apt/sources.list.d/machine.list
  start
  file shop/conf one
  file shop-sources/shop.pref 'Package: shop\nPin: version *\nPin-Priority: 600'
  shop 1 "replaces = ['clock']"
  commit
  mv /srv/own/clock1.deb /root
  undo
  has_finding package-missing
  mv /root/clock1.deb /srv/own
  eventually "state clock | has '<active enabled>'"
  eventually '! finding package-missing'
}

broken_package_is_named_and_blames_no_other() {
  : > /etc/apt/sources.list
  deb shop 1 '' shop.service
  deb torn 1 ''
  echo '! test -e /root/fail' >> /root/debs/torn1/DEBIAN/postinst
  dpkg-deb --build /root/debs/torn1 /root/torn.deb
  touch /root/fail
  fails dpkg --install /root/torn.deb
  start
  file shop/conf one
  file shop-sources/shop.list 'deb [trusted=yes] file:/srv/own ./'
  shop 1
  commit
  state shop | has '<active enabled>'
  has_finding package-broken
  finding package-broken | has 'the package torn is'
  rm /root/fail
  dpkg --configure --pending
  eventually '! finding package-broken'
}

# The command line dies, and the operator holds another package.
named_versions_are_held_during_a_maintenance() {
  : > /etc/apt/sources.list
  for version in 1 2; do deb shop $version '' shop.service; done
  apt-mark hold bash
  start
  file shop/conf one
  file shop-sources/shop.list 'deb [trusted=yes] file:/srv/own ./'
  local upgrade='apt-get --yes upgrade && touch /root/upgraded; until test -e /root/go; do sleep 0.1; done'
  shop 1 "[maintenance]\nrun = ['sh', '-c', '$upgrade']"
  commit
  # Holding a package needs the lock too, so the agent is asked a second time.
  hold_lock /var/lib/dpkg/lock-frontend 'test $(journalctl --unit eccfg-agent | grep -c command=.maintain) -ge 2'
  eccfg node maintain n1 & local driver=$!
  eventually 'test -e /root/upgraded'
  kill -9 $driver
  apt-mark showhold | xargs | grep -x 'bash shop'
  touch /root/go
  eventually 'apt-mark showhold | xargs | grep -x bash'
  dpkg-query --show --showformat '${Version}' shop | grep -x 1
}

# The maintenance of the guide, which booted.rs has copied to the machine.
declare_patch_day() {
  start
  sed -n '/^    \[maintenance\]/,/^    """\]/s/^    //p' /run/upgrades.md > ~/conf/default/services.toml
  commit
}

# hold_lock FILE [SCRIPT]: locks it as apt does, until the script succeeds, or the maintenance's output has a line about it.
hold_lock() {
  local condition=${2:-grep -qs $1 /var/lib/eccluster/agent/n1/maintenance/output}
  perl -MFcntl -e '
    open my $file, ">", $ARGV[0] or die;
    my $whole = pack "s x30", F_WRLCK;
    fcntl $file, F_SETLK, $whole or die;
    system "touch $ARGV[0].held; until $ARGV[1]; do sleep 0.1; done"' "$1" "$condition" &
  eventually "test -e $1.held"
}

# A kernel is a package with a new name. The upgrade of the library makes needrestart restart all that use it.
patch_day_installs_a_new_kernel() {
  echo 'deb [trusted=yes] file:/srv/own ./' > /etc/apt/sources.list
  deb kernel-1 1 ''
  deb kernel 1 'Depends: kernel-1\n'
  deb clock 1 '' clock.service
  deb shop 1 ''
  apt-get update; apt install kernel clock shop
  deb kernel-2 1 ''
  deb kernel 2 'Depends: kernel-2\n'
  deb shop 2 'Conflicts: clock\n'
  declare_patch_day

  echo '$nrconf{restart} = "a";' > /etc/needrestart/conf.d/automatic.conf
  local library=$(realpath /lib/*-linux-gnu/libc.so.6) before=$(systemctl show --property MainPID clock)
  echo "DPkg::Pre-Invoke { \"cp -a $library $library.new; mv $library.new $library\"; };" > /etc/apt/apt.conf.d/library
  hold_lock /var/lib/apt/lists/lock
  hold_lock /var/lib/dpkg/lock-frontend
  eccfg node maintain n1 > said
  dpkg-query --show kernel-2
  grep -A 1 'kept back' said | has shop
  test "$(systemctl show --property MainPID clock)" != "$before"
  journalctl --unit 'eccluster-maintenance-*' --grep Started --quiet | wc -l | grep -x 1
}

patch_day_fails_without_its_mirror() {
  echo 'deb http://127.0.0.1:9/debian stable main' > /etc/apt/sources.list
  declare_patch_day
  fails eccfg node maintain n1 | has 'Failed to fetch http://127.0.0.1:9/'
}

maintenance_spares_itself_and_other_tables() {
  start
  # As an upgrade of its package, the command restarts the firewall.
  echo 'flush ruleset' > /etc/nftables.conf
  systemctl start nftables
  nft add table inet containers
  local run='systemctl try-restart nftables; echo begun >> /root/runs; sleep infinity'
  file services.toml "[maintenance]\nrun = ['sh', '-c', '$run']"
  commit
  fails eccfg node maintain n1 > said & local driver=$!
  eventually 'test -s /root/runs'
  fails systemctl restart 'eccluster-maintenance-*'
  systemctl kill 'eccluster-maintenance-*'
  wait $driver
  has 'its command was interrupted' < said
  test "$(cat /root/runs)" = begun
  nft list table inet containers
  eventually 'systemctl show --property ExecStop nftables | grep flush'

  # No service declares these units. Only the one counts that ran before.
  eccfg node maintain --abort
  systemd-run --unit shop sleep infinity
  run='systemd-run --wait --unit job false; systemctl kill --signal KILL shop'
  file services.toml "[maintenance]\nrun = ['sh', '-c', '$run']"
  commit
  fails eccfg node maintain n1 --timeout 2s | has 'recovering: the unit shop.service fails'
  systemctl reset-failed shop
  eccfg node maintain --resume | has 'n1  done'
}

firewall_spares_the_tables_of_others() {
  local own='table inet filter; delete table inet filter; table inet filter { chain input { accept; }; }'
  echo 'table inet former {}; table inet filter { chain output {}; }' > /etc/nftables.conf
  systemctl enable --now nftables
  nft 'add table inet containers; add chain inet containers forward'
  start
  file services.toml "[service.nftables]\nuse = 'nftables'"
  file nftables/nftables.conf "$own"
  commit > said
  has 'the table inet former is no longer declared, and stays' < said
  fails grep removed said
  nft delete table inet former

  # An upgrade of the package restarts the unit. Only a stop removes all rules.
  systemctl try-restart nftables
  nft list chain inet containers forward
  nft list chain inet filter input | grep -c accept | grep -x 1
  systemctl stop nftables
  test -z "$(nft list tables)"
  systemctl start nftables
  nft 'add table inet containers; add chain inet containers forward'

  nft add chain inet filter bans
  file nftables/nftables.conf "$own # again"
  commit | has 'the reload has removed chains of the table inet filter'

  # The rollback removes the table that has cut the node off.
  file nftables/nftables.conf "$own\ntable inet out { chain out { type filter hook output priority 0; policy drop; }; }"
  fails commit | has 'no longer reaches'
  fails nft list table inet out

  file nftables/nftables.conf "$own\ntable ip nat { chain ours {}; }"
  commit | has 'the rules do not empty the table ip nat first'
  nft add chain ip nat theirs
  file nftables/nftables.conf "$own"
  commit | has 'the table ip nat is no longer declared, and stays'
  nft list chain ip nat theirs
  fails nft list chain ip nat ours

  # The same for a chain in the table of another program.
  file nftables/nftables.conf "$own\ntable ip nat { chain out { type filter hook output priority 0; policy drop; }; }"
  fails commit | has 'no longer reaches'
  fails nft list chain ip nat out
  nft list chain ip nat theirs
  nft list chain inet containers forward

  file nftables/nftables.conf "$own\ndelete table ip nat; table ip nat {}"
  commit | has 'the reload has removed chains of the table ip nat'
  file nftables/nftables.conf "flush ruleset\n$own"
  commit | has 'warning: n1: nftables: the reload has removed the table inet containers'
  file nftables/nftables.conf "$own"
  commit > said
  fails grep warning said

  # Rules that do not empty their table outlast a rollback, but not a restart.
  file nftables/nftables.conf 'table inet grows { chain input { tcp dport 1 accept; }; }'
  commit
  file nftables/nftables.conf 'table inet grows { chain input { tcp dport 2 accept; }; }'
  file services.toml "[service.nftables]\nuse = 'nftables'\nverify = ['false']\ntimeout = '2s'"
  fails commit
  has_finding not-in-force
  systemctl restart nftables
  nft list table inet grows | grep dport | xargs | grep -x 'tcp dport 1 accept'
}

# app PACKAGES [MORE KEYS]: a service that names no unit.
app() {
  file app/conf one
  file services.toml "[service.app]\npackages = [$1]\nsettle = '0s'\ninstall = [{ from = 'app', to = '/etc/app' }]\n${2:-}"
}
use_own_packages() { echo 'deb [trusted=yes] file:/srv/own ./' > /etc/apt/sources.list; }

metapackage_stands_for_its_daemons() {
  use_own_packages
  deb cached 1 '' cached.service
  deb cache 1 'Depends: cached\n'
  deb fpm8 1 'Depends: cache\n' fpm8.service
  deb fpm 1 'Depends: absent | fpm8 (>= 1)\n'
  start
  app "'fpm'"
  commit | has 'no service needs them: cached.service of cached'
  eventually "state fpm8 | has '<active enabled>'"
  state cached | has '<inactive disabled>'

  # This one is installed already.
  app "'fpm', 'cache'"
  commit > said
  fails grep warning said
  eventually "state cached | has '<active enabled>'"

  deb fpm8 2 '' fpm8.service
  deb plugin 1 'Depends: fpm8 (>= 2)\n'
  deb fpm 2 'Depends: fpm8 (>= 2)\n'
  deb fpm 3 'Depends: fpm8\n'
  app "'fpm', 'cache', 'plugin'"
  fails commit | has 'would upgrade fpm8'
  local before=$(systemctl show --property InvocationID fpm8)
  app "'fpm=2', 'cache'"
  commit
  test "$(systemctl show --property InvocationID fpm8)" != "$before"

  # The node has never accepted what this revert takes back. No pin takes it back before.
  printf '[[ring]]\nmax_failed = 1\n' > ~/conf/.rollout.toml
  commit
  app "'fpm=3', 'cache'" "check = ['false']"
  fails commit
  undo 2>&1 | has 'the newer version 3 of fpm stays'
}

init_scripts_count_as_units() {
  use_own_packages
  for name in former helper stray; do deb $name 1 '' $name; done
  REQUIRED=helper deb oldd 1 'Depends: helper, stray\n' oldd
  deb old 1 'Depends: oldd\n'
  dpkg --install /srv/own/former1.deb
  systemctl daemon-reload
  systemctl start former
  start
  app "'old'" "replaces = ['former.service']"
  commit > said
  has 'no service needs them: stray.service of stray' < said
  has 'former.service is disabled' < said
  for name in oldd helper; do eventually "state $name | has '<active enabled>'"; done
  for name in former stray; do state $name | has '<inactive disabled>'; done
  undo
  eventually "state former | has '<active enabled>'"
  state oldd | has '<inactive disabled>'
}

provider_is_not_the_real_package() {
  use_own_packages
  deb clock 1 '' clock.service
  deb fork 1 'Provides: real, mta\n'
  deb other 1 'Provides: mta\n'
  deb real 1 'Provides: clock\nConflicts: clock\n' real.service
  dpkg --install /srv/own/{clock,fork}1.deb
  start
  app "'real', 'mta'" "replaces = ['clock']"
  commit
  eventually "state real | has '<active enabled>'"
  undo
  eventually "state clock | has '<active enabled>'"

  # A service that runs with a provider keeps it.
  app "'mta'"
  commit
  deb mta 1 ''
  apt-get update
  app "'mta', 'other'"
  commit
  fails dpkg --status mta

  # A provider that conflicts with the real package stays, unless the service replaces it.
  deb tool-ldap 1 'Provides: tool\nConflicts: tool\n'
  deb tool 1 ''
  deb extra 1 ''
  dpkg --install /srv/own/tool-ldap1.deb
  app "'tool', 'extra'"
  commit | has 'tool-ldap stays in place of tool'
  dpkg --status tool-ldap extra
  app "'tool', 'extra'" "replaces = ['tool-ldap']"
  commit
  dpkg --status tool
}

unsigned_source_refuses_only_its_own_change() {
  mkdir /srv/{foreign,own}
  for name in foreign own; do
    : > /srv/$name/Packages
    printf 'Date: %s\nSHA256:\n %.64s 0 Packages\n' "$(date -Ru)" "$(sha256sum < /dev/null)" > /srv/$name/Release
  done
  echo 'deb file:/srv/foreign ./' > /etc/apt/sources.list
  fails apt-get update | has 'is not signed'
  start
  app '' "sources = 'app-sources'"
  file app-sources/app.list 'deb file:/srv/own ./'
  fails commit | has "own ./ Release' is not signed"
  file app-sources/app.list 'deb [trusted=yes] file:/srv/own ./'
  commit

  # A package from a good source is installed, with a warning.
  cp -r /srv/foreign /srv/second
  rm /srv/own/Release /var/lib/apt/lists/_srv_own_*
  deb tool 1 ''
  app "'tool'" "sources = 'app-sources'"
  file app-sources/second.list 'deb file:/srv/second ./'
  commit | grep warning: | has "second ./ Release' is not signed"
  dpkg --status tool
}

proof_fails_only_what_an_update_causes() {
  local machines=/etc/ssh/sshd_config.d/z.conf own=ssh/sshd_config.d/own.conf
  local lockout='no listed person with sudo can log in'
  warns_of_lockout() { grep warning: | has "$lockout"; }
  ssh-keygen -q -t ed25519 -N '' -f key
  mkdir /etc/logins
  printf '[alice]\nkeys = ["%s"]\nsudo = true\n' "$(cat key.pub)" > /etc/logins/a.toml
  declare_ssh() {
    file services.toml "[service.ssh]\nuse = 'openssh'\nsettle = '0s'
verify = ['sh', '-c', '! rm /root/crash || systemctl kill --signal KILL eccfg-agent']"
    file $own 'AllowUsers alice'
  }
  start

  # A revert takes the service's last file.
  echo 'AllowUsers deploy' > $machines
  declare_ssh
  commit
  undo 2>&1 | warns_of_lockout
  declare_ssh
  commit

  # The agent loses its baseline with a restart.
  touch crash
  file $own 'AllowUsers bob'
  fails commit | has "verify of ssh failed: $lockout"
  test ! -e crash
  echo 'DenyUsers alice' > $machines
  touch crash
  file $own 'AllowUsers alice bob'
  commit | warns_of_lockout
  test ! -e crash

  # sshd gives no baseline.
  echo 'Nonsense yes' > /etc/ssh/sshd_config.d/broken.conf
  file ssh/sshd_config.d/broken.conf '# corrected'
  commit | warns_of_lockout
}

# package_for_dnf NAME VERSION [TAGS [SECTIONS]]: a package in /srv/own, with a unit.
package_for_dnf() {
  unit /root/units "$1.service"
  printf '%b\n' "Name: $1\nVersion: $2\nRelease: 1\nSummary: a test\nLicense: MIT\nBuildArch: noarch\n${3:-}" \
    "%description\n%install\ninstall -D -m 644 -t %{buildroot}/usr/lib/systemd/system /root/units/$1.service" \
    "%files\n/usr/lib/systemd/system/$1.service\n${4:-}" > spec
  rpmbuild --quiet -bb --define '_rpmdir /srv/own' spec
}

pose_as_fedora() {
  printf 'ID=fedora\nVERSION_ID=40\n' > /usr/lib/os-release
  mkdir -p /etc/dnf/vars; echo 40 > /etc/dnf/vars/releasever
  # Debian's rpm keeps its database in the home.
  mkdir -p /etc/rpm; echo '%_dbpath /var/lib/rpm' > /etc/rpm/macros
}

dnf_names_wrong_keys_and_failed_scripts() {
  pose_as_fedora
  local enable='posix.symlink("/usr/lib/systemd/system/shopd.service", "/etc/systemd/system/multi-user.target.wants/shopd.service")'
  package_for_dnf shopd 1 '' "%post -p <lua>\n$enable; error('no')"
  package_for_dnf shop 1 'Requires: shopd' '%exclude /usr/lib/systemd/system/shop.service'
  package_for_dnf fork 1 'Provides: shop'
  rpm --install /srv/own/noarch/fork-1-1.noarch.rpm
  for name in right wrong; do
    gpg --batch --passphrase '' --quick-generate-key $name rsa2048
    gpg --armor --export $name > /srv/$name.asc
  done
  rpmsign --define '_gpg_name right' --define '__gpg /usr/bin/gpg' --addsign /srv/own/noarch/shop*
  createrepo_c /srv/own
  gpg --local-user right --armor --detach-sign /srv/own/repodata/repomd.xml
  start
  # repository CHECK KEY
  repository() { file app-sources/app.repo "[$1-$2]\nname=own\nbaseurl=file:///srv/own\n$1=1\ngpgkey=file:///srv/$2.asc"; }
  is_refused() { fails commit > said; has "$1" < said; fails grep 'tries again' said; }
  app "'shopd'" "sources = 'app-sources'"
  repository repo_gpgcheck wrong; is_refused 'Bad GPG signature'
  repository repo_gpgcheck missing; is_refused missing.asc
  repository gpgcheck wrong; is_refused 'GPG check FAILED'
  repository gpgcheck missing; is_refused missing.asc

  app "'shop'" "sources = 'app-sources'"
  repository gpgcheck right
  commit | has 'the POSTIN script of the package shopd has failed'
  dnf history info shopd | has 'lua script failed'
  eventually "state shopd | has '<active enabled>'"
  # No package is missing now.
  repository repo_gpgcheck wrong; is_refused 'Bad GPG signature'

  # The key of another repository refuses nothing, and no key refuses a revert.
  sed 's/^\[.*/[foreign]/' ~/conf/default/app-sources/app.repo > /etc/yum.repos.d/foreign.repo
  cp /srv/right.asc /srv/former.asc
  repository repo_gpgcheck former; commit
  repository repo_gpgcheck right; commit
  rm -r /srv/former.asc /var/cache/dnf/*former*
  undo
  grep former /etc/yum.repos.d/app.repo
}

dnf_keeps_a_conflicting_provider() {
  pose_as_fedora
  package_for_dnf tool 1
  package_for_dnf tool-minimal 1 'Provides: tool\nConflicts: tool'
  createrepo_c /srv/own
  rpm --install /srv/own/noarch/tool-minimal-1-1.noarch.rpm
  start
  file app-sources/app.repo '[own]\nname=own\nbaseurl=file:///srv/own\ngpgcheck=0'
  app "'tool'" "sources = 'app-sources'"
  commit | has 'tool-minimal stays in place of tool'
  rpm --query tool-minimal
}

dnf_works_like_apt() {
  pose_as_fedora
  package_for_dnf clock 1
  for version in 1 2; do package_for_dnf shop $version 'Conflicts: clock'; done
  createrepo_c /srv/own
  rpm --install /srv/own/noarch/clock-1-1.noarch.rpm
  systemctl enable --now clock
  start
  file shop/conf one
  file shop-sources/shop.repo '[own]\nname=own\nbaseurl=file:///srv/own\ngpgcheck=0'
  shop 1
  fails commit | has 'would remove clock'
  shop 1 "replaces = ['clock']"
  commit
  rpm --query --all | xargs | has shop-1-1
  fails rpm --query clock
  state shop | has '<active enabled>'
  state clock | has '<inactive'
  shop 2 "replaces = ['clock']"
  commit
  undo
  rpm --query shop | has shop-2-1
  has_finding package-differs
  shop 3 "replaces = ['clock']"
  fails commit | has shop-3
}
