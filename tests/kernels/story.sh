# shellcheck shell=bash
# The steps of the story on one virtual machine. The machine is 192.0.2.1 on a bridge. Network namespaces are the second
# member of DuraVIP, 192.0.2.2, and a client, 192.0.2.20.

conf=/etc/eccluster/conf data=/var/lib/eccluster/ecconfigd

eventually() { # SCRIPT
  local deadline=$((SECONDS + 300))
  until eval "$1"; do
    [ $SECONDS -lt $deadline ] || { echo "not within 5 minutes: $1" >&2; return 1; }
    sleep 2
  done
}
commit() { eccfg commit --add-all --wait --timeout 10m -m "$1"; }
client() { ip netns exec client "$@"; }
page() { client curl --silent --max-time 10 "http://$1"; }
type_of() { stat --format %C "$1" | cut -d: -f3; }

add_host() { # NAME ADDRESS
  ip netns add "$1"
  ip link add "$1" master lan up type veth peer name lan netns "$1"
  ip -n "$1" -batch - <<END
link set lo up
link set lan up
addr add $2/24 dev lan
END
}

install_package() {
  ip link add lan address 02:00:00:00:00:01 up type bridge
  ip addr add 192.0.2.1/24 dev lan
  add_host lb2 192.0.2.2
  add_host client 192.0.2.20
  echo '127.0.0.1 localhost
192.0.2.1 vm' >/etc/hosts
  dpkg --install /mnt/eccluster.deb
  ecconfigd init --managed --data $data --node vm --listen 0.0.0.0:2027
  eventually "[ -d $conf/default ]"
}

commit_to_nginx() {
  eventually 'systemctl is-active --quiet nginx'
  cat >$conf/default/services.toml <<'END'
[service.nginx]
use = "nginx"
packages = ["nginx-light"]
END
  mkdir $conf/default/nginx
  cat >$conf/default/nginx/nginx.conf.j2 <<'END'
pid /run/nginx.pid;
events {}
http { server { return 200 "This is {{ node.name }}"; } }
END
  commit 'Run nginx'
  [ "$(page vm)" = 'This is vm' ]
}

# 300 kB at 100 kbit/s take 24 seconds.
clone_slowly() {
  head -c 300000 /dev/urandom >$conf/default/large
  commit 'Add a large file'
  tc qdisc add dev client root tbf rate 100kbit burst 4k latency 1s
  local begun=$SECONDS
  client git -c http.version=HTTP/1.1 -c http.sslCAInfo=$data/ca.pem \
    clone "https://admin:$(cat $data/admin-password)@vm:2027/default.git" ~/clone
  [ $((SECONDS - begun)) -ge 20 ]
  cmp ~/clone/default/large $conf/default/large
  tc qdisc delete dev client root
}

# The client has to learn by itself where the address is. Only lb1 has a web server, but both answer its ARP request.
move_address() {
  mkdir -p /srv/vip/{global,default,lb1,lb2}
  printf '[node.lb%s]\naddress = "192.0.2.%s"\n' 1 1 2 2 >/srv/vip/global/cluster.toml
  cat >/srv/vip/default/duravip.toml <<'END'
no_quorum = "stop"
dead_after = "10s"
[topology."192.0.2.0/24"]
interface = "lan"
[vip."192.0.2.10"]
preference = "lb1"
END
  (umask 077; head -c 32 /dev/urandom | od -An -vtx1 | tr -d ' \n' >/srv/vip.key)
  # The members must not find the identity of this machine.
  local run=(env ECCLUSTER_CONFIG=/srv/vip/etc duravip run --conf /srv/vip --cluster-key /srv/vip.key)
  systemd-run --unit lb1 --setenv ECCLUSTER_RUN=/run/lb1 "${run[@]}" --node lb1
  systemd-run --unit lb2 --setenv ECCLUSTER_RUN=/run/lb2 -p NetworkNamespacePath=/run/netns/lb2 "${run[@]}" --node lb2
  export ECCLUSTER_RUN=/run/lb1
  eventually 'duravip show | grep "192.0.2.10.*lb1.*safe"'
  eventually '[ "$(page 192.0.2.10)" = "This is vm" ]'

  duravip move 192.0.2.10 to lb2
  eventually 'duravip show | grep "192.0.2.10.*lb2.*safe"'
  ip -n lb2 addr show lan | grep -w 192.0.2.10
  if ip addr show lan | grep -w 192.0.2.10; then return 1; fi
  eventually "ip -n client neigh show 192.0.2.10 | grep $(ip -n lb2 -brief link show lan | awk '{ print $3 }')"
  systemctl stop lb1 lb2
}

collect_log_line() {
  printf '[log.system]\ninput = "journald"\n[managers.vm]\n' >$conf/default/logd.toml
  commit 'Collect the journal'
  logger --tag story 'A line to collect'
  eventually "logd grep 'A line to collect' system | grep story"
}

block_address() {
  cat >$conf/default/cidr.toml <<'END'
[series.ssh_fail]
use = "sshd"
log = "system"
[series.ssh_fail.alarm]
count = 3
within = "10m"
block_for = "1h"
[blocked]
firewall = true
END
  commit 'Block password guessing'
  [ "$(page vm)" = 'This is vm' ]
  for port in 4001 4002 4003; do logger --id --tag sshd "Failed password for root from 192.0.2.20 port $port ssh2"; done
  eventually 'nft list table inet eccluster_cidr | grep 192.0.2.20'
  if page vm; then return 1; fi
  cidr unblock 192.0.2.20
  eventually 'page vm'
}

# Each of these paths has another label than its directory.
installed_files_have_labels() {
  cat >>$conf/default/services.toml <<'END'
[service.labelled]
install = [
  { from = "etc", to = "/etc", files = ["chrony.keys", "aliases"] },
  { from = "srv", to = "/srv", files = ["www/**"] },
]
check = ["sh", "-c", "stat -c %C /etc | grep :etc_t && stat -c %C /etc/chrony.keys | grep :chronyd_keys_t"]
reload = ["true"]
END
  mkdir -p $conf/default/{etc,srv/www}
  echo '1 SHA1 HEX:00' >$conf/default/etc/chrony.keys
  echo 'postmaster: root' >$conf/default/etc/aliases
  echo Hello >$conf/default/srv/www/index.html
  ln -s index.html $conf/default/srv/www/link.html
  commit 'Install files with labels of their own'
  [ "$(type_of /etc/chrony.keys)" = chronyd_keys_t ]
  [ "$(type_of /srv/www)" = httpd_sys_content_t ]
  [ "$(type_of /srv/www/link.html)" = httpd_sys_content_t ]
  [ -z "$(restorecon -nvRF /etc/chrony.keys /etc/aliases /srv/www)" ]
}

# A copy of nginx is not confined, so the policy does not label the pid file that it creates.
checks_leave_no_pid_file() {
  cp /usr/sbin/nginx /usr/local/bin/unconfined-nginx
  local check='check = ["sh", "-c", "unconfined-nginx -t \&\& touch /run/eccluster-recipes/note"]'
  sed -i "s|^use = .nginx.|&\n$check|" $conf/default/services.toml
  sed -i 's/This is/Still/' $conf/default/nginx/nginx.conf.j2
  systemctl stop nginx
  commit 'Change nginx while it is stopped'
  [ ! -e /run/nginx.pid ]
  # What a recipe's check leaves for its reload stays.
  rm /run/eccluster-recipes/note
  systemctl start nginx
  [ "$(page vm)" = 'Still vm' ]
}

installed_units_have_labels() {
  eccluster install
  [ "$(type_of /usr/local/lib/systemd/system/logd.service)" = systemd_unit_t ]
  systemctl restart logd
  [ "$(systemctl show --value --property FragmentPath logd)" = /usr/local/lib/systemd/system/logd.service ]
}

# The time is what is tested.
stay_quiet_for_ten_minutes() {
  local before cursor status=0
  connections() { ss --no-header --tcp --numeric --processes state established dport = 2027 | awk '/eccfg/ { print $3 }'; }
  before=$(connections)
  [ -n "$before" ]
  cursor=$(journalctl --lines 0 --show-cursor | sed -n 's/^-- cursor: //p')
  curl --silent --http1.1 --max-time 600 --cacert $data/ca.pem --user "admin:$(cat $data/admin-password)" \
    --header 'Accept: text/event-stream' https://vm:2027/api/v1/repos/default/watch || status=$?
  # curl itself has ended the watch.
  [ $status = 28 ]
  # The agent still has a connection that it had before.
  connections | grep --fixed-strings --line-regexp "$before"
  if journalctl --after-cursor "$cursor" --unit ecconfigd --unit eccfg-agent | grep -E 'WARN|ERROR'; then return 1; fi
}

nothing_has_panicked() {
  if journalctl | grep 'panicked at' || ls /run/*/*.panic; then return 1; fi
}
