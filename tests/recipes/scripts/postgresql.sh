. ~/helpers.sh

main=$(echo postgresql/*/main)
cluster=postgresql@$(ls postgresql)-main

start=$(start_of "$cluster")
echo 'work_mem = 8MB' >> "$main/conf.d/page.conf"; accept
echo 'local all all nonsense' > "$main/pg_hba.conf"; refuse 'pg_hba.conf:1'
echo 'local all all reject' > "$main/pg_hba.conf"; refuse 'rejects connection'
[ "$(start_of "$cluster")" = "$start" ]
mkdir -p postgresql/9/main; echo 'port = 1' > postgresql/9/main/a.conf; refuse 'belongs to no cluster'

# The unit `postgresql` stays active.
systemctl kill --signal KILL "$cluster"
eventually prints 'service postgresql is failing' eccfg status --node n1
