# Values that are not one line of text, and variables that stand for secrets.
PASSWORD=Vr6-variable-Mk30tYs
as_dev() { ECCFG_USERNAME=dev ECCFG_PASSWORD=password-of-dev "$@"; }
echo password-of-dev | eccfg user add dev --role committer --password-stdin
variables() {
    put default/vars.yml "port: ${1:-1}
db_password: \"{{ secret('db') }}\"
banner: ${2:-hello}
sites:
  - { name: a, key: \"{{ secret('a-key') }}\" }
  - { name: b, key: \"{{ secret('b-key') }}\" }"
}
node web --node web
put .templates.toml 'rules = "ansible"'

{ printf '\377 binary-Qe82nFc '; head -c 3000 /dev/urandom; echo; } >a.p12
eccfg secret set a-key=a.p12 --service app --group all
printf '\xef\xbb\xbfexact-Bu47hXo\r\n' | tee b.key | eccfg secret set b-key --exact --service app --group all
store db $PASSWORD --service app --group all
eccfg secret set foreign --generate --service database --group all
variables
put default/app/.files.toml $'["site.key"]\neach = "sites"\nname = "{{ item.name }}.key"'
put default/app/site.key.j2 '{{ item.key }}'
put default/app/motd.j2 '{{ banner }} {{ port }}'
put default/app/db.j2 'password={{ db_password }}' --wait
cmp a.p12 web/app/a.key
cmp b.key web/app/b.key
has web/app/db password=$PASSWORD

# Modes, previews, the list, and masks.
[ "$(stat -c %a web/app/{a.key,db,motd} | xargs)" = "600 600 644" ]
says "password=<secret db@$(version db)>" eccfg render app/db --node web --wc web/etc/conf
says "web  *app .*default/app/db.j2" eccfg secret list db
says "web  *app .*default/app/site.key.j2" eccfg secret list a-key
refuses "has stopped" put default/app/plain broken --wait
prints '\[secret\]' eccfg rollout
put default/app/plain plain --wait
for text in "${PASSWORD:3:9}" binary-Qe82nFc; do nowhere "$text" '/web/(app|agent/secrets)/|/a.p12'; done

# Grants.
refuses "not granted to the service app" variables 1 "\"{{ secret('foreign') }}\""
refuses "not granted" eccfg secret grant db --service app --node other
refuses "still in use" eccfg secret delete db
says "does not use" fetch web foreign "$(version foreign)" database

# The permission control, also where no node uses a file yet.
as_dev variables 2
as_dev put default/app/motd.j2 '{{ banner }}:{{ port }}'
refuses control as_dev variables 2 '"{{ db_password }}"'
refuses control as_dev put default/app/motd.j2 '{{ db_password }}'
refuses control as_dev put default/app/motd.j2 '{{ vars["db_" ~ "password"] }}'
refuses control as_dev put web/vars.toml 'db_password = "changeme"'
refuses control as_dev put later/vars.yml 'banner: "{{ db_password }}"'
refuses control as_dev put later/app/motd.j2 '{{ db_password }}'
refuses control as_dev put later/app/site.key.j2 'key {{ item.key }}'

# Every user can read the settings of a unit.
refuses "EnvironmentFile= or LoadCredential=" put later/app/a.service.j2 $'[Service]\nEnvironment=A={{ secret("db") }}'
refuses "this unit has a secret" put default/app/a.service.j2 $'[Service]\nEnvironment=A={{ db_password }}'
put default/app/a.service.j2 $'[Service]\nEnvironment=A={{ banner }}'
refuses "this unit has a secret" variables 2 '"{{ db_password }}"'

# A line that was committed before a node got it is a finding.
put later/app/b.service.j2 $'[Service]\nEnvironment=A={{ db_password }}'
join_group web later
eventually prints "default has a unit with a secret in later/app/b.service.j2" eccfg doctor

# A rotation reaches the file, and the former value leaves.
store db rotated-Ga15pZe --wait
has web/app/db password=rotated-Ga15pZe
eventually nowhere $PASSWORD
