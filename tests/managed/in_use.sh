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

next_second() { local now; now=$(date +%s); eventually "[ \$(date +%s) -gt $now ]"; }
invocation() { systemctl show --value -p InvocationID "$1"; }

# application NAME: a unit with a file of the machine.
application() { unit /etc/systemd/system "$1.service"; mkdir "/etc/$1"; echo one > "/etc/$1/conf"; systemctl daemon-reload; }

joining_changes_no_service_in_use() {
  local name before
  for name in kept accepted off; do application $name; done
  next_second
  systemctl start kept accepted
  before=$(invocation kept)
  # The agent starts when the repository has services already.
  mkdir /etc/systemd/system/eccfg-agent.service.d
  printf '[Service]\nExecStart=\nType=simple\nExecStart=sleep infinity\n' > /etc/systemd/system/eccfg-agent.service.d/late.conf
  start_keeping
  for name in kept accepted off; do
    file $name/etc/added.conf.j2 'for {{ node.name }}'
    printf "[service.$name]\nuse = 'application'\n" >> ~/conf/default/services.toml
  done
  (cd ~/conf; eccfg commit --add-all -m Services)
  rm -r /etc/systemd/system/eccfg-agent.service.d; systemctl daemon-reload; systemctl restart eccfg-agent

  status() { eccfg status --node n1 || :; }
  eventually "status | has \"own files, and would get the repository's /etc/kept/added.conf\""
  eventually "status | has \"it is disabled here, and would start with this machine's own files /etc/off/conf\""
  fails ls /etc/*/added.conf
  state off | has '<inactive disabled>'
  eccfg node diff n1 kept | has '-for n1'

  eccfg adopt kept --node n1
  eccfg node discard n1 accepted | has 'Accepted  /etc/accepted/added.conf'
  eccfg node discard n1 off
  eccfg wait
  ls /etc/*/added.conf | xargs | has '/etc/accepted/added.conf /etc/off/added.conf'
  fails test -e /etc/kept/added.conf
  test "$(invocation kept)" = "$before"
  eventually "state off | has '<active enabled>'"
  cat /etc/{kept,accepted,off}/conf | xargs | has 'one one one'
  fails finding own-file-replaced
}

new_group_and_reverted_adoption_wait() {
  local before
  application shop
  unit /usr/local/lib/systemd/system local.service; systemctl daemon-reload
  next_second
  systemctl start shop local
  before=$(invocation shop)
  start_keeping
  file ../web/services.toml "[service.shop]\nuse = 'application'"
  file services.toml "[service.local]\nuse = 'application'"
  file ../web/shop/etc/conf two
  file ../web/shop/etc/added two
  unit ~/conf/web/local/systemd local.service
  (cd ~/conf; eccfg pull)
  commit
  sed -i '/^\[node.n1\]/a groups = ["web"]' ~/conf/global/cluster.toml
  fails commit | has "would get the repository's /etc/systemd/system/local.service"
  fails eccfg wait | has 'n1  waits for a decision'
  # One commit ties both services.
  eccfg node retry n1 || :
  fails eccfg wait
  fails eccfg node discard n1 local | has 'Accepted  /etc/systemd/system/local.service'
  eccfg adopt shop --node n1 --wait

  revert_last() { eccfg revert --commit "$(revision)" --repo default --wait; }
  fails revert_last | has "own file /etc/shop/conf, and it runs with this machine's own files, and would get the repository's /etc/shop/added"
  eccfg node diff n1 shop | has $'-two\n+one'
  eccfg adopt shop --node n1 --wait
  cat /etc/shop/* /etc/systemd/system/shop.service | has $'one\n[Unit]'
  fails revert_last
  test "$(cat /etc/shop/*)" = one -a "$(invocation shop)" = "$before"
  eccfg node discard n1 shop
  cat /etc/shop/* | xargs | has 'two two'
}

unreadable_keys_are_own() {
  ssh-keygen -q -t ed25519 -N '' -f ~/listed
  useradd --create-home --password '*' ann
  install -d -o ann ~ann/.ssh; install -m 600 /etc/issue ~ann/.ssh/authorized_keys
  start_keeping
  file logins/people.toml "[ann]\nkeys = ['$(cat ~/listed.pub)']"
  file services.toml "[service.logins]\nuse = 'logins'"
  fails commit | has 'own file /home/ann/.ssh/authorized_keys'
  cmp /etc/issue ~ann/.ssh/authorized_keys
}

postgresql_restarts_for_no_unloaded_edit() {
  local before
  systemctl start postgresql
  before=$(invocation postgresql@15-main)
  echo 'shared_buffers = 64MB' > /etc/postgresql/15/main/conf.d/memory.conf
  start_keeping
  file services.toml "[service.postgresql]\nuse = 'postgresql'"
  commit
  fails eccfg adopt postgresql --wait | has "a restart would load this machine's own file /etc/postgresql/15/main/conf.d/memory.conf"
  test "$(invocation postgresql@15-main)" = "$before"
  systemctl restart postgresql
  eccfg node retry n1
  eccfg wait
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
  next_second
  echo two > /etc/outdated/conf
  for name in current outdated; do
    file $name/systemd/$name.service "$(cat /etc/systemd/system/$name.service)"
    file $name/etc/conf "$(cat /etc/$name/conf)"
  done
  file services.toml "[service.current]\nuse = 'application'\n[service.outdated]\nuse = 'application'"
  before=$(systemctl show -p InvocationID current outdated)
  fails commit | has "a restart would load this machine's own file /etc/outdated/conf for the first time"
  has "$(systemctl show -p InvocationID outdated)" <<< "$before"
  eccfg node diff n1 outdated 2>&1 | has 'the running service has not loaded it'
  eccfg node discard n1 outdated | has 'Accepted  /etc/outdated/conf'
  eccfg wait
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

  next_second
  echo 'exit 1' > /etc/shop/a.sh
  file services.toml "[service.shop]\nuse = 'application'"
  file shop/etc/a.sh 'exit 1'
  fails commit | has 'a restart would load'
  state shop | has '<active'
  fails eccfg node discard n1 shop
  undo 2>&1 | has 'warning: n1: shop: it ran before the agent took it over, and fails'
  has_finding takeover-failed
  echo 'exit 0' > /etc/shop/a.sh; systemctl start shop
  eventually '! finding takeover-failed'

  file services.toml "[service.shop]\nuse = 'application'"
  file shop/etc/0.sh true
  commit | has "shop ran here before, and now has the repository's /etc/shop/0.sh"
}
