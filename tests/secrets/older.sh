# A cluster at version 3.
node web --node web
printf '\377' >binary
refuses "need cluster version 4" eccfg secret set binary=binary --service app --group all
says "needs cluster version 4" curl -s --cacert "$ECCFG_CA" -u "$ADMIN" $FIRST/api/v1/repos/default/secrets/binary --json '{"value_base64": "/w=="}'
store kept kept-Fm28xQa --exact --service app --group all
put .templates.toml 'rules = "ansible"'
refuses "need cluster version 4" put .templates.toml $'rules = "ansible"\nedition = 2'
refuses "need cluster version 4" put default/vars.yml "kept: \"{{ secret('kept') }}\""
put default/app/kept.j2 '{{ secret("kept") }}'

back_up
store lost lost-Tz51vBn --service app --group all
put default/app/lost.j2 '{{ secret("lost") }}' --wait
LOST=$(version lost)
restore
eventually test ! -e web/app/lost
[ "$(ls web/agent/rescued)" = "lost@$LOST" ]
has "web/agent/rescued/lost@$LOST" lost-Tz51vBn
