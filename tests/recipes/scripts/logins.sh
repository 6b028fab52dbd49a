. ~/helpers.sh

as() { ssh -i ~/key -o BatchMode=yes -o StrictHostKeyChecking=no "$1@127.0.0.1" "${@:2}"; }
person() { printf '[%s]\nkeys = ["%s"]\nsudo = %s\n' "$1" "$(cat ~/key.pub)" "$2"; }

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
