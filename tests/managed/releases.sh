# The tests of mod.rs about downloads and their migrations. site.sh, alone.sh and setup.sh have the commands.

# serve_releases: a web server at $WWW for the directory www. While the file `stall` exists, it sends no content.
serve_releases() {
  mkdir -p www; rm -f www/port
  perl -MIO::Socket::INET -e '
    my $server = IO::Socket::INET->new(LocalAddr => $ARGV[0], Listen => 9, ReuseAddr => 1) or die $!;
    open my $port, ">", "www/port"; print $port $server->sockport; close $port;
    $SIG{PIPE} = "IGNORE"; local $/ = "\r\n\r\n";
    while (my $client = $server->accept) {
      my ($name) = <$client> =~ m{^GET /(\S+)};
      open my $log, ">>", "www/requests"; print $log "$name\n"; close $log;
      open my $file, "<", "www/$name" or next;
      print $client "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: ", -s $file, "\r\n\r\n";
      select undef, undef, undef, 0.05 while -e "stall";
      print {$client} readline $file;
    }' "${WWW:-127.0.0.1:0}" &
  echo $! > www/pid
  eventually 'test -s www/port'
  WWW=127.0.0.1:$(cat www/port)
}

pack() { echo "$1" > program; tar czf "www/$1.tgz" program; }
checksum() { sha256sum < "www/$1.tgz" | cut -c-64; }

# application RELEASE [CHECKSUM]: the service app. It logs its migrations and reloads with the release that they see.
# The release BAD fails its verify.
application() {
  echo "[service.app]"
  echo "install = [{ from = 'app', to = '$D/a/app' }]"
  echo "fetch = [{ url = 'http://$WWW/$1.tgz', sha256 = '${2:-$(checksum "$1")}', to = '$D/opt/app', unpack = true }]"
  echo "setup = [{ run = ['sh', '-c', 'echo migrate-\$(cat program) >> $D/a/steps'], directory = '$D/opt/app', on_change = true }]"
  echo "reload = ['sh', '-c', 'echo run-\$(cat $D/opt/app/program) >> $D/a/steps']"
  echo "verify = ['sh', '-c', '! grep BAD $D/opt/app/program']"
  echo "settle = '0s'"
}

declare_application() { put a/services.toml "$(service web a)\n$(service mail a)\n$1" "${@:2}"; }

# deploy RELEASE [OPTION…]
deploy() { pack "$1"; declare_application "$(application "$1")" "${@:2}"; }

first_release() {
  web_and_mail
  serve_releases
  deploy 1 --wait
  reloaded a migrate-1 run-1
}

release_is_migrated_reverted_and_redone() {
  first_release
  deploy 2 --wait
  upgrade=$(revision)
  put default/app/conf two --wait
  reloaded a migrate-2 run-2 run-2

  stop www
  revert "$upgrade" 2>&1 | has 'of app has run, and its effects stay'
  undo=$(revision)
  put default/app/conf three --wait
  reloaded a run-1 run-1
  revert "$undo"
  reloaded a migrate-2 run-2
}

new_url_is_verified_and_restarts_nothing() {
  first_release
  pack 2
  fails declare_application "$(application 2 "$(checksum 1)")" --wait > said
  has "$(checksum 2), but $(checksum 1) is declared, which is the checksum of an earlier url" < said

  cp www/1.tgz www/mirror.tgz
  declare_application "$(application mirror)" --wait
  has mirror.tgz < www/requests
  reloaded a

  # A known URL needs no network.
  stop www
  declare_application "$(application 1)" --wait
  reloaded a
}

download_gets_its_token_only_with_a_grant() {
  first_release
  pack 2
  private=$(application 2 | sed "s/http:/https:/; s/unpack = true/&, secret = 'token'/")
  echo hush-hush > value
  eccfg secret set token=value --service web --node a
  fails declare_application "$private" | has token
  eccfg secret set other=value --service app --node a
  # The agent connects only after it has got the token.
  stop www
  fails declare_application "${private/token/other}" --wait | has "https://$WWW/2.tgz"
  fails grep -r hush-hush a/log a/data
}

broken_release_is_rolled_back_without_migration() {
  first_release
  fails deploy BAD --wait | has 'of app has run, and its effects stay'
  reloaded a migrate-BAD run-BAD run-1
  revert "$(revision)"
  reloaded a
}

wrong_checksum_changes_nothing() {
  first_release
  pack 2
  eccfg bootstrap --clustername default --wc me
  printf '%s\n' "$(service web a)" "$(service mail a)" "$(application 2)" > me/a/services.toml
  (cd me; eccfg diff --rendered; eccfg try)
  fails grep 2.tgz www/requests

  wrong=$(echo other | sha256sum | cut -c-64)
  fails declare_application "$(application 2 "$wrong")" --wait > said
  has "$wrong" < said
  has "$(checksum 2)" < said
  has 1 < opt/app/program
  reloaded a
}

absent_host_is_tried_again() {
  first_release
  stop www
  fails deploy 2 --wait > said
  has 'the agent tries again' < said
  has 'app stays at' < said
  reloaded a
  serve_releases
  eccfg rollout retry --wait
  reloaded a migrate-2 run-2
}

stalled_download_lets_reverts_pass() {
  first_release
  put default/web/conf two --wait
  of_web=$(revision)
  touch stall
  fails deploy 2 --wait --timeout 8s | has "waiting for a: app downloads $D/opt/app: 0"
  upgrade=$(revision)
  revert "$of_web"
  has one < a/web/conf
  revert "$upgrade"
  is a healthy
  reloaded a web web
  grep -c 2.tgz www/requests | has 1
  eventually 'test ! -e opt/.app.releases/partial'
  test ! -e "opt/.app.releases/$(checksum 2)"
}

node_keeps_three_releases() {
  first_release
  for release in 2 3 4; do deploy $release --wait; done
  cat opt/.app.releases/*/program | sort | xargs printf '<%s>' | grep -x '<2><3><4>'
}

damaged_release_is_found_and_repaired() {
  first_release
  echo changed > opt/app/program
  eventually "doctor | has '$D/opt/app/program is changed'"
  eccfg node retry a
  eventually '! doctor | has release-differs'
  is a healthy
  reloaded a run-1
  touch opt/app/upload
  eventually "doctor | has $D/opt/app/upload"

  # A repair that fails is not repeated for later commits.
  deploy 2 --wait
  upgrade=$(revision)
  stop www
  echo changed | tee opt/app/program > "opt/.app.releases/$(checksum 1)/program"
  eccfg node retry a || :
  eventually "grep -q 'cannot download' a/log"
  put default/app/conf two --wait
  revert "$upgrade" 2>&1 | has 'has missing or changed files'
}
