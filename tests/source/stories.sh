# The stories of mod.rs. managed/site.sh and managed/alone.sh have further commands.

# Lets git commit as Alice, and log in to the server as admin.
set_up_git() {
  git config --global user.name Alice
  git config --global user.email alice@example.com
  git config --global init.defaultBranch main
  git config --global "url.https://admin@$LISTEN/.insteadOf" https://admin@n1.example:2027/
  # Newer versions of git ask for the user, too.
  printf '#!/bin/sh\ncase $1 in Username*) echo admin ;; *) cat %s ;; esac\n' "$D/n1/data/admin-password" > askpass
  chmod +x askpass
  export GIT_ASKPASS=$D/askpass GIT_SSL_CAINFO=$ECCFG_CA
}

# A project with the files of the repository `default`, and without its history.
project() {
  set_up_git
  git clone --quiet https://admin@n1.example:2027/default.git project
  rm -rf project/{.git,.secrets} project/*/facts.toml
  git init --quiet project
  save First
}

# write PATH TEXT: a file of the project.
write() { mkdir -p "$(dirname "project/$1")"; echo "$2" > "project/$1"; }
save() { git -C project add --all; git -C project commit --quiet --allow-empty -m "$1"; }
deploy() { (cd project; eccfg deploy --repo default --timeout 100s "$@"); }
shows() { eventually "eccfg source show default | has '$1'"; }
differs() { { eccfg doctor --json || :; } | has source-differs; }

# A second server at $FOLLOWER. It has no vote, so it never leads.
follower() {
  local token
  token=$(eccfg node token --as-server)
  local n2=(env "ECCLUSTER_CONFIG=$D/n2/etc" "ECCLUSTER_RUN=$D/n2/run" "$E" ecconfigd)
  "${n2[@]}" join --data n2/data --node n2 --listen "$FOLLOWER" --server "https://$LISTEN" --token "$token" --learner
  "${n2[@]}" run --data n2/data >> n2/log 2>&1 &
  eventually 'via_follower eccfg log --repo default'
}
via_follower() { ECCFG_SERVER=https://$FOLLOWER "$@"; }

only_the_right_tree_is_deployed() {
  server
  put default/old one
  set_up_git
  git init --quiet project
  write 'site/default/ä b' one
  write site/default/run two
  chmod +x project/site/default/run
  ln -s run project/site/default/link
  write other/default/x three
  save First
  fails deploy site | has 'site/default/old: the first deployment deletes this file'
  deploy site --force
  eccfg show "$(revision)" --repo default | has "Source-Commit: $(git -C project rev-parse HEAD)"
  eccfg bootstrap --clustername default --wc me
  diff -r --no-dereference project/site/default me/default
  test -x me/default/run

  write site/default/run 'not committed'
  deploy site | has already
  git -C project checkout --quiet .
  fails deploy other | has "from the directory 'site'"
  fails deploy | has "this is '.'"

  # A directory takes the place of a file. Then the job of the older commit comes late.
  rm project/site/default/link
  write site/default/link/file four
  save Second
  deploy site | has Committed
  newest=$(revision)
  git clone --quiet project late
  git -C late checkout --quiet HEAD~1
  status=0
  eccfg deploy late/site --repo default 2> said || status=$?
  test $status = 3
  has 'is an ancestor' < said
  has 'hint: a late job' < said

  git init --quiet empty
  git -C empty commit --quiet --allow-empty -m Nothing
  fails eccfg deploy empty --repo default | has 'is empty'
  write site/default/bad.toml 'a = b'
  save Mistake
  fails deploy site | has site/default/bad.toml:1
  git -C project update-index --add --cacheinfo "160000,$(git -C project rev-parse HEAD),site/module"
  git -C project commit --quiet -m Submodule
  fails deploy site | has 'module is a submodule'
  test "$(revision)" = "$newest"
}

shallow_checkout_of_a_child_is_deployed() {
  server
  put default/a one
  project
  check_out_tip() { git clone --quiet --depth 1 "file://$D/project" "$1"; }
  for job in first second third; do
    write default/a $job
    save $job
    check_out_tip $job
    eccfg deploy $job --repo default | has Committed
  done
  eccfg deploy third --repo default | has already
  fails eccfg deploy second --repo default | has 'is an ancestor'
  fails eccfg deploy first --repo default | has 'the checkout is shallow'

  # A line of the message is no parent.
  deployed=$(git -C project rev-parse HEAD)
  save Skipped
  save "parent $deployed"
  check_out_tip later
  fails eccfg deploy later --repo default > said
  for mend in 'fetch-depth: 0' 'GIT_DEPTH: 0' 'git fetch --unshallow'; do has "$mend" < said; done
  git -C later fetch --quiet --unshallow
  eccfg deploy later --repo default
}

follower_forwards_deployments_and_refusals() {
  server
  add_dev
  put default/a one
  project
  follower
  eccfg source set default --account dev
  via_follower as_dev deploy | has already
  write default/a two
  save Two
  via_follower as_dev eccfg deploy project --repo default --dry-run | has 'M  default/a'
  fails via_follower deploy | has 'only dev deploys'
  via_follower as_dev deploy | has 'default runs commit'
  eccfg show "$(revision)" --repo default > shown
  has "Source-Commit: $(git -C project rev-parse HEAD)" < shown
  has +two < shown

  git -C project checkout --quiet HEAD~1
  status=0
  via_follower as_dev deploy 2> said || status=$?
  test $status = 3
  has 'hint: a late job' < said
}

# One request has at most 48 MiB, so these files are uploaded first.
tree_larger_than_a_request_is_deployed() {
  server
  put default/a one
  project
  follower
  eccfg bootstrap --clustername default --wc me
  for address in "$LISTEN" "$FOLLOWER"; do
    for name in 1 2 3; do head -c 17M /dev/urandom > project/default/$name; done
    chmod +x project/default/1
    write default/a "$address"
    save Large
    ECCFG_SERVER=https://$address deploy | has Committed
    eccfg pull --wc me
    diff -r project/default me/default
    test -x me/default/1
    git ls-remote https://admin@n1.example:2027/default.git > references
    fails grep upload references
  done
}

source_has_one_writer() {
  server
  add_dev
  put default/a one
  project
  deploy
  fails as_dev eccfg source set default --account dev | has 'may not set'
  eccfg source set default --account dev
  fails put default/a two > said
  has 'only dev deploys' < said
  has 'hint: make the change there' < said
  fails deploy | has 'only dev deploys'
  git clone --quiet https://admin@n1.example:2027/default.git clone
  echo two > clone/default/a
  git -C clone commit --quiet --all -m Two
  fails git -C clone push | has 'only dev deploys'

  eccfg secret set db --generate --service app --group all --repo default
  write default/a two
  save Two
  as_dev deploy
  eccfg status | has 'nothing differs'

  eccfg bootstrap --clustername default --wc me
  ls me/.secrets | has db
  echo hot > me/default/a
  eccfg commit --wc me -m Hot --emergency 'on fire'
  eccfg audit list --action commit.emergency | has 'on fire'
  eccfg status --wc me | has '(Hot) is a direct commit'
  eventually differs
  write default/b three
  save Three
  fails as_dev deploy | has 'default/a: the source lacks the change of the direct commit'
  eventually "eccfg audit list --denied --action deploy | has 'lacks the change of the direct commit'"
  as_dev deploy --force
  eccfg audit list --action deploy.override | has 'lacks the change of the direct commit'
  eventually '! differs'

  eccfg user set dev --role reader 2>&1 | has 'no account can deploy to default'
  eccfg user set dev --role committer 2>&1 | fails grep 'no account'
  eccfg user remove dev 2>&1 | has 'its only writer dev was removed'
  shows 'no account can deploy'

  eccfg source unset default
  put default/a four
}

deployment_names_a_node_that_differs() {
  web_and_mail
  project
  deploy
  echo hot > a/web/conf
  rm a/mail/conf
  shows "edited by hand on a: $D/a/mail/conf, $D/a/web/conf"
  eccfg source show | fails grep -E 'nothing differs|default runs'
  deploy > said 2>&1
  has "warning: edited by hand on a: $D/a/mail/conf" < said
  fails grep 'default runs' said
  has hot < a/web/conf

  # The source takes one edit over, and the other is undone.
  echo one > a/mail/conf
  write default/web/conf hot
  save Hot
  deploy | has 'default runs'

  # A pin that holds only the other repository does not fail a deployment.
  fails put global/web/more BAD --wait
  deploy | has 'default runs'
}

withdrawn_commit_needs_force_to_return() {
  server
  put default/a one
  project
  deploy
  write default/a two
  save Withdrawn
  deploy
  git clone --quiet project old
  write default/a three
  git -C project commit --quiet --all --amend -m Amended
  deploy
  fails eccfg deploy old --repo default | has '(Amended) has replaced it'
  shows '(Amended) of its source'
  eccfg deploy old --repo default --force | has Committed
}

commit_reverted_by_hand_is_not_promoted() {
  server
  eccfg subcluster create production
  put default/a one
  node a
  project
  deploy
  write default/a harmful
  save Harmful
  deploy
  harmful=$(revision)
  promote() { eccfg deploy project --repo production --after default --force "$@"; }
  eccfg secret set db --generate --service app --group all --repo default
  promote --dry-run
  revert "$harmful"
  fails promote | has "the direct commit $(revision) by admin"
  deploy --force
  promote | has Committed
}

preview_includes_the_change_of_global() {
  server
  set_up_git
  git init --quiet project
  write global/vars.yml 'workers: 3'
  write site/.templates.toml "rules = 'ansible'"
  write site/default/web/conf.j2 'workers {{ workers }}'
  write site/a/services.toml "$(service web a)"
  save First
  eccfg deploy project/global --repo global --force
  eccfg deploy project/site --repo default --force
  node a --managed
  eccfg user add dev --role reader --password-stdin <<< 'a long password'
  preview() { as_dev eccfg deploy "$1/site" --repo default --dry-run --markdown; }
  preview project > said
  fails grep 'also changes global' said

  # The template needs the new variable.
  write global/vars.yml $'workers: 4\nport: 80'
  write site/default/web/conf.j2 'workers {{ workers }} on {{ port }}'
  save Port
  git clone --quiet --depth 1 "file://$D/project" shallow
  for checkout in project shallow; do
    preview $checkout > said
    for line in '-workers 3' '+workers 4 on 80'; do grep -qxFe "$line" said; done
    has 'also changes global' < said
  done

  write global/vars.yml 'workers: ['
  save Mistake
  fails preview project | has global:vars.yml

  # The gate's findings about global may quote any subcluster.
  eccfg subcluster create hidden
  eccfg user set dev --path 'default:**' --path 'global:**'
  fails preview project | has 'may not read'

  git -C project reset --quiet --hard HEAD~1
  eccfg deploy project/global --repo global
  eccfg deploy project/site --repo default
  has 'workers 4 on 80' < a/web/conf
}

pinned_deployment_waits_for_its_correction() {
  web_and_mail
  canary 0s
  project
  deploy
  write default/web/conf BAD
  save Bad
  fails deploy | has 'web stays at'

  # A pin refuses no deployment, but fails it.
  write default/mail/conf two
  save Unrelated
  fails deploy > said
  has Committed < said
  has 'web stays at' < said
  cat b/{web,mail}/conf | xargs | has 'one two'
  : > a/steps
  fails deploy --retry | has 'web stays at'
  reloaded a web web
  git -C project revert --no-edit HEAD~1
  deploy
  cat b/{web,mail}/conf | xargs | has 'one two'
  eventually '! differs'

  # The host's revert counts as one.
  write default/web/conf two
  save Risky
  deploy
  risky=$(revision)
  git -C project revert --no-edit HEAD
  deploy
  fails eccfg wait "$risky" | has "reverts $risky"
}

deployment_that_breaks_health_is_not_promoted() {
  app_with_health
  project
  deploy
  eccfg subcluster create production
  write default/app/conf deadly
  save Deadly
  fails deploy | has 'health of app failed'
  write default/web/conf two
  save Unrelated
  fails deploy
  fails eccfg deploy project --repo production --after default --force | has 'has not been healthy in default'
}

corrected_deployment_is_never_healthy() {
  web_and_mail
  canary 0s
  project
  committed() { sed -n 's/^Committed .* as revision \([0-9]*\) of default$/\1/p'; }
  write default/web/conf two
  save Good
  good=$(deploy | committed)

  # The correction arrives before the canary has tried the mistake.
  stop a
  write default/web/conf BAD
  save Bad
  deploy > said 2>&1 &
  job=$!
  eventually 'has Committed < said'
  bad=$(committed < said)
  eventually "eccfg rollout $bad | has 'is running'"
  # Otherwise the correction would restart that rollout.
  eccfg rollout pause
  write default/web/conf mended
  save Correction
  correction=$(fails eccfg deploy project --repo default --timeout 100ms | committed)
  agent a
  fails wait $job
  verdict="revision $bad of default has failed, and the nodes get revision $correction instead"

  deploy | has 'default runs commit'
  eccfg wait "$good" | has "Revision $good of default is healthy"
  stop n1
  server
  fails eccfg wait "$bad" | has "$verdict"
  eccfg rollout "$bad" | has 'is replaced: ring ring1: a: verify of web failed'
}

deployment_waits_for_its_confirmation() {
  server
  eccfg subcluster create production
  put default/a one
  node a
  project
  result() { deploy --confirm 1h --json | tr -d ' \n'; }
  promote() { eccfg deploy project --repo production --after default --force; }
  result > said
  has '"unchanged":true' < said
  has '"unconfirmed":[]' < said
  write default/a two
  save Two
  deploy --confirm 1h
  first=$(revision | tr -d r)

  # The job runs again, and a commit of a secret has become the head meanwhile.
  eccfg secret set db --generate --service app --group all --repo default
  deploy --confirm 1h 2>&1 | has "eccfg confirm $first --repo default"
  result | has "\"unconfirmed\":[$first]"
  eccfg source show default > said
  has "the deployment r$first awaits its confirmation" < said
  fails grep 'nothing differs' said
  fails promote > said
  has "r$first awaits its confirmation there" < said
  has "eccfg confirm $first --repo default" < said

  # The next job has to confirm both deployments.
  write default/b one
  save 'Two and more'
  result > said
  second=$(revision | tr -d r)
  has "\"unconfirmed\":[$first,$second]" < said
  for kept in "$first" "$second"; do eccfg confirm "$kept" --repo default; done
  shows 'nothing differs'
  promote | has Committed

  write default/a three
  save Three
  deploy --confirm 1h
  risky=$(revision)
  eccfg rollout abort "$risky" --repo default
  fails deploy | has 'aborted by admin'
  fails promote | has 'its rollout has stopped there'
  fails deploy --retry | has "eccfg confirm ${risky#r} --repo default"
}

preview_runs_nothing_and_held_service_fails() {
  web_and_mail
  project
  deploy
  eccfg user add dev --role reader --password-stdin <<< 'a long password'
  before=$(revision)
  write default/web/conf BAD
  save Bad
  as_dev eccfg deploy project --repo default --dry-run --markdown > preview
  for line in '#### On a' '```diff' -one +BAD; do grep -qxFe "$line" preview; done
  write default/web/more.j2 '{% if %}'
  save Template
  fails as_dev eccfg deploy project --repo default --dry-run | has default/web/more.j2:1
  git -C project reset --quiet --hard HEAD~1

  # The gate accepts a service without files, and the node does not. A title does not make a revert.
  git -C project rm --quiet default/mail/conf
  write default/other new
  save 'Revert nothing'
  fails as_dev eccfg deploy project --repo default --dry-run --markdown > preview
  has '#### The deployment would be refused' < preview
  has 'a would refuse it: default/mail/conf: mail would be left without any file' < preview
  fails as_dev deploy | has 'may not commit'
  test "$(revision)" = "$before"
  reloaded a

  # The service is pinned, and each deployment fails until it is corrected.
  git -C project reset --quiet --hard HEAD~1
  fails deploy > said
  has 'verify of web failed' < said
  has 'revert it in the source, or deploy it again with --retry' < said
  write default/mail/conf two
  save Unrelated
  fails deploy | has 'web stays at'
  eventually 'has two < a/mail/conf'
  shows 'it is not healthy on a'
  write default/web/conf two
  save Correction
  deploy | has 'default runs commit'

  # A revert may remove the only file of a service.
  write a/services.toml "$(service web a; service mail a; service new a)"
  save Declared
  deploy
  write default/new/conf one
  save 'First file'
  deploy
  git -C project revert --no-edit HEAD
  as_dev eccfg deploy project --repo default --dry-run | has 'D  default/new/conf'
}

copy_keeps_secrets_and_lists_removals() {
  server
  eccfg subcluster create staging
  for repo in default staging; do eccfg secret set db --generate --service app --group all --repo $repo; done
  put default/only here
  put n1/facts.toml 'processor_vcpus = 2'
  eccfg bootstrap --clustername default --wc before
  eccfg subcluster copy staging default | grep ^Removed > removed
  test "$(cat removed)" = 'Removed default/only'
  eccfg bootstrap --clustername default --wc after
  diff -r {before,after}/.secrets
  diff -r {before,after}/n1
  test ! -e after/default/only
}

auditor_reads_the_ids_of_deployments() {
  server
  add_dev
  project
  write default/a one
  save One
  deploy --json > result
  fails as_dev eccfg audit list | has 'may not'
  eccfg user set dev --audit
  commit=$(sed -n 's/^  "commit": "\(.*\)",$/\1/p' result)
  as_dev eccfg audit list --action commit | has "commit $commit, source $(git -C project rev-parse HEAD)"
  as_dev eccfg audit verify
  as_dev eccfg user list | has admin
  fails as_dev eccfg user set dev --role admin | has 'may not'

  eccfg user set dev --role reader --path default:default/a 2>&1 | has 'only if it may read all files'
  fails as_dev eccfg audit list | has 'may not'
  eccfg user set dev --path '*:**' --audit=false
  fails as_dev eccfg audit list | has 'may not'
}

# The first releases recorded any name of a failed login. An account that is removed afterwards leaves the same entry.
auditor_sees_no_old_login_names() {
  use_previous_release 2
  server
  eccfg user add hunter2 --role reader --password-stdin <<< 'a long password'
  fails eccfg --username hunter2 --password wrong user list
  eventually 'eccfg audit list --action login | has hunter2'
  eccfg user remove hunter2
  upgrade_server
  eccfg user add dev --role reader --audit --password-stdin <<< 'a long password'
  eccfg audit list --action login | has hunter2
  as_dev eccfg audit list --action login --json > entries
  has '(no account)' < entries
  fails grep hunter2 entries
  fails as_dev eccfg audit export | has 'only administrators may read'
}
