# A rotation is a change like any other.
node canary --node canary
node web --node web
store pw first-Kp83mWz --service app --group all
put default/app/pw.j2 '{{ secret("pw") }}' --wait
OLD=$(version pw)

# An unconfirmed rotation keeps the old value, on the servers and on the nodes.
store pw risky-Nv62cYa --confirm 1h --wait
has web/app/pw risky-Nv62cYa
refuses "is in use" eccfg secret destroy pw "$OLD"
eccfg rollout abort
eventually has web/app/pw first-Kp83mWz
eventually nowhere risky-Nv62cYa
[ "$(eccfg audit list | grep -c "secret.fetch.*$OLD")" = 2 ]
eccfg revert --commit "r$(revision)" --repo default --wait

# A value that the canary refuses reaches no other node.
put .rollout.toml $'[[ring]]\nname = "canary"\nnodes = ["canary"]\nhold = "1h"' --wait
refuses "has stopped: app stays at" store pw broken-Ue19dFo --wait
eventually nowhere Ue19dFo
says "does not use" fetch web pw "$(version pw)"
eccfg revert --commit "r$(revision)" --repo default
eccfg wait --all-rings
eventually is_healthy canary
BEFORE=$(revision)

store pw second-Gt47hBi --first-ring
has canary/app/pw second-Gt47hBi
has web/app/pw first-Kp83mWz
says "does not use" fetch web pw "$(version pw)"
refuses "is in use" eccfg secret destroy pw "$OLD"
eccfg rollout promote
eventually has web/app/pw second-Gt47hBi
eventually nowhere first-Kp83mWz

eventually says Destroyed eccfg secret destroy pw "$OLD"
refuses "it was destroyed" eccfg rollback "$BEFORE"
grep -q "warning: this restores the value that the secret pw had in r$BEFORE" said

# A rollback that leaves the secret as it is does not warn.
put default/app/plain other
says Committed eccfg rollback "$(($(revision) - 1))"
[[ $(<said) != *secret* ]]
