. ~/helpers.sh

main=$(echo postgresql/*/main)
cluster=postgresql@$(ls postgresql)-main

start=$(start_of "$cluster")
echo 'work_mem = 8MB' >> "$main/conf.d/page.conf"; accept
echo 'local all all nonsense' > "$main/pg_hba.conf"; refuse 'pg_hba.conf:1'
echo 'local all all reject' > "$main/pg_hba.conf"; refuse 'rejects connection'
[ "$(start_of "$cluster")" = "$start" ]
mkdir -p postgresql/9/main; echo 'port = 1' > postgresql/9/main/a.conf; refuse 'belongs to no cluster'

sql() { (cd /; runuser -u postgres -- psql --port 7004 -XAtc "$1"); }
runs_on() { [ "$(start_of "$cluster")" = "$start" ]; }

# Rules. With `ssl = off`, a rule for TLS is only unused.
echo '# none' > "$main/pg_hba.conf"; refuse 'has no rules'
echo 'incomplete map' > "$main/pg_ident.conf"; refuse 'pg_ident.conf:1'
printf 'local all postgres peer\nhostssl all all all scram-sha-256\n' > "$main/pg_hba.conf"
echo 'ssl = off' > "$main/conf.d/tls.conf"; warns 'saved and replaced .*/pg_hba.conf'
[ "$(grep -c warning: ~/printed)" = 1 ]

# Certificates. The server accepts a key with the recipe's mode only from root.
allow private_keys
for name in old new; do
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout ~/$name.key -out ~/$name.pem -subj /CN=$name
done
certify() {
  printf "ssl_cert_file = '/etc/$main/server.pem'\nssl_key_file = '/etc/$main/server.key'\n" > "$main/conf.d/tls.conf"
  cat ~/"$1".pem > "$main/server.pem"; cat ~/"$2".key > "$main/server.key"
}
certify old old; refuse 'has group or world access'
echo 'install = [{ from = "postgresql", owner = "root:postgres" }]' >> /etc/eccluster/agent.toml
systemctl restart eccfg-agent
certify old old; accept_quietly
certify new old; refuse 'verify of postgresql failed.*key values mismatch'
certify old new; refuse 'key values mismatch'
echo "ssl_ciphers = 'none'" >> "$main/conf.d/tls.conf"; refuse 'cipher list'
certify new old; echo 'shared_buffers = 20MB' >> "$main/conf.d/tls.conf"; refuse 'needs a restart, and would not start'
certify new new; accept_quietly
runs_on

# A pair that is replaced without a reload.
echo "/etc/$main/server.pem" > ~/installed
for part in pem key; do cat ~/old.$part > "/etc/$main/server.$part"; done
EC_INSTALLED=~/installed prints 'serves another certificate' eccfg recipe-step postgresql prove
for part in pem key; do cat ~/new.$part > "/etc/$main/server.$part"; done

# A refusal that an update has not caused does not fail it.
sql "alter system set ssl_ca_file = '/nonexistent'"; systemctl reload "$cluster"
echo '# A comment' >> "$main/conf.d/tls.conf"; warns 'would not start again'
sql 'alter system reset all'

# The machine overrides settings. Another spelling of the same value does not count.
sql "alter system set work_mem = '9216kB'"
echo 'work_mem = 9MB' > "$main/conf.d/size.conf"; accept_quietly
echo 'temp_buffers = 4MB' > "/etc/$main/conf.d/z.conf"
printf 'work_mem = 10MB\ntemp_buffers = 5MB\n' > "$main/conf.d/size.conf"; warns 'ALTER SYSTEM RESET work_mem'
grep -q 'temp_buffers: .*/z.conf:1 overrides it' ~/printed
eventually prints 'postgresql.auto.conf:3 overrides it' eccfg doctor
sql 'alter system reset all'; rm "/etc/$main/conf.d/z.conf"
eventually not prints 'overrides it' eccfg doctor

echo 'default_table_access_method = heep' >> "$main/conf.d/size.conf"; warns default_table_access_method

# An operator's pending changes restart nothing.
sql 'alter system set port = 7009'; sql 'alter system set max_connections = 50'
echo 'work_mem = 11MB' > "$main/conf.d/size.conf"; accept
runs_on
sql 'alter system reset port'

# Another cluster is restarted alone, also by a rollback. It stays stopped if an operator has stopped it.
version=$(ls postgresql)
other=postgresql/$version/other/conf.d
pg_createcluster "$version" other --port 7100 --start; mkdir -p "$other"
loaded=$(sql 'select pg_conf_load_time()')
echo 'port = 7101' > "$other/own.conf"; accept
echo "shared_preload_libraries = 'nonsense'" >> "$other/own.conf"; refuse 'reload of postgresql failed'
eventually pg_isready --port 7101
echo 'local all all reject' > /etc/closed.conf
echo "hba_file = '/etc/closed.conf'" >> "$other/own.conf"; refuse 'rejects connection'
eventually runuser -u postgres -- psql --port 7101 -c ''
systemctl stop "postgresql@$version-other"
eventually prints 'other.service is stopped' eccfg status --node n1
echo 'port = 7102' > "$other/own.conf"; warns 'is stopped and stays so'
not pg_isready --port 7102
systemctl start "postgresql@$version-other"
# The way back from an adoption changes no file.
EC_UNDOES=0 EC_CHANGED=/dev/null eccfg recipe-step postgresql reload
[ "$(sql 'select pg_conf_load_time()')" = "$loaded" ]
eventually prints 'service postgresql is healthy' eccfg status --node n1

# A file comes into force with its `include`, and leaves with it.
echo "shared_preload_libraries = 'auto_explain'" > "$main/extra.conf"; warns 'does not read .*/extra.conf'
runs_on
echo "include '../extra.conf'" > "$main/conf.d/extra.conf"; refuse 'pending ALTER SYSTEM of max_connections'
runs_on
sql 'alter system reset all'
echo "include '../extra.conf'" > "$main/conf.d/extra.conf"; save
eccfg node retry n1; eventually eccfg wait
prints auto_explain sql 'show shared_preload_libraries'
echo 'auto_explain.log_format = nonsense' >> "$main/extra.conf"; refuse 'extra.conf:2: auto_explain.log_format'
rm "$main/extra.conf" "$main/conf.d/extra.conf"; accept_quietly
not prints auto_explain sql 'show shared_preload_libraries'

# A pending ALTER SYSTEM blocks no revert.
echo 'shared_buffers = 20MB' >> "$main/conf.d/size.conf"; accept
sql 'alter system set max_connections = 50'
undo; grep -q 'warning: .*uncommitted change of max_connections' ~/printed
prints 128MB sql 'show shared_buffers'

# An update waits for a recovery, and does not restart the server.
echo 'hot_standby = off' > "/etc/$main/conf.d/z.conf"; touch "/var/lib/$main/standby.signal"
systemctl reset-failed "$cluster"; systemctl restart "$cluster"
start=$(start_of "$cluster")
prints 'rejecting connections' pg_isready --port 7004
reload_waits() { pgrep --older 3 --full 'recipe-step postgresql reload'; }
echo 'work_mem = 13MB' > "$main/conf.d/size.conf"; accept &
eventually reload_waits; pg_ctlcluster "$version" main promote; wait $!
prints 13MB sql 'show work_mem'
runs_on

# The removal of a cluster's last file puts a setting of the machine into force.
echo "ssl_ciphers = 'none'" > "/etc/$other/a.conf"
echo "ssl_ciphers = 'HIGH'" > "$other/own.conf"; accept
rm "$other/own.conf"; warns 'cipher list'
rm "/etc/$other/a.conf"; mkdir -p "$other"

echo "listen_addresses = 'localhost, 192.0.2.99'" > "$other/listen.conf"; warns 'does not listen on 192.0.2.99'

# A drop-in for the wrapping unit reaches no cluster, and restarts none.
printf '[[service]]\nuse = "systemd"\nwatch = false\n' >> /etc/eccluster/agent.toml
start=$(start_of "$cluster")
mkdir -p systemd/postgresql.service.d; printf '[Service]\nLimitNOFILE=4321\n' > systemd/postgresql.service.d/limit.conf
warns 'do not get LimitNOFILE; set it for postgresql@'
mkdir systemd/service.d; mv systemd/postgresql.service.d/limit.conf systemd/service.d
printf '[Unit]\nDescription=Ours\n' > systemd/postgresql.service.d/name.conf
accept; not grep 'only starts other units' ~/printed
[ "$(start_of "$cluster")" = "$start" ]

# A failed cluster keeps no change from another one.
systemctl kill --signal KILL "postgresql@$version-other"
eventually prints 'service postgresql is failing' eccfg status --node n1
echo 'work_mem = 12MB' > "$main/conf.d/size.conf"; accept
prints 12MB sql 'show work_mem'
systemctl restart "postgresql@$version-other"
eventually prints 'service postgresql is healthy' eccfg status --node n1

# The unit `postgresql` stays active.
systemctl kill --signal KILL "$cluster"
eventually prints 'service postgresql is failing' eccfg status --node n1
