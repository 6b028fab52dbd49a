# Who may do what with a secret. The service cannot run commands, so only its secret needs `control`.
VALUE=Jd5-guarded-Qs03xTe
as() { ECCFG_USERNAME=$1 ECCFG_PASSWORD=password-of-$1 "${@:2}"; }
account() { echo "password-of-$1" | eccfg user add "$1" --role committer --password-stdin "${@:2}"; }
account dev
account lead --control --path default:front --path 'global:**'
node web
node other --node other
join_group web front
put default/vars.toml 'user = "a"'

refuses "needs a grant" store pw $VALUE
refuses "is empty" store pw "" --service app --group front
refuses "secret_size" store pw "$(seq 20000)" --service app --group front
refuses "cannot read the value" eccfg secret set pw=$VALUE --service app --group front
refuses "may not set" as dev store pw $VALUE --service app --group front
refuses "no secret pw" put front/app/pw.j2 '{{ secret("pw") }}'
store pw $VALUE --service app --group front
eccfg secret set foreign spare --generate --service database --group all
refuses "not granted to this node.*other" put default/app/pw.j2 '{{ secret("pw") }}'
refuses "not granted to the service app" put front/app/pw.j2 '{{ secret("foreign") }}'
refuses "control" as dev put front/app/pw.j2 '{{ secret("pw") }}'
refuses "control" as dev put later/app/pw.j2 '{{ secret("pw") }}'

# A machine that has chosen its own name waits for an administrator.
refuses "eccfg node approve web" as lead put front/app/pw.j2 '{{ user ~ secret("pw") }}' --wait
refuses "may not" as lead eccfg node approve web
says "eccfg node retry web" eccfg node approve web
eccfg node retry web
has web/app/pw a$VALUE
eventually says "did you mean app?" eccfg secret set typo --generate --service apq --group all

as dev put default/app/plain changed
as dev put default/vars.toml $'user = "a"\nunrelated = 1'
refuses "control" as dev put default/vars.toml 'user = "b"'
refuses "control" as dev put web/app/pw covered
refuses "control" as dev put default/app/copy.j2 '{% if node.name == "web" %}{% include "p" ~ "w.j2" %}{% endif %}'
refuses "control over all of default" as lead join_group other front
refuses "not granted" eccfg secret grant pw --service app --node other
refuses "still in use" eccfg secret delete pw

# A value goes only to the node itself, for the granted service, and only if the plan has it.
fetch web pw "$(version pw)" | grep -q $VALUE
says "not granted" fetch web pw "$(version pw)" database
says "does not use" fetch web foreign "$(version foreign)" database
says "does not use" fetch other pw "$(version pw)"
LOGIN="-u $ADMIN" says "may not fetch" fetch web pw "$(version pw)"
nowhere $VALUE '/web/(app|agent/secrets)/'

# A token for a secret sets new values, and nothing else.
refuses "may not set" as dev eccfg token create renewal --secret pw
TOKEN=$(eccfg token create renewal --secret pw)
cp web/etc/conf/.secrets/pw.ref.toml older
echo renewed | with_token "$TOKEN" secret set pw --wait
has web/app/pw arenewed
refuses "all of default" with_token "$TOKEN" secret grant pw --service app --group all
refuses "all of default" with_token "$TOKEN" put older .secrets/pw.ref.toml
refuses "may not" with_token "$TOKEN" secret set spare --generate --service app --group all
refuses "may not" with_token "$TOKEN" put text default/app/plain
refuses "may not" with_token "$TOKEN" secret destroy pw "$(version pw)"

# An approval belongs to one enrolment.
stop web
eccfg node remove web
enroll web
says "node approve" fetch web pw "$(version pw)"
on server ecconfigd join --data "$W/server/data" --node web --listen 127.0.0.1:2002 --server $FIRST --learner --token "$(eccfg node token --as-server --node web)"
says "not among the newest" fetch web pw "$(version pw)"
