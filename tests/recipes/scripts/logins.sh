. ~/helpers.sh

as() { ssh -i ~/key -o BatchMode=yes -o StrictHostKeyChecking=no "$1@127.0.0.1" "${@:2}"; }
person() { printf '[%s]\nkeys = ["%s"]\nsudo = %s\n' "$1" "$(cat ~/key.pub)" "$2"; }
finds() { eccfg recipe-step logins prove > ~/printed; grep -q -- "$1" ~/printed; }
finds_nothing() { finds '^\[\]$'; }
sshd_has() {
  printf '%s\n' "$@" > /etc/ssh/sshd_config.d/machine.conf
  systemctl reset-failed; systemctl restart ssh
}
# Newer releases block an address after a few failed logins.
if prints persourcepenalties sshd -T; then echo 'PerSourcePenalties no' > /etc/ssh/sshd_config.d/penalties.conf; fi

person bob false > logins/more.toml; accept
as alice sudo --non-interactive true
as bob true
not as bob sudo --non-interactive true

# A key that he has added himself does not help him.
as bob cp .ssh/authorized_keys .ssh/authorized_keys2
# Nor does a home of somebody else that cannot be written, even while a ring holds.
printf '[[ring]]\nname = "all"\nnodes = ["n1"]\nhold = "35s"\n' > ../.rollout.toml; accept
chmod 000 /home/alice/.ssh
rm logins/more.toml; accept
not as bob true
not health
chmod 700 /home/alice/.ssh
test -d /home/bob
rm ../.rollout.toml; accept

echo 'a key of bob' > /home/alice/.ssh/authorized_keys2; not health
ln -sf /dev/zero /home/alice/.ssh/authorized_keys2; not health
chmod 777 /home/alice; usermod --shell /usr/sbin/nologin alice
echo '# again' >> logins/people.toml; accept
test ! -e /home/alice/.ssh/authorized_keys2
not health; usermod --shell /bin/bash alice
not health; chmod 755 /home/alice
health

person daemon true > logins/more.toml; refuse 'account of the system'
person alice false > logins/people.toml; refuse 'no person with a key and sudo'
as alice sudo --non-interactive true
finds_nothing

# An account without a password does not age. One with a password does.
sed -i 's/^PASS_MAX_DAYS.*/PASS_MAX_DAYS 90/' /etc/login.defs
person carol false > logins/more.toml; accept
chage --lastday 100 carol; as carol true
chage --maxdays 90 carol; not as carol true; finds 'chage --maxdays -1 carol'
echo alice:secret | chpasswd; chage --lastday 100 --maxdays 90 alice
echo '# again' >> logins/more.toml; warns 'password of alice has expired'
as carol true; not as alice true
chage --maxdays -1 alice

# The recipe judges the options of a key as sshd does.
sshd_has; echo 'ssh 22/tcp' >> /etc/services
cp /etc/logins/more.toml ~/more.toml
for options in No-Pty,,restrict, no-restrict 'form="127.0.0.1"' from=127.0.0.1 'from="*",from="*"' 'principals="a"' \
  'from="127.0.0.'{0/8,1/8,1/33,1\,}'"' 'environment="A'{-,_}'B=c d"' 'permitopen="'{h,h:0,h:ssh,h:shh,::1:80,'[::1]:*'}'"' \
  'permitlisten="80"' 'tunnel="'{any,x}'"' 'expiry-time="'{2099-01-01,20991301,20200101,209901011200Z}'"' \
  'command="echo \"a, b\""' pty; do
  echo "$options $(cat ~/key.pub)" > /home/carol/.ssh/authorized_keys
  echo "carol.keys = ['$options $(cat ~/key.pub)']" > /etc/logins/more.toml
  if as carol true; then finds_nothing; else finds 'keys of carol'; fi
done
cp ~/more.toml /etc/logins/more.toml
echo "carol.keys = ['form=\"*\" $(cat ~/key.pub)']" > logins/more.toml; refuse 'refuses the option .form. in a key of carol'

# Settings that shut a person out, and similar ones that do not.
for line in 'AllowUsers alice' 'AllowGroups alice' 'DenyUsers c*' 'DenyGroups carol' 'PubkeyAuthentication no' \
  'AuthenticationMethods '{,publickey\,}password 'RevokedKeys /missing' 'AuthorizedKeysFile /etc/ssh/%u' \
  'PubkeyAcceptedAlgorithms rsa-sha2-512' $'Match Group carol\nPubkeyAuthentication no'; do
  sshd_has "$line"; not as carol true; finds 'machine.conf:[12] .* carol'
done
sshd_has 'AuthenticationMethods publickey,password'; finds 'carol has none'; not finds 'alice has none'
echo '-auth sufficient pam_sss.so' >> /etc/pam.d/sshd; finds_nothing; sed -i '$d' /etc/pam.d/sshd
install --group users --mode 640 ~/key.pub /etc/ssh/all_keys; gpasswd --members alice,carol users
for line in 'AllowUsers alice car?l@127.0.0.0/8' 'DenyUsers carol@192.0.2.1' 'AllowGroups alice carol' \
  'AuthorizedKeysFile '{/etc/ssh/all_keys,/home/%u/.ssh/authorized_keys} 'AuthenticationMethods publickey,password publickey' \
  $'AllowUsers alice\nMatch Address 127.0.0.1\nAllowUsers carol'; do
  sshd_has "$line"; as carol true; finds_nothing
done
sshd_has 'UsePAM no'; usermod --lock carol; not as carol true; finds 'carol is locked'; usermod --password '*' carol
sshd_has 'RequiredRSASize 2048'; ssh-keygen -q -t rsa -b 1024 -N '' -f ~/short
echo "carol.keys = ['$(cat ~/short.pub)']" > logins/more.toml; refuse 'RequiredRSASize in .* key of carol'

# Only a person whom the update adds is refused, and not at the cost of a departure.
sshd_has 'AllowGroups alice'
person dave false >> logins/more.toml; refuse 'AllowGroups in .*machine.conf:1 shuts dave out'
echo '# again' >> logins/more.toml; warns 'shuts carol out'
person dave false > logins/more.toml; warns 'shuts dave out'
sshd_has; not as carol true; finds_nothing

# A departure does not excuse locking all administrators out.
for option in 'form="*"' 'expiry-time="20200101"'; do
  echo "alice = { sudo = true, keys = ['$option $(cat ~/key.pub)'] }" > logins/people.toml
  rm logins/more.toml; refuse 'check of logins failed: .*keys\? of alice'
done
# sshd is asked even while it is stopped.
sshd_has 'AllowUsers alice'; systemctl stop ssh
person erin true > logins/people.toml; refuse 'shuts erin out'
echo 'Nonsense yes' > /etc/ssh/sshd_config.d/machine.conf
echo '# again' >> logins/more.toml; warns 'unknown whether sshd admits'
sshd_has

# The machine's rules for sudo.
echo 'alice ALL=(ALL) ALL' > /etc/sudoers.d/early; echo 'ALL ALL=/bin/ls' > /etc/sudoers.d/late
as alice sudo --non-interactive true; finds_nothing
mv /etc/sudoers.d/{early,late}
not as alice sudo --non-interactive true; finds 'asks alice for a password: /etc/sudoers.d/late has'
groupadd --users dave ops
printf '%s ALL=(ALL) NOPASSWD:ALL\n' %ops FORMER > /etc/sudoers.d/late; echo 'User_Alias FORMER = carol' >> /etc/sudoers
echo '# again' >> logins/more.toml; warns 'dave can use sudo.*sudoers.d/late has .%ops'
grep -q 'warning: .*carol can use sudo.*sudoers.d/late' ~/printed
as dave sudo --non-interactive true
eventually prints 'dave can use sudo' eccfg doctor
sed -i /^@includedir/d /etc/sudoers
not as alice sudo --non-interactive true; finds '/etc/sudoers does not include'

useradd --create-home --shell /bin/bash zoe; install -d -m 700 ~zoe/.ssh
person zoe false > logins/zoe.toml; warns 'zoe cannot write to /home/zoe/.ssh'

# A new person has no key in the machine's central files.
mkdir -p /etc/ssh/keys; cp ~/key.pub /etc/ssh/keys/alice
sshd_has 'AuthorizedKeysFile /etc/ssh/keys/%u'
rm logins/*; person yves true > logins/yves.toml; refuse 'listed keys of yves'
as alice true
