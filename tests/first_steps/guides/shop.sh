# What surrounds the guide of the web shop, and what has to hold between its sections.

# As a provider delivers it. A container cannot set the clock, so chrony only watches it.
prepare_blank() {
  ufw --force enable
  mkdir /etc/systemd/system/chrony.service.d
  printf '[Unit]\nConditionCapability=\n' > /etc/systemd/system/chrony.service.d/container.conf
  echo 'DAEMON_OPTS="-F 1 -x"' > /etc/default/chrony
}

prepare_admin() {
  mkdir -m 700 ~/secrets
  for person in alice bob; do ssh-keygen -q -t ed25519 -N '' -f ~/secrets/$person; done
}

as() { ssh -i ~/secrets/"$1" -o BatchMode=yes -o StrictHostKeyChecking=no "$1@$2" "${@:3}"; }
boots() { for machine in web1 web2 web3; do as alice $machine cat /proc/sys/kernel/random/boot_id; done; }

# A client that tries each request twice, and notes the results in ~/requests.
shop_is_open() {
  systemd-run --quiet sh -c 'while sleep 0.2; do
    curl --silent --fail --max-time 5 --retry 1 --retry-all-errors http://10.78.0.100/ || date "+failed at %T"
  done >> /root/requests'
  for machine in web1 web2 web3 db; do as bob $machine sudo --non-interactive true; done
  # Without a firewall, the sale would answer.
  fails curl --silent --show-error --connect-timeout 1 http://web2:8001 | grep -F '(28)'
  boots > ~/boots
  no_request_failed
}

no_request_failed() {
  eventually "test \$(wc -l < ~/requests) -gt $(($(wc -l < ~/requests) + 3))"
  sed '/^Welcome to the shop$/d' ~/requests | diff /dev/null -
}

bob_is_locked_out() {
  for machine in web1 web2 web3 db; do fails as bob $machine true | grep 'Permission denied'; done
  no_request_failed
}

voters_have_rebooted() {
  test "$(boots | cat - ~/boots | sort -u | wc -l)" = 6
  no_request_failed
}

odd_password_works() {
  cat > ~/secrets/shop <<'END'
'a b\c"d`e:f$g%h;
END
  eccfg secret set shop-password=$HOME/secrets/shop --wait
  eventually "curl --silent --max-time 5 http://10.78.0.100/ | grep 'Welcome to the shop'"
  eventually "eccfg service list > ~/services && ! grep failing ~/services"
}

# No check of the address names the sale.
address_has_stayed() {
  for machine in web1 web2 web3; do as alice $machine sudo duravip history; done > ~/history
  fails grep 'agent stops' ~/history
  no_request_failed
}

# What the repository declares for a web server, as the machine has it. The accounts of former people and services stay
# on old machines.
describe() {
  dpkg-query --show --showformat '${db:Status-Status} ${Package} ${Version}\n' | grep ^installed
  for user in alice shop; do echo "$user $(id --groups --name $user) $(getent passwd $user | cut -d: -f6,7)"; done
  systemctl list-unit-files --state enabled --no-legend | cut -d' ' -f1
  systemctl list-units --type service,timer,socket --state running,waiting,listening --plain --no-legend |
    cut -d' ' -f1 | grep -v '^user@\|^systemd-\|^dbus'
  local files=(/etc/{shop,logins,haproxy/haproxy.cfg,nftables.conf,ssh/sshd_config.d,sudoers.d,systemd/system/*.service}
    /var/lib/shop /home/alice/.ssh)
  find "${files[@]}" -printf '%p %u:%g %m\n' -type f -exec sha256sum {} + | sort
  ss --listening --numeric --tcp --no-header | awk '{ print $4 }' | sed 's/^10\.78\.0\.[0-9]*/own/' | sort
  nft list table inet shop
}
