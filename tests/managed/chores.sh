# The tests of booted.rs about removed packages, mounts and people. booted.sh has the commands.

# base KEYS: a service without files.
base() { file services.toml "[service.base]\n$1"; }
is_installed() { dpkg-query --show --showformat='${db:Status-Status}' "$1" 2> /dev/null | grep -qx installed; }

removed_package_returns_without_its_mirror() {
  use_own_packages
  mkdir -p /root/debs/top1/{DEBIAN,etc}
  echo packaged > /root/debs/top1/etc/top.conf
  echo /etc/top.conf > /root/debs/top1/DEBIAN/conffiles
  deb library 1 ''
  deb top 1 'Depends: library\n' top.service report.timer
  deb never 1 ''
  apt update; apt install top
  echo edited > /etc/top.conf
  start
  base "packages = ['sed']"; commit
  base "removes = ['top', 'never', 'tpo']"
  (cd ~/conf; eccfg diff --rendered 2>&1) | has 'removes the package top'
  commit > said
  has '`removes` names tpo, which is neither installed nor in a source' < said
  fails grep -E 'names never|no source has' said
  fails is_installed top
  is_installed library
  has edited < /etc/top.conf
  for name in top report.timer; do state $name | has '<inactive'; done
  eccfg service list | tr -s ' ' | has 'yes installed'

  mv /srv/own /srv/away
  undo
  is_installed top
  fails is_installed never
  has edited < /etc/top.conf
  for name in top report.timer; do eventually "state $name | has '<active enabled>'"; done
  mv /srv/away /srv/own

  # A package that is installed by hand is a finding. A deleted entry installs nothing.
  base "removes = ['top']"; commit
  apt install top
  has_finding package-unwanted
  eccfg node retry n1
  eventually '! is_installed top'
  base "removes = ['never']"; commit
  fails is_installed top
  eventually '! ls /var/lib/eccluster/agent/n1/removed-packages/top'
}

removal_takes_nothing_along() {
  use_own_packages
  deb library 1 ''
  deb tool 1 'Depends: library\n' tool.service
  deb plugin 1 'Depends: tool\n'
  apt update; apt install plugin
  start
  base "removes = ['eccluster']"
  fails commit | has 'services.toml:2: the agent cannot remove its own package'
  base "removes = ['tool']\n[service.other]\npackages = ['tool=1']"
  fails commit | has 'tool cannot be removed, because the service other needs it'
  base "removes = ['tool']"
  fails commit | has 'removing tool would remove plugin, which `removes` does not list'
  base "removes = ['tool']\npackages = ['plugin']"
  fails commit | has 'removing tool would remove plugin, which a service needs'
  base "removes = ['sed']"
  fails commit | has 'sed cannot be removed'
  base "removes = ['tool', 'plugin']\ncheck = ['false']"
  fails commit | has 'check of base failed'
  state tool | has '<active enabled>'

  # The rollback has the packages again before it reloads.
  base "packages = ['library']\nreload = ['test', '-e', '/lib/systemd/system/tool.service']"; commit
  echo "removes = ['tool', 'plugin']" >> ~/conf/default/services.toml
  fails commit > said
  has 'reload of base failed' < said
  fails grep 'not recovered' said
  is_installed plugin
  eventually "state tool | has '<active enabled>'"

  # The declared dependency outlasts the packages that have brought it.
  rm /srv/own/plugin1.deb
  base "packages = ['library']\nremoves = ['tool', 'plugin']"
  commit | has 'no source has plugin, so a revert cannot install it again'
  fails is_installed tool
  apt autoremove
  is_installed library

  # A package that is only unpacked has its files on the machine.
  dpkg --unpack /srv/own/tool1.deb
  base "removes = ['tool']"; commit
  test ! -e /lib/systemd/system/tool.service
}

reach_is_noted_before_a_removal() {
  use_own_packages
  deb network 1 '' network.service
  apt update; apt install network
  mkdir /etc/systemd/system/network.service.d
  printf '[Service]\nExecStop=cp /var/lib/eccluster/agent/n1/reached.json /root/reached\n' \
    > /etc/systemd/system/network.service.d/note.conf
  systemctl daemon-reload
  start
  base "removes = ['network']\nstay_connected = true\nverify = ['false']\ntimeout = '2s'"
  fails commit | has 'verify of base failed'
  has ':2027' < /root/reached
  eventually 'is_installed network'
  eventually "state network | has '<active enabled>'"
}

removed_package_gives_way_to_its_rival() {
  use_own_packages
  deb clock 1 '' clock.service
  deb ntp 1 'Conflicts: clock\n' ntp.service
  deb exim 1 '' exim.service
  deb postfix 1 'Conflicts: exim\n' postfix.service
  apt update; apt install clock exim
  start
  base "packages = ['sed']"; commit
  base "packages = ['ntp']\nremoves = ['clock']"; commit
  is_installed ntp
  state clock | has '<inactive'
  undo
  eventually "state clock | has '<active enabled>'"
  fails is_installed ntp

  # Each update follows the clean-up of the one before. A deleted entry installs nothing.
  base "packages = ['ntp']\nremoves = ['clock']"; commit
  # A second rival comes back alone, whichever service has displaced it.
  for keys in "packages = ['ntp', 'postfix']" "packages = ['ntp']\n[service.mail]\npackages = ['postfix']"; do
    base "removes = ['clock', 'exim']\n$keys"; commit
    state exim | has '<inactive'
    undo
    eventually "state exim | has '<active enabled>'"
    fails is_installed postfix
    fails is_installed clock
  done
  base "packages = ['sed']"; commit
  base "packages = ['sed', 'grep']"; commit
  is_installed ntp
  fails is_installed clock
}

dnf_removes_like_apt() {
  pose_as_fedora
  package_for_dnf library 1
  package_for_dnf tool 1 'Requires: library' '%config(noreplace) /usr/lib/systemd/system/tool.service'
  package_for_dnf plugin 1 'Requires: tool'
  createrepo_c /srv/own
  mkdir -p /etc/yum.repos.d
  printf '[own]\nname=own\nbaseurl=file:///srv/own\ngpgcheck=0\n' > /etc/yum.repos.d/own.repo
  dnf install --assumeyes plugin
  echo '# edited' >> /usr/lib/systemd/system/tool.service
  systemctl enable --now tool
  start
  base "packages = ['library']\nremoves = ['tool']"
  fails commit | has 'removing tool would remove plugin'
  base "packages = ['library']"; commit
  base "packages = ['library']\nremoves = ['tool', 'plugin']"
  commit > said
  fails grep 'no source has' said
  fails rpm --query tool
  state tool | has '<inactive'
  dnf autoremove --assumeyes
  rpm --query library

  mv /srv/own /srv/away
  undo
  rpm --query tool plugin
  has '# edited' < /usr/lib/systemd/system/tool.service
  eventually "state tool | has '<active enabled>'"
}

replaced_unit_loses_its_triggers() {
  local triggers='old.socket old.timer old.path' name
  cd /etc/systemd/system
  printf '[Service]\nExecStart=sleep infinity\n' > old.service
  printf '[Socket]\nListenStream=127.0.0.1:7100\n[Install]\nWantedBy=sockets.target\n' > old.socket
  printf '[Path]\nPathExists=/run/wake\n[Install]\nWantedBy=paths.target\n' > old.path
  unit . old.timer
  cd
  systemctl enable --now $triggers
  start
  unit ~/conf/default/app/systemd app.service
  file services.toml "[service.app]\nuse = 'application'\nsettle = '0s'\nreplaces = ['old.service']"
  commit
  for name in $triggers; do state $name | has '<inactive disabled>'; done
  undo
  for name in $triggers; do eventually "state $name | has '<active enabled>'"; done
  state old | has '<inactive'
}

adoption_restarts_only_with_evidence() {
  local units=/etc/systemd/system before name
  for name in shop current outdated; do unit $units $name.service; done
  printf '[Service]\nType=oneshot\nExecStart=true\n[Install]\nWantedBy=multi-user.target\n' > $units/job.service
  systemctl enable --now shop current outdated job
  # Each file is written again in the second in which its unit starts.
  for name in shop current; do
    touch --date="$(systemctl show --value -p ExecMainStartTimestamp $name)" started
    until [ "$(stat -c %Z $units/$name.service)" = "$(stat -c %Y started)" ]; do
      chmod 644 $units/$name.service; systemctl restart $name
      touch --date="$(systemctl show --value -p ExecMainStartTimestamp $name)" started
    done
  done
  before=$(systemctl show -p InvocationID shop current outdated)
  next_second
  echo 'Alias=former.service' >> $units/outdated.service
  start
  file shop/systemd/shop.service "$(cat $units/shop.service)"
  for name in current outdated job; do file systemd/$name.service "$(cat $units/$name.service)"; done
  file services.toml "[service.shop]\nuse = 'application'\n[service.units]\nuse = 'systemd'"
  commit
  for name in shop current; do has "$(systemctl show -p InvocationID $name)" <<< "$before"; done
  fails has "$(systemctl show -p InvocationID outdated)" <<< "$before"

  sed -i 's/sleep infinity/sleep 99999/' ~/conf/default/systemd/current.service
  commit
  systemctl status current | has 'sleep 99999'
}

changed_mount_is_remounted_or_named() {
  data() { file systemd/srv-data.mount "[Mount]\nWhat=$1\nWhere=/srv/data\nType=tmpfs\nOptions=$2"; }
  options() { findmnt --noheadings --output OPTIONS "$1"; }
  echo 'tmpfs /srv/cache tmpfs size=1m' > /etc/fstab
  mkdir /srv/cache; mount /srv/cache
  start
  file services.toml "[service.units]\nuse = 'systemd'\n[service.etc]\nuse = 'files'"
  data tmpfs size=1m
  mkdir ~/conf/default/systemd/local-fs.target.wants
  ln -s ../srv-data.mount ~/conf/default/systemd/local-fs.target.wants/
  commit
  echo kept > /srv/data/file

  data tmpfs size=2m,noexec
  commit > said
  fails grep warning said
  options /srv/data | grep noexec | has size=2048k
  undo
  options /srv/data | grep -v noexec | has size=1024k
  data tmpfs size=1m,noexce
  fails commit | has 'srv-data.mount cannot be remounted'
  fails grep noexce /etc/systemd/system/srv-data.mount
  data other size=1m
  commit | has '/srv/data is still mounted with its previous device or type'
  data tmpfs size=1m; commit
  has kept < /srv/data/file

  file etc/fstab 'tmpfs /srv/cache tmpfs size=1m,nosuid'
  commit | has '/etc/fstab: /srv/cache is still mounted with its previous options; run `mount -o remount /srv/cache`'
  eventually 'finding not-in-force | grep /srv/cache'
  mount -o remount /srv/cache
  eventually '! finding not-in-force'
}

people_get_groups_and_are_locked_out() {
  as() { ssh -i ~/key -o BatchMode=yes -o StrictHostKeyChecking=no "$1@127.0.0.1" true; }
  groups_of() { echo "<$(id --name --groups "$1" | tr ' ' '\n' | sort | xargs)>"; }
  # people GROUPS [LINES]: alice is the administrator.
  people() { file logins/people.toml "alice = { keys = ['$key'], sudo = true, groups = [$1] }\n${2:-}"; }
  ssh-keygen -q -t ed25519 -N '' -f ~/key
  local key=$(cat ~/key.pub)
  groupadd ssh-users; groupadd docker
  useradd --create-home --shell /bin/bash --password '*' --groups sudo,ssh-users,adm former
  install -D --owner former ~/key.pub ~former/.ssh/authorized_keys; chown former ~former/.ssh
  echo 'AllowGroups ssh-users' > /etc/ssh/sshd_config.d/machine.conf
  systemctl restart ssh
  start_keeping
  file services.toml "[service.logins]\nuse = 'logins'\ndebounce = '0s'\nsettle = '0s'"

  # The only way in stays until a listed administrator has another.
  people '' 'former.absent = true'
  fails commit | has 'add an allowed group to the `groups` of alice'
  as former
  people "'ssh-users'" 'root.absent = true'
  fails commit | has 'root is an account of the system'
  people "'ssh-users', 'sudo', 'dokcer'"
  commit | has 'alice is not in dokcer, because this machine has no such group'
  groups_of alice | has '<alice ssh-users sudo>'
  as alice
  people "'sudo'"
  fails commit | has 'shuts alice out'
  people "'ssh-users'"; commit
  groups_of alice | has '<alice ssh-users>'

  people "'ssh-users'" 'former.absent = true\nstranger.absent = true'
  commit | has 'stranger is not locked out, because this machine has no such account'
  fails as former
  fails id stranger
  chage --expiredate -1 former
  eventually 'finding service-failing | grep "run .chage --expiredate 1 former"'
  chage --expiredate 1 former
  eventually '! finding service-failing'
  groups_of former | has '<adm former ssh-users>'
  undo
  as former
  groups_of former | has '<adm former ssh-users sudo>'

  # A revert keeps a group that the person had before. An ordinary commit takes it away.
  former() { people "'ssh-users'" "former = { keys = ['$key'], groups = [$1] }"; }
  former ''
  (cd ~/conf; eccfg try -A 2>&1) | has 'former leaves sudo, because the list lacks `sudo = true`'
  commit
  former "'adm', 'docker'"
  commit | has 'former has no sudo, but can become root through the group docker'
  undo
  groups_of former | has '<adm former ssh-users>'
  former "'adm', 'docker'"; commit
  former "'docker'"; commit
  groups_of former | has '<docker former ssh-users>'
  gpasswd --delete former docker
  eventually 'finding not-in-force | grep "former is not in the listed group docker"'
  gpasswd --add former docker

  # A key that was added by hand goes with a warning, and so does a person's last key. A replaced key gets none.
  ssh-keygen -q -t ed25519 -N '' -C laptop -f ~/other
  cat ~/other.pub >> ~former/.ssh/authorized_keys
  former "'docker', 'adm'"
  commit | has "former loses a key that the list lacks: ssh-ed25519 …$(tail -c 20 ~/other.pub)"
  people "'ssh-users'" "former = { keys = ['$(cat ~/other.pub)'], groups = ['docker'] }"
  commit > ~/printed; fails grep 'loses a key' ~/printed
  people "'ssh-users'" "former = { groups = ['docker'] }"
  commit | has 'former loses a key that the list lacks'

  # The account stays locked when its entry is deleted.
  people "'ssh-users'" 'former.absent = true'; commit
  people "'ssh-users'"; commit
  groups_of former | has '<former ssh-users>'
  fails as former
}
