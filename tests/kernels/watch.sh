# shellcheck shell=bash
# Runs only the server, and holds a watch over HTTP/1.1 for 15 seconds between two commits.

data=/var/lib/ecconfigd repo=https://localhost:2027/api/v1/repos/default
trap 'cat ~/server.log ~/events >&2' EXIT

api() { curl --silent --show-error --fail --http1.1 --cacert $data/ca.pem --user "admin:$password" "$@"; }
commit() { # NAME
  local base
  base=$(api $repo/head | sed 's/.*"revision":\([0-9]*\).*/\1/')
  api --json '{"base": '"$base"', "message": "Add", "changes": [{"path": "default/'"$1"'", "content": ""}]}' $repo/commits
}

/mnt/eccluster ecconfigd init --data $data --node vm --listen 127.0.0.1:2027
password=$(cat $data/admin-password)
/mnt/eccluster ecconfigd run --data $data >~/server.log 2>&1 &
server=$!
until api $repo/head 2>/dev/null; do kill -0 $server; sleep 1; done

commit first
api --no-buffer --header 'Accept: text/event-stream' "$repo/watch?after=0" >~/events 2>&1 &
watch=$!
has_event() { until grep -qs "default/$1" ~/events; do kill -0 $watch; sleep 1; done; }
has_event first

# The time is what is tested: the connection has to outlast it.
sleep 15
commit second
has_event second
if grep panicked ~/server.log; then exit 1; fi
