# The key follows the vote, and is in backups.
VALUE=Ml2-replicated-Ay95r LEARNER=https://127.0.0.1:2002
on n2 ecconfigd join --data "$W/n2/data" --node n2 --listen 127.0.0.1:2002 --server $FIRST --token "$(eccfg node token --as-server)" --learner
serve n2

# Clients that were given only the learner find a voter.
VIA=$LEARNER node web --node web
ECCFG_SERVER=$LEARNER store pw $VALUE --repo global --service app --node web
put default/app/pw.j2 '{{ secret("pw") }}' --wait
has web/app/pw $VALUE
says "only voters" fetch web pw "$(version pw)" app $LEARNER
nowhere $VALUE '/web/(app|agent/secrets)/'
eccfg node promote n2
eventually says $VALUE fetch web pw "$(version pw)" app $LEARNER

# The copy of a repository has none of its values.
eccfg secret set own --generate --service app --group all
eccfg subcluster copy default staging
eventually prints "secret-missing" eccfg doctor
says "staging  *(no value)" eccfg secret list
eccfg secret set own --generate --repo staging
eccfg subcluster delete staging --backup deleted --recipient "$(eccfg backup --new-key key | grep -o 'age1[0-9a-z]*')"
eccfg subcluster create staging
refuses "no secret own" eccfg secret list own --repo staging

echo "a long passphrase" >phrase
eccfg backup saved --passphrase-file phrase
head -n 2 saved | grep -q '^-> scrypt .* 18$'
stop n2
stop n1
on n3 ecconfigd restore saved --passphrase-file phrase --data "$W/n3/data" --node n3 --listen 127.0.0.1:2003
serve n3
ECCFG_SERVER=https://127.0.0.1:2003
VIA=$ECCFG_SERVER
stop web
rm -r web
node web --node web
eventually has web/app/pw $VALUE
