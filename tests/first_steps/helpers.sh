# What the pages leave to their reader, and what situations need. A failed command ends a session.
set -o pipefail

# The script comes from standard input, which apt would pass on.
apt() { apt-get --yes "$@" < /dev/null; }

# sample PAGE BEGINNING: the paragraph of the installed manual's code that begins so.
sample() {
  BEGINNING="    $2" awk '
    index($0, ENVIRON["BEGINNING"]) == 1 { inside = found = 1 }
    !/^    / { inside = 0 }
    inside { print substr($0, 5) }
    END { exit !found }' /usr/share/doc/eccluster/docs/*/"$1"
}

# same PAGE BEGINNING: standard input has each line of this sample, where … stands for anything.
same() {
  SAMPLE=$(sample "$@") perl -0777 -ne '
    for my $line (split /\n/, $ENV{SAMPLE}) {
      my $pattern = join ".*", map quotemeta, split /…/, $line;
      /$pattern/ or die "not printed: $line\n$_";
    }'
}

# on_terminal SCRIPT: runs it with a terminal as its output.
on_terminal() { script --quiet --return --command "$1" /dev/null < /dev/null | tr -d '\r'; }

# fails COMMAND…: it must fail, and says why on standard output.
fails() {
  if "$@" 2>&1; then echo "should have failed: $*"; return 1; fi
}

# eventually SCRIPT: waits until it succeeds.
eventually() {
  local said tries=0 end=$((SECONDS + 180))
  until said=$(eval "$1" 2>&1); do
    if [ $SECONDS -gt $end ]; then echo "not in time: $1: $said" >&2; return 1; fi
    if ((++tries < 10)); then sleep 0.05; else sleep 0.3; fi
  done
}

# The newest revision of the repository `default`.
revision() { eccfg log --repo default --limit 1 | sed -n 's/^\(r[0-9]*\) .*/\1/p'; }

# has_lines SHOWN: standard input has each of these lines. Their order does not count, because nodes answer
# concurrently. Neither do times, durations, sizes, revisions, ids, the width of columns, and which server leads.
# … stands for anything.
has_lines() {
  SHOWN=$1 perl -e '
    sub plain {
      local $_ = shift;
      s/\d{4}-\d\d-\d\d[T ][\d:.]+(Z| UTC| ?[+-][\d:]+)?/TIME/g;
      s/\b[0-9a-f]{7,}\b/ID/g;
      s/(\br|\b(?:[Rr]evision|default|global)"?:? ?)\d+( to \d+)?\b/$1N/g;
      s/ (leads|follows)$/ serves/;
      s/\b(\d[\d.]* ?(ms|s|min|m|h|d|days?|bytes|[KMG]?i?B)(?![a-z]) ?)+/AMOUNT /g;
      join " ", split;
    }
    my @printed = map plain($_), <STDIN>;
    for my $line (grep /\S/, split /\n/, $ENV{SHOWN}) {
      my $pattern = join ".*", map quotemeta, split / ?… ?/, plain($line), -1;
      grep /^$pattern$/, @printed, "" or die "not printed: $line\n";
    }'
}

# Whether a command only looks at the cluster, so that it can be repeated until the cluster has caught up.
only_reads() {
  local readers='eccfg (node list|service list|source show|status|log|doctor|unicast|broadcast)|eccfg (rollout|cluster version)$'
  readers+='|logd (logs|cat|grep|count|trace)|cidr (count|query|lookup|blocks|status|test)|duravip (show|members|explain)'
  readers+='|eccfg run [a-z]+ (list|status|journal) |systemctl is-active|nft list|curl|ls |cat /'
  [[ $1 =~ ^($readers) ]]
}

# Runs the command on descriptor 3 in this shell, and compares what it prints with the lines on descriptor 4.
# The command has to succeed, or to fail if it ends with the comment "# fails".
shown() {
  # Commands wait for their commits, as they do for the reader.
  local -x ECCFG_WAIT=
  local command output files failed must_fail=no end=$((SECONDS + 180))
  command=$(cat <&3)
  output=$(cut -c 4- <&4)
  files=$(mktemp --directory)
  if [[ $command = *'# fails' ]]; then must_fail=yes; fi
  # These commands explain their result only on a terminal.
  if [[ $command =~ ^eccfg\ (node|user) && $output =~ eccluster\ join|eccfg\ connect ]]; then command="on_terminal ${command@Q}"; fi
  # The reader types the revision that the commit before has printed.
  if [[ $command =~ ^(eccfg revert --commit )r[0-9]+(.*) ]]; then command=${BASH_REMATCH[1]}$(revision)${BASH_REMATCH[2]}; fi
  while true; do
    failed=no
    eval "$command" < /dev/null > "$files/out" 2> "$files/err" || failed=yes
    if awk 1 "$files"/{out,err} | has_lines "$output" 2> "$files/lacks" && [ $failed = $must_fail ]; then break; fi
    if ! only_reads "$command" || [ $SECONDS -gt $end ]; then
      echo "\$ $command (failed: $failed)" | cat - "$files"/{out,err,lacks} >&2
      rm -r "$files"
      return 1
    fi
    sleep 0.2
  done
  cat "$files/err" >&2
  cat "$files/out"
  rm -r "$files"
}
