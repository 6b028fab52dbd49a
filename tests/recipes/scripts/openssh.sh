. ~/helpers.sh

is_quiet journalctl -u ssh
adopt_skips ssh_host_ed25519_key.pub moduli
banner() { head -n 1 < /dev/tcp/10.78.0.1/22; }
proof() {
  find ssh -type f -printf '/etc/%p\n' > ~/installed
  EC_INSTALLED=~/installed eccfg recipe-step openssh prove > ~/printed
}
finds() { proof; grep -q -- "$1" ~/printed; }
finds_nothing() { proof; test "$(cat ~/printed)" = '[]'; }
machine_has() { printf '%s\n' "$@" > /etc/ssh/sshd_config.d/50-cloud-init.conf; }
restart() { systemctl reset-failed ssh; systemctl restart ssh; eventually health; }
login() { ssh -o BatchMode=yes -o StrictHostKeyChecking=no nobody@127.0.0.1 true; }
own=ssh/sshd_config.d/own.conf

# The first value wins.
machine_has 'PasswordAuthentication yes'
printf '%s\n' 'PasswordAuthentication no' 'ChallengeResponseAuthentication no' 'LoginGraceTime 1m' 'X11Forwarding no' \
  'AllowUsers nobody' 'DenyUsers bin' 'AcceptEnv A' 'Subsystem own /bin/true' 'UseLogin no' \
  'Match User daemon' 'PermitTTY no' 'X11Forwarding no' > $own
warns 'own.conf:1: PasswordAuthentication: .*50-cloud-init.conf:1 overrides it'
grep -q 'warning: .*UseLogin: this sshd ignores' ~/printed
prints 'publickey,password' login
eventually prints 50-cloud-init.conf eccfg doctor
machine_has 'kbdinteractiveauthentication=yes'; finds 'ChallengeResponseAuthentication: .*init.conf:1 overrides'
machine_has 'AllowUsers root'; finds 'AllowUsers: .*init.conf:1 adds to it'
machine_has 'Match Address 10.0.0.0/8' 'PasswordAuthentication yes'; finds 'init.conf:2 overrides it for .Match Address'
grep -q 'or commit that file' ~/printed
machine_has 'Match all' 'DenyUsers sys'; finds 'DenyUsers: .*init.conf:2 overrides'
machine_has 'Match Group daemon' 'PermitTTY yes'; finds 'PermitTTY: .*init.conf:2 overrides'
machine_has 'LoginGraceTime 60' 'PasswordAuthentication "No" # as committed' 'DenyUsers sys' 'PermitTTY yes' \
  'Subsystem other /bin/false' 'Match User sys' 'PermitTTY yes'
finds_nothing

echo 'SSHD_OPTS=-o "PasswordAuthentication yes"' > /etc/default/ssh; restart
prints 'publickey,password' login
finds 'the command line of sshd overrides it'
: > /etc/default/ssh; restart
not prints 'publickey,password' login

# Files that sshd does not read.
machine_has; echo 'X11Forwarding no' > $own
echo 'MaxAuthTries 2' | tee ssh/sshd_config.d/{tries,tries.conf.disabled}
echo 'These files are committed.' > ssh/sshd_config.d/README
warns 'tries: sshd does not read it'
rm ssh/sshd_config.d/tries; accept; finds_nothing
cp /etc/ssh/sshd_config ~/sshd_config
sed -i /^Include/d /etc/ssh/sshd_config; finds 'own.conf: sshd does not read it'
printf 'Match User sys\nInclude sshd_config.d/own.conf\n' >> /etc/ssh/sshd_config; finds 'own.conf: sshd reads it only for'
cp ~/sshd_config /etc/ssh/sshd_config

# sshd runs without a host key or certificate that does not load.
ssh-keygen -q -t ed25519 -N '' -f ~/other
ssh-keygen -q -s ~/other -I n1 -h ~/other.pub
cp ~/other-cert.pub ssh/cert.pub; echo 'HostCertificate /etc/ssh/cert.pub' > $own; refuse 'No matching private key'
printf 'HostKey /etc/ssh/%s\n' ssh_host_rsa_key missing > $own; refuse 'Unable to load host key'
printf '%s\n' 'HostKey /etc/ssh/ssh_host_'{ed25519,dsa}_key 'Banner /etc/ssh/banner' > $own
warns 'Unable to load host key'
grep -q 'warning: .*banner does not exist' ~/printed
# Adopting a file does not cause what is wrong with it.
echo 'HostCertificate /missing' | tee {/etc/,}ssh/sshd_config.d/adopted.conf; accept; finds 'Could not load host cert'
echo '# corrected' > ssh/sshd_config.d/adopted.conf; accept

# People of the recipe `logins`.
mkdir /etc/logins
printf '[%s]\nkeys = ["%s"]\nsudo = %s\n' alice "$(cat ~/other.pub)" true bob "$(cat ~/other.pub)" false > /etc/logins/a.toml
echo 'AllowUsers bob' > $own; refuse 'no listed person with sudo can log in'
echo 'DenyUsers bob' > $own; warns 'own.conf:1 shuts bob out'
useradd --create-home --password '*' alice
echo 'AuthenticationMethods publickey,password' > $own; refuse 'can log in: .*demands a password'
echo 'AuthorizedKeysFile /etc/ssh/keys/%u' > $own; refuse 'can log in: AuthorizedKeysFile'
echo 'ForceCommand internal-sftp' > $own; refuse 'can log in: ForceCommand'
# Certificates may still work.
printf '%s\n' 'AuthorizedKeysFile /etc/ssh/keys/%u' 'TrustedUserCAKeys /root/other.pub' 'AllowUsers alice' > $own
warns 'reading the listed keys of alice'
machine_has 'AllowUsers deploy'
rm $own; refuse 'can log in: AllowUsers in .*init.conf:1'
# The update has not caused this lockout.
machine_has 'DenyUsers alice'
echo '# empty' > $own; warns 'can log in: DenyUsers'
machine_has; finds_nothing

systemctl disable --now ssh; systemctl enable --now ssh.socket
prints page4 banner
echo 'VersionAddendum page5' > ssh/sshd_config.d/page.conf; accept
prints page5 banner
# The socket decides the port now.
echo 'Port 2222' >> ssh/sshd_config.d/page.conf; refuse 'does not listen on port 2222'
echo 'ListenAddress 127.0.0.1' >> ssh/sshd_config.d/page.conf; refuse 'against its files, because ssh.socket'

# As after a boot of Ubuntu 24.04, sshd waits for its first client. It is started, so that the proof can judge the files.
for lockout in 'AllowUsers bob' 'DenyUsers alice'; do
  systemctl stop ssh; test ! -e /run/sshd
  echo "$lockout" > $own; refuse 'no listed person with sudo can log in'
done
systemctl stop ssh
echo 'VersionAddendum page6' > ssh/sshd_config.d/page.conf; accept
systemctl is-active --quiet ssh
# An operator who stops the socket too has stopped the service.
systemctl stop ssh.socket ssh
echo 'VersionAddendum page7' > ssh/sshd_config.d/page.conf; accept
not systemctl is-active --quiet ssh
