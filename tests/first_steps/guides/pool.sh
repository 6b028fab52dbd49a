# What surrounds the guide to pools, and what has to hold between its sections. A machine of the pool is named by the last
# number of its address.

install_package() { apt install /root/eccluster/eccluster_*.deb; }

log_in() {
  eccfg login --server https://10.78.0.1:2027 --ca ~/ca.pem --username admin --password-file ~/admin-password
  eccfg bootstrap --clustername default --wc ~/conf
}

leader() { eccfg node list | awk '$NF == "leads" { print $1 }' | grep .; }

backends() { grep -oP '10\.78\.0\.\K\d+(?=:8000)' /etc/haproxy/haproxy.cfg | sort | xargs; }
backends_are() { eventually "backends | tee /dev/stderr | grep -x '$*'"; }

# A client that never repeats a request. It notes in ~/requests which machine has answered.
start_client() {
  cat > ~/client <<'END'
while sleep 0.1; do
  curl --silent --max-time 10 --output /dev/null --write-out '%{http_code} %header{x-machine}\n' http://n1/
done >> /root/requests
END
  systemd-run --quiet sh ~/client
}

is_served_by() { eventually "grep -x '200 10.78.0.$1' ~/requests"; }

no_request_failed() {
  eventually "test \$(wc -l < ~/requests) -gt $(($(wc -l < ~/requests) + 3))"
  sed '/^200 /d' ~/requests | diff /dev/null -
}

# Its own probes have failed several times, so the balancer would have had time to list it.
is_warming_up() { eventually 'test "$(grep -c " 503 " /var/log/nginx/access.log)" -gt 3'; }
has_had_no_request() { fails grep -v '^127\.0\.0\.1 ' /var/log/nginx/access.log; }

have_left() { test "$(eccfg audit list | grep -c 'it has left')" = "$1"; }
