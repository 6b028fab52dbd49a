# The stories of ../paths.rs. The argument names one.
mkdir -p ~/conf/default
. ~/helpers.sh

# said TEXT…: the last commit has printed each of these.
said() { for text; do grep -q -- "$text" ~/printed; done; }
# reported TEXT…: the node's report has each of these.
reported() { eccfg status --node n1 > ~/printed || true; said "$@"; }
# own PATH TEXT: the machine has this file already, and the repository takes it over.
own() { echo "$2" | tee "/$1" > "$1"; }

bad_sudoers_are_refused() {
  echo 'Cmnd_Alias LIST = /bin/ls' > etc/sudoers.d/m-aliases
  echo 'nobody ALL=(root) NOPASSWD: LIST' > etc/sudoers.d/rule; warns 'rule: .*mode 0440'
  printf '["sudoers.d/%s"]\nmode = "0440"\n' m-aliases rule > etc/.files.toml; accept_quietly
  visudo --check
  runuser -u nobody -- sudo --non-interactive /bin/ls /root

  printf '# deploy\nnobody ALL=(root) NOPASSWD /bin/true\n' > etc/sudoers.d/typo
  echo 'Defaults nonsense' > etc/sudoers.d/unknown
  echo 'nobody ALL=/bin/true' > etc/sudoers.d/deploy.conf
  (cd ~/conf; not eccfg try --add-all --node n1) > ~/printed 2>&1; said 'sudoers.d/typo:2: '
  refuse 'mistakes in /etc/sudoers.d/deploy.conf, /etc/sudoers.d/typo, /etc/sudoers.d/unknown; '
  reported 'sudoers.d/typo:2: ' 'sudoers.d/unknown:1: unknown defaults' 'sudoers.d/deploy.conf: sudo ignores a name'
  test ! -e /etc/sudoers.d/typo

  # visudo names the later definition, which is in a file that stays.
  echo 'Cmnd_Alias LIST = /bin/true' > etc/sudoers.d/early
  refuse 'm-aliases:1: .*LIST.*with the change of /etc/sudoers.d/early'
  echo 'nobody ALL=LSIT' > etc/sudoers.d/misspelt; warns 'misspelt:1: .*LSIT.* not defined'

  # The machine's own mistake neither blocks a good file nor hides a bad one.
  echo 'not a rule' > /etc/sudoers.d/by-hand
  echo 'nobody ALL=/bin/date' > etc/sudoers.d/misspelt; accept_quietly
  echo 'Defaults nonsense' > etc/sudoers.d/unknown; refuse 'unknown:1: unknown defaults'
  not said by-hand

  printf '[service.own]\ninstall = [{ from = "own", to = "/etc/sudoers.d", owner = "nobody" }]\n' >> services.toml
  mkdir own; echo 'nobody ALL=/bin/true' > own/foreign; refuse 'check of own failed: .*foreign: sudo ignores a file'

  rm /usr/sbin/visudo
  echo 'Defaults nonsense' > etc/sudoers.d/unknown; accept_quietly
}

ignored_cron_files_are_refused() {
  printf 'MAILTO=""\n# A comment\n@daily root true\n*/5 1-3 * * mon nobody date +\\%%F\n' > etc/cron.d/good
  printf '#!/bin/sh\ntrue\n' > etc/cron.daily/good; chmod +x etc/cron.daily/good
  echo '# Keeps the directory' > etc/cron.d/read.me; accept_quietly
  prints /etc/cron.daily/good run-parts --test /etc/cron.daily

  printf '1 2 * * * root true' > etc/cron.d/unended
  printf '1 2 * * * root true\r\n' > etc/cron.d/dos
  printf '\n1 25 * * * root true\n' > etc/cron.d/hour
  echo '1 2 * * * /bin/echo hello' > etc/cron.d/path
  echo '@reboot find /tmp -delete' > etc/cron.d/program
  echo '1 2 * * * root true' > etc/cron.d/job.cron
  mkdir etc/cron.d/sub; echo '1 2 * * * root true' > etc/cron.d/sub/job
  cp etc/cron.daily/good etc/cron.daily/prune.sh
  cat etc/cron.daily/good > etc/cron.daily/plain
  install <(echo true) etc/cron.daily/bare
  printf '[service.own]\ninstall = [{ from = "own", to = "/etc/cron.d", mode = "0664" }]\n' >> services.toml
  mkdir own; echo '1 2 * * * root true' > own/shared
  refuse 'mistakes in '
  said /etc/cron.d/{unended,dos,hour,path,program,job.cron,sub/job,shared} /etc/cron.daily/{prune.sh,plain,bare}
  reported 'cron.d/unended: [^;]*line break' 'cron.d/dos: [^;]*CR LF' 'cron.d/hour:2: [^;]*bad hour' 'cron.d/path:1: a job needs a user' \
    'cron.d/program:1: a job needs a user' 'job.cron: cron ignores a name' 'sub/job: cron reads no subdirectory' \
    'prune.sh: cron ignores a name' 'daily/plain: [^;]*not executable' 'daily/bare: [^;]*#!/bin/sh' \
    '/etc/cron.d/shared: cron ignores a file unless root'
  test ! -e /etc/cron.d/dos

  printf '1 2 * * * later true\n1 2 * * * root date +%%F\n' > etc/cron.d/doubtful
  (cd ~/conf; eccfg try --add-all --delete-all --node n1) > ~/printed 2>&1; said 'n1: warning: .*no user later'
  warns 'doubtful:1: .*no user later'; said 'doubtful:2: cron ends the command'

  # cron ends only after `systemctl restart` has succeeded.
  systemctl start cron
  printf '[service.cron]\nreload = ["systemctl", "restart", "cron"]\n' >> services.toml
  echo "edits.options = { path = '/etc/default/cron', line = 'EXTRA_OPTS=-l' }" >> services.toml; accept_quietly
  sed -i s/=-l/=--bogus/ services.toml; refuse 'reload of cron failed'
  not grep bogus /etc/default/cron
  systemctl is-active cron

  # Neither a stopped unit nor a job that has failed earlier counts against an update.
  not systemd-run --wait --unit=job --property=Type=oneshot false
  systemctl stop cron
  sed -i 's/"restart", "cron"/"try-restart", "cron", "job"/; s/=-l/=-n/' services.toml; accept
  grep -q =-n /etc/default/cron
}

bad_lines_of_hosts_are_refused() {
  printf '192.0.2.80 printer\n192.0.2.81 old\n192.0.2.82 old\n' >> /etc/hosts
  printf '[service.base.edits]\nhosts = { path = "/etc/hosts", block = "hosts" }\n' >> services.toml
  printf '192.0.2.99 nas # printer\r\n2001:db8::99 nas\nfe80::1%%lo0 nas\n' > hosts; accept_quietly
  echo 'nas2 192.0.2.97' >> hosts; refuse '/etc/hosts:[0-9]*: this line does not begin with an IP address'
  echo '192.0.2.999 nas3' >> hosts; refuse 'does not begin with an IP address'
  echo '192.0.2.98 Printer' >> hosts; warns 'most programs use 192.0.2.80 for Printer'
  not said 192.0.2.81
}

unparsable_fstab_is_refused() {
  own etc/fstab 'an-old-mistake'; warns 'fstab:1: mount cannot parse'
  sed -i '1i tmpfs /mnt tmpfs defaults 0 0' etc/fstab; warns 'fstab:2: mount cannot parse'
  sed -i 2d etc/fstab; accept_quietly
  echo 'tmpfs /srv tmpfs defaults, noatime 0 0' >> etc/fstab; refuse '/etc/fstab:2: mount cannot parse'
  echo 'UUID=0000-0000 /srv vfat defaults 0 2' >> etc/fstab; warns '/etc/fstab: /srv: unreachable'
  grep -q UUID /etc/fstab
  echo '# A comment' >> etc/fstab; accept_quietly

  link() { sed -i /^links/d services.toml; echo "links = { '$1' = '$2' }" >> services.toml; }
  printf '[service.base]\n' >> services.toml
  link /etc/licence /usr/share/common-licenses/GPL-3; accept_quietly
  link /etc/licence GPL-3
  (cd ~/conf; eccfg try --node n1) > ~/printed 2>&1; said 'warning: .*its target /etc/GPL-3 does not exist'
  warns 'its target /etc/GPL-3 does not exist'
  echo brought > etc/brought; link /etc/licence brought; accept_quietly
  ln -s /usr/share/common-licenses/GPL-3 /etc/by-hand
  link /usr/share/common-licenses/GPL-3 /etc/by-hand; refuse 'would lead to itself'
  link /usr/share/common-licenses/GPL-3 /etc/brought; warns 'the link replaces a file of a package'
}

bad_sshd_files_are_refused() {
  systemctl stop ssh
  test ! -e /run/sshd
  cd etc/ssh/sshd_config.d
  echo 'MaxAuthTries 3' > good.conf; accept_quietly
  printf 'MaxAuthTries 3\nPermitRootLogn no\n' > a.conf; echo 'PermitRootLogin maybe' > b.conf
  refuse 'a.conf:2: Bad configuration option'; said 'b.conf:1: '
  echo 'AuthorizedKeysCommand /bin/true' > keys.conf
  refuse 'without AuthorizedKeysCommandUser, with the change of /etc/ssh/sshd_config.d/keys.conf'
  echo 'MaxAuthTries 4' > unread; warns 'unread: no Include'

  # The machine's earlier line wins over an added one.
  cd ~/conf/default; rm -r etc/ssh; accept
  systemctl start ssh
  printf '[service.ssh]\nuse = "openssh"\n' >> services.toml
  echo "edits.x11 = { path = '/etc/ssh/sshd_config', line = 'X11Forwarding no' }" >> services.toml
  warns 'X11Forwarding: /etc/ssh/sshd_config:[0-9]* overrides it'
  eventually prints 'X11Forwarding.*overrides it' eccfg doctor
  echo "edits.former = { path = '/etc/ssh/sshd_config', matching = '^X11Forwarding yes' }" >> services.toml
  accept_quietly
  prints 'x11forwarding no' sshd -T
}

revert_restores_an_ignored_file() {
  own etc/cron.d/old.cron '1 2 * * * root true'; warns 'old.cron: cron ignores a name'
  echo other > etc/page; accept_quietly
  rm etc/cron.d/old.cron; accept_quietly
  undo; said 'warning: .*old.cron: cron ignores a name'
  test -e /etc/cron.d/old.cron

  # An accepted file is installed again.
  rm /etc/cron.d/old.cron; eccfg node discard n1 files
  eventually test -e /etc/cron.d/old.cron
}

guest_file_checks_and_reloads_its_program() {
  serves() { test "$(curl --silent http://localhost:8080/)" = "$1"; }
  page() { echo "server { listen $1; return 200 $2; }" > etc/nginx/conf.d/page.conf; }
  systemctl start nginx
  systemd-run --quiet systemd-socket-activate --listen 8099 cat
  mkdir -p nginx/conf.d etc/nginx/conf.d

  # The service has no file of its own yet.
  printf '[service.nginx]\nuse = "nginx"\ntimeout = "6s"\n' >> services.toml; accept
  page 8080 0; accept; eventually serves 0
  page nonsense:x 0; refuse 'check of nginx failed'
  page 8099 0; refuse 'verify of nginx failed'
  grep -q 8080 /etc/nginx/conf.d/page.conf; serves 0

  echo 'gzip_vary on;' > nginx/conf.d/own.conf; accept
  page 8080 1
  (cd ~/conf; eccfg diff --rendered) > ~/printed 2>&1; said 'is in the directory of nginx' 'reload nginx'
  accept; said 'reloaded nginx'; serves 1

  echo 'gzip_varry on;' > etc/nginx/conf.d/typo.conf
  (cd ~/conf; not eccfg try --add-all --node n1) > ~/printed 2>&1; said gzip_varry
  refuse 'check of nginx failed: .*gzip_varry'
  test ! -e /etc/nginx/conf.d/typo.conf

  # nginx cannot bind the port, so the guest is rolled back with it. A correction of the guest alone is tried.
  page 8099 2; echo tied > etc/page; refuse 'verify of nginx failed'
  grep -q 8080 /etc/nginx/conf.d/page.conf; not grep -q tied /etc/page
  page 8080 3; accept; serves 3
  page 8080 4; accept; undo; serves 3

  echo elsewhere > etc/page; accept; not said nginx
}

mkdir -p etc/{sudoers.d,cron.d,cron.daily,ssh/sshd_config.d}
printf '[service.files]\nuse = "files"\n' > services.toml
echo first > etc/page; accept
"$1"
