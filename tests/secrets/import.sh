# An import from Ansible with vaults, into a repository that has the first edition of the rules.
PATH=$HERE/../../target/tools/python/bin:$PATH
export LC_ALL=C.UTF-8
node web --node web
node db --node db
join_group db data

# The correction waits for its commit, and `doctor` names the file.
put .templates.toml 'rules = "ansible"'
put web/vars.yml $'open: >\n  {{ 1 == 2 }}'
put web/app/open.j2 "{{ 'yes' if open else 'no' }}" --wait
has web/app/open yes
prints "edition = 2 in .templates.toml of default would correct web/app/open.j2$" eccfg doctor

mkdir -p old/{group_vars/data,host_vars,roles/app/defaults}
echo 'open sesame' >password
vault() { ansible-vault "$1" --vault-password-file password "${@:2}" </dev/null 2>/dev/null; }
printf 'n1\nweb\n[data]\ndb\nspare\n' >old/hosts
echo 'password: changeme' >old/roles/app/defaults/main.yml
printf 'password: first-Qx81mZt\nlogin: {pin: 73914628, keys: [second-Lp40cWe]}\n' >old/group_vars/data/vault.yml
printf 'json: "[1,2]"\nflag: no\nratio: 1.10\nlong: 12345678901234567890123\n' >>old/group_vars/data/vault.yml
vault encrypt old/group_vars/data/vault.yml
vault encrypt_string --name password third-Hd27nRb >old/host_vars/spare.yml
{ echo 'table:'; vault encrypt_string --name key fourth-Vb55kTs | sed 's/^/  /'; } >old/host_vars/db.yml
printf '\nparsed: "{{ json | from_yaml }}"\n' >>old/host_vars/db.yml

eccfg bootstrap --clustername default --wc wc
cp wc/web/vars.yml old/host_vars/web.yml
echo 'api_password: fifth-Jw63dPa' >old/group_vars/all.yml
import() { eccfg import --force --wc wc --ansible old "$@"; }
refuses "would then be wrong: api_password, password" import
echo other >wrong
refuses "vault.yml: ansible-vault cannot decrypt" import --vault-password-file wrong --vault-service app
refuses "need a service" import --vault-password-file password
printf '[defaults]\nlog_path = ansible.log\n' >old/ansible.cfg
refuses "working copy in use" import --vault-password-file password --vault-service app --to elsewhere
import --vault-password-file password --vault-service app --verify >imported 2>&1
grep -q 'Differences from ansible-inventory: 0' imported
grep -q 'vault.yml: json has text that Ansible turns into a list' imported
grep -q 'db.yml: table contains a !vault value' imported
test ! -e old/ansible.log
grep -q 'default/vars.yml:.* this is a password.*eccfg secret set api-password' imported
sed -i 's/fifth-Jw63dPa/changeme/' wc/default/vars.yml
grep -qx 'nodes = \["db"\]' wc/.secrets/data.password.ref.toml
grep -qx 'nodes = \["db", "spare"\]' wc/.secrets/data.login.keys.0.ref.toml
grep -qx 'nodes = \["spare"\]' wc/.secrets/spare.password.ref.toml

echo '{{ password }} {{ login | default({}) | to_json }}' >wc/default/app/login.j2
mkdir -p wc/db/app
echo '{{ login.pin is string }} {{ flag is boolean }} {{ [flag, ratio, long, parsed] | to_json }}' >wc/db/app/types.j2
eccfg commit --wc wc --add-all -m 'Import'
eventually has db/app/types 'False True [false, 1.1, 12345678901234567890123, [1, 2]]'
eventually has db/app/login 'first-Qx81mZt {"pin": 73914628, "keys": ["second-Lp40cWe"]}'
eventually has web/app/login 'changeme {}'
has web/app/open no
for value in first-Qx81mZt 73914628 second-Lp40cWe third-Hd27nRb; do nowhere $value "^$W/db/"; done
! prints "would correct" eccfg doctor || false

# A role's variable is a way to a secret like any other, so the grant holds for it.
refuses "not granted to this node" put web/vars.yml $'open: no\n.roles: {app: {vars: {password: "{{ secret(\'data.password\') }}"}}}'
