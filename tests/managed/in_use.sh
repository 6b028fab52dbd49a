# The tests of booted.rs on a machine that is in use. booted.sh has the commands.

start_keeping() { mkdir -p /etc/eccluster; echo 'existing = "keep"' > /etc/eccluster/agent.toml; start; }

only_changed_package_files_are_own() {
  echo '# by hand' >> /etc/bash.bashrc
  start_keeping
  file services.toml "[service.base]\ninstall = [{ from = 'etc', to = '/etc' }, { from = 'share', to = '/usr/share/base-files' }]"
  # A configuration file of dpkg, one of ucf, and a plain file of a package.
  file etc/issue committed
  file etc/ssh/sshd_config 'UsePAM yes'
  file share/motd committed
  commit
  has committed < /etc/issue
  file etc/bash.bashrc committed
  fails commit | has 'own file /etc/bash.bashrc'
  has 'by hand' < /etc/bash.bashrc
}

own_source_holds_back_its_packages() {
  mkdir -p /root/debs/tool1/DEBIAN
  printf '#!/bin/sh\nmkdir -p /etc/tool; echo generated > /etc/tool/later\n' | install /dev/stdin /root/debs/tool1/DEBIAN/preinst
  deb tool 1 ''
  echo '# by hand' > /etc/apt/sources.list.d/tool.list
  start_keeping
  file tool-sources/tool.list 'deb [trusted=yes] file:/srv/own ./'
  file tool/conf one
  file services.toml "[service.tool]\nsources = 'tool-sources'\npackages = ['tool']\ninstall = [{ from = 'tool', to = '/etc/tool' }]"
  fails commit | has 'own file /etc/apt/sources.list.d/tool.list'
  fails test -e /etc/tool
  eccfg node diff n1 | has '+# by hand'
  eccfg node discard n1 tool
  has generated < /etc/tool/later
  file tool/later committed
  commit
  has committed < /etc/tool/later
}

former_keys_stay_until_discarded() {
  for name in former listed; do ssh-keygen -q -t ed25519 -N '' -C $name -f ~/$name; done
  useradd --create-home --password '*' ann
  install -d -o ann ~ann/.ssh; install -o ann ~/former.pub ~ann/.ssh/authorized_keys
  start_keeping
  file logins/people.toml "[ann]\nsudo = true\nkeys = ['$(cat ~/listed.pub)']"
  file services.toml "[service.logins]\nuse = 'logins'"
  fails commit | has 'own file /home/ann/.ssh/authorized_keys'
  cmp ~/former.pub ~ann/.ssh/authorized_keys
  eccfg node diff n1 2>&1 | has "$(cat ~/former.pub)"
  eccfg node discard n1 logins
  cmp ~/listed.pub ~ann/.ssh/authorized_keys
}

only_an_outdated_application_restarts_when_adopted() {
  local name before
  for name in current outdated; do unit /etc/systemd/system $name.service; mkdir /etc/$name; echo one > /etc/$name/conf; done
  unit /etc/systemd/system unrelated.service
  install -d -m 2775 -o www-data /var/lib/current
  echo one > /etc/current/later
  start_keeping
  eventually '[ "$(date +%s)" -gt "$(stat -c %Z /etc/current/later)" ]'
  systemctl daemon-reload; systemctl start current outdated
  echo two > /etc/outdated/conf
  for name in current outdated; do
    file $name/systemd/$name.service "$(cat /etc/systemd/system/$name.service)"
    file $name/etc/conf "$(cat /etc/$name/conf)"
  done
  file services.toml "[service.current]\nuse = 'application'\n[service.outdated]\nuse = 'application'"
  before=$(systemctl show -p InvocationID current outdated)
  commit
  eccfg adopt current --wait | has default/current/etc/later
  fails test -e /etc/eccluster/conf/default/current/systemd/unrelated.service
  fails eccfg adopt current /etc/current/typo | has 'there is no file /etc/current/typo'
  stat -c '%a %U' /var/lib/current /var/lib/outdated | xargs | has '2775 www-data 750 outdated'
  has "$(systemctl show -p InvocationID current)" <<< "$before"
  fails has "$(systemctl show -p InvocationID outdated)" <<< "$before"
}

failed_takeover_restarts_the_unit_or_says_so() {
  mkdir /etc/shop; echo 'exit 0' > /etc/shop/a.sh
  unit /etc/systemd/system shop.service '[Service]\nExecStartPre=sh -c "cat /etc/shop/* | sh"'
  systemctl start shop
  start_keeping
  file services.toml "[service.shop]\nuse = 'application'"
  file shop/etc/0.sh 'exit 1'
  fails commit
  state shop | has '<active'
  undo

  echo 'exit 1' > /etc/shop/a.sh
  file services.toml "[service.shop]\nuse = 'application'"
  file shop/etc/a.sh 'exit 1'
  fails commit
  undo
  has_finding takeover-failed
  echo 'exit 0' > /etc/shop/a.sh; systemctl start shop
  eventually '! finding takeover-failed'

  file services.toml "[service.shop]\nuse = 'application'"
  file shop/etc/0.sh true
  commit | has "shop ran here before, and now has the repository's /etc/shop/0.sh"
}
