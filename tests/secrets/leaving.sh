# The ways in which a node loses a value. The managed node has its service through a group.
cluster_file() { curl -s --cacert "$ECCFG_CA" -u "$ADMIN" $FIRST/api/v1/repos/global/files/cluster.toml; }
leave_group() { put global/cluster.toml "$(cluster_file | sed '/^groups/d')" "$@"; }
declare_app() {
    put front/services.toml "[service.app]
install = [{ from = \"app\", to = \"$W/mx/${1:-app}\" }]
reload = [\"true\"]" "${@:2}"
}
is_gone_from() { ! grep -rqaF -D skip -- "$2" "$1"; }
MANAGED=--managed enroll mx --node mx
run_agent mx
node web --node web
store pw first-Kp83mWz --service app --group front --node web
declare_app
put front/app/pw.j2 '{{ secret("pw") }}'
put web/app/pw.j2 '{{ secret("pw") }}'
join_group mx front
eventually has mx/app/pw first-Kp83mWz

# A lost group, while the node is off.
stop mx
leave_group
run_agent mx
eventually is_gone_from mx first-Kp83mWz

# The service leaves and returns while an unconfirmed commit keeps its file. That file is not one that the machine had.
join_group mx front
eventually has mx/app/pw first-Kp83mWz
put front/app/other other --confirm 1h --wait
refuses "unless it is confirmed" leave_group --wait
has mx/app/pw first-Kp83mWz
join_group mx front
eventually is_healthy mx
eccfg confirm
eccfg wait
store pw second-Gt47hBi --wait
eventually nowhere first-Kp83mWz

# Another directory.
declare_app moved --wait
has mx/moved/pw second-Gt47hBi
eventually test ! -e mx/app/pw

# A narrower grant, for a node with its own agent.toml. Then the secret is deleted.
eccfg bootstrap --clustername default --wc copy
rm copy/web/app/pw.j2
sed -i '/^nodes/d' copy/.secrets/pw.ref.toml
eccfg commit --wc copy --delete-all -m 'Take the secret from web' --wait
eventually is_gone_from web second-Gt47hBi
rm copy/front/app/pw.j2 copy/.secrets/pw.ref.toml
eccfg commit --wc copy --delete-all -m 'Delete the secret' --wait
eventually nowhere second-Gt47hBi
