# The stories of ../roles.rs. The argument names one.
mkdir -p ~/conf/default
. ~/helpers.sh

version=$(ls /etc/postgresql)
cluster=postgresql@$version-main
systemctl start postgresql "$cluster"
eventually pg_isready

sql() { (cd /; runuser -u postgres -- psql -XAtc "$1" "${2:-postgres}"); }
# as ROLE PASSWORD [DATABASE [SQL]]
as() { PGPASSWORD=$2 psql -XAtw --host 127.0.0.1 --username "$1" --command "${4:-select}" --dbname "${3:-postgres}"; }
said() { grep -q -- "$1" ~/printed; }
# secret NAME VALUE [OPTION…]
secret() { (cd ~/conf; printf %s "$2" | eccfg secret set "$1" "${@:3}" --wait) > ~/printed 2>&1; }
grant=(--service db --group all)
# declares LINE…
declares() { printf '%s\n' '[service.db]' 'use = "postgresql"' "$@" > services.toml; }
notes=('roles.notes = { secret = "notes-db" }' 'databases.notes = { owner = "notes" }')

password_follows_its_secret() {
  sql "alter system set log_statement = 'all'"; sql 'select pg_reload_conf()'
  local start=$(start_of "$cluster") first="first '\\ :x ﬁ"

  declares "${notes[@]}"; refuse 'services.toml:3:.*there is no secret notes-db'
  secret notes-db "$first" --service other --group all
  declares "${notes[@]}"; refuse 'services.toml:3:.*not granted to the service db'
  said 'eccfg secret grant notes-db --service SERVICE --group GROUP'
  (cd ~/conf; eccfg secret grant notes-db "${grant[@]}")

  # The service needs no other file, and names are quoted.
  local odd='A "b"; \q :c ä'
  notes+=("roles.'$odd' = {}" "databases.'$odd' = { owner = '$odd' }")
  declares "${notes[@]}"; accept_quietly
  as notes "$first" notes 'create table pages (n int)'
  [ "$(sql "select pg_get_userbyid(datdba) from pg_database where datname like 'A %'")" = "$odd" ]
  [ "$(stat --format '%U %a' /etc/postgresql-roles/db/notes.password)" = 'root 600' ]
  prints 'n1 *db ' eccfg secret list notes-db
  (cd ~/conf; not eccfg secret delete notes-db)

  # A rotation, and its revert.
  secret notes-db second-value
  as notes second-value; not as notes "$first"
  undo
  as notes "$first"; not as notes second-value

  # A rollback changes it back.
  allow passwords
  echo 'timeout = "10s"' >> services.toml
  echo "verify = ['sh', '-c', '! PGPASSWORD=broken-value psql -w -h 127.0.0.1 -U notes -c select']" >> services.toml; accept
  not secret notes-db broken-value; said 'verify of db failed'
  as notes "$first"
  declares "${notes[@]}"; commit || true
  secret notes-db third-value; save
  as notes third-value
  not grep -r -e second-value -e third-value -e SCRAM-SHA-256 /var/log/postgresql
  not prints third-value journalctl

  # A change by hand is a finding, and another update leaves it alone.
  sql "alter role notes password 'by-hand'"; sql 'alter database notes owner to postgres'
  declares "${notes[@]}" 'databases.more = {}'; accept; not said 'existing database'
  as notes by-hand more
  eventually prints 'the role notes does not have the password of its secret' eccfg doctor
  eventually prints 'the database notes belongs to postgres, and not to notes; .*`eccfg recipe-step postgresql roles db`' eccfg doctor
  eccfg recipe-step postgresql roles db
  as notes third-value
  eventually not prints 'the role notes\|the database notes' eccfg doctor

  # The manual's rotation with a second role.
  secret notes-db-b fourth-value "${grant[@]}"
  declares "${notes[@]}" 'roles.notes_b = { secret = "notes-db-b" }'; accept
  sql 'grant notes to notes_b; alter role notes_b set role notes'
  as notes_b fourth-value notes 'alter table pages add m int; create table tags (n int)'
  as notes third-value notes 'drop table tags'

  # Nothing is dropped.
  declares 'databases.more = {}'; accept
  test ! -e /etc/postgresql-roles/db/notes.password
  as notes third-value notes 'select from pages'
  [ "$(start_of "$cluster")" = "$start" ]
}

existing_role_waits_for_consent() {
  sql "create role notes login password 'own-value'; create role same login password 'same-value'"
  secret notes-db new-value "${grant[@]}"; secret same same-value "${grant[@]}"
  mkdir -p "postgresql/$version/main/conf.d"; echo 'work_mem = 8MB' > "postgresql/$version/main/conf.d/app.conf"
  declares; accept
  echo 'existing = "keep"' > /etc/eccluster/agent.toml; systemctl restart eccfg-agent
  declares 'roles.same = { secret = "same" }'; accept_quietly

  declares 'roles.same = { secret = "same" }' "${notes[@]}"; not commit
  said 'db waits, because it would replace the password of the existing role notes'
  said 'eccfg node discard n1 db'
  as notes own-value; not as notes own-value notes
  eccfg node diff n1 db > ~/printed 2>&1 || true; said 'the role has another password'; not said new-value
  eccfg node discard n1 db
  eventually as notes new-value notes
  eccfg wait

  # A revert gives the role its own password back, and keeps the database.
  undo
  as notes own-value notes

  # The same holds for a role without a password, and for an owner.
  sql 'create database own'
  declares 'roles.same = { secret = "same" }' 'roles.postgres = { secret = "same" }' 'databases.own = { owner = "same" }'
  warns 'the existing database own goes from postgres to same'
  as postgres same-value; as same same-value own 'create table pages ()'
  undo
  not as postgres same-value; not as same same-value own 'create table tags ()'

  # A cluster that has failed cannot be asked.
  systemctl kill --signal KILL "$cluster"; eventually systemctl is-failed --quiet "$cluster"
  declares 'roles.same = { secret = "same" }' 'roles.notes = { secret = "same" }'; refuse 'db waits, because'
  systemctl start "$cluster"; eventually as notes own-value

  # An update that fails halfway is rolled back too.
  declares 'roles.same = { secret = "same" }' 'databases.orphan = { owner = "nobody" }'; refuse 'role "nobody" does not exist'
  declares; accept
  as same same-value
}

standby_gets_no_roles() {
  runuser -u postgres -- touch "/var/lib/postgresql/$version/main/standby.signal"; systemctl restart "$cluster"
  secret notes-db new-value "${grant[@]}"
  declares "${notes[@]}"; accept_quietly
  [ "$(sql "select pg_is_in_recovery(), count(*) from pg_roles where rolname = 'notes'")" = 't|0' ]

  sql 'select pg_promote()'
  eventually prints 'the role notes is missing' eccfg doctor
}

"$1"
