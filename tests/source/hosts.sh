# Two git hosts for guide.sh. Each has the empty project $PROJECT after `start`, and these functions:
#   protect                        only `squash` changes main
#   url USER                       the project's URL for Bob, who may push branches, or for deployer, who may read
#   open NUMBER BRANCH TITLE       opens a pull request
#   comment NUMBER FILE
#   squash NUMBER BRANCH TITLE     merges it as one commit

bare_start() {
  git init --quiet --bare --initial-branch main host.git
  git config --global "url.$D/host.git.insteadOf" "$PROJECT"
}

bare_protect() {
  mkdir -p host.git/hooks
  cat > host.git/hooks/update <<'END'
#!/bin/sh
[ "$1" != refs/heads/main ] || { echo 'main is a protected branch'; exit 1; }
END
  chmod +x host.git/hooks/update
}

bare_url() { echo "$D/host.git"; }
bare_open() { git -C host.git update-ref "refs/pull/$1/head" "$2"; }
bare_comment() { :; }
bare_squash() { git -C host.git update-ref refs/heads/main "$(git -C host.git commit-tree -p main -m "$3" "$2^{tree}")"; }

# Gitea does not run as root. The user nobody may be unable to read the checkout, so it gets a copy of the program.
gitea_start() {
  chmod o+x "$D"
  mkdir gitea
  cp "$(command -v gitea)" gitea/
  cat > gitea/app.ini <<END
RUN_USER = nobody
[server]
HTTP_ADDR = 127.0.0.1
HTTP_PORT = $HOST_PORT
ROOT_URL = http://127.0.0.1:$HOST_PORT/
DISABLE_SSH = true
OFFLINE_MODE = true
[database]
DB_TYPE = sqlite3
[security]
INSTALL_LOCK = true
[cron.update_checker]
ENABLED = false
END
  chown -R nobody gitea
  local gitea=(setpriv --reuid nobody --regid "$(id -g nobody)" --clear-groups env -i "HOME=$D/gitea" USER=nobody
    PATH=/usr/bin:/bin "$D/gitea/gitea" --work-path "$D/gitea" --config "$D/gitea/app.ini")
  "${gitea[@]}" migrate > gitea/log
  local name
  for name in Alice Bob deployer; do
    "${gitea[@]}" admin user create --username $name --email "${name,}@example.com" --password a-long-password \
      --must-change-password=false >> gitea/log
  done
  "${gitea[@]}" web >> gitea/log 2>&1 &
  eventually 'gitea_api GET user'
  gitea_api POST orgs '{"username": "ops"}'
  gitea_api POST orgs/ops/repos '{"name": "config", "default_branch": "main", "private": true}'
  gitea_api PUT repos/ops/config/collaborators/Bob '{"permission": "write"}'
  gitea_api PUT repos/ops/config/collaborators/deployer '{"permission": "read"}'
  git config --global "url.http://Alice:a-long-password@127.0.0.1:$HOST_PORT/.insteadOf" https://git.example.com/
}

gitea_url() { echo "http://$1:a-long-password@127.0.0.1:$HOST_PORT/ops/config.git"; }

# gitea_api METHOD PATH [JSON]: as the user $AS, or else as Alice, who owns the project.
gitea_api() {
  curl --silent --show-error --fail-with-body --user "${AS:-Alice}:a-long-password" --request "$1" \
    --header 'content-type: application/json' ${3:+--data "$3"} "http://127.0.0.1:$HOST_PORT/api/v1/$2"
}

gitea_protect() {
  gitea_api POST repos/ops/config/branch_protections '{"rule_name": "main", "block_on_outdated_branch": true,
    "enable_push": false, "enable_merge_whitelist": true, "merge_whitelist_usernames": ["Alice"]}'
}

# gitea_refuses_merge NUMBER BRANCH: Bob opens this pull request, and may not merge it.
gitea_refuses_merge() {
  AS=Bob gitea_open "$1" "$2" Unreviewed
  eventually "AS=Bob fails gitea_api POST repos/ops/config/pulls/$1/merge '{\"Do\": \"squash\"}' | has 'not allowed to merge'"
}

# Gitea handles pushes and new pull requests in the background, and refuses what follows until then.
gitea_open() {
  local pull="{\"base\": \"main\", \"head\": \"$2\", \"title\": \"$3\"}"
  eventually 'gitea_api POST repos/ops/config/pulls "$pull"'
}

gitea_comment() {
  local comment
  comment=$(perl -MJSON::PP -0777 -ne 'print encode_json({body => $_})' "$2")
  gitea_api POST "repos/ops/config/issues/$1/comments" "$comment" | has '+workers 8'
}

gitea_squash() {
  local merge="{\"Do\": \"squash\", \"MergeTitleField\": \"$3\"}"
  eventually "gitea_api POST repos/ops/config/pulls/$1/merge \"\$merge\""
}
