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

# fails COMMAND…: it must fail, and says why on standard output.
fails() {
  if "$@" 2>&1; then echo "should have failed: $*"; return 1; fi
}

# eventually SCRIPT: waits until it succeeds.
eventually() {
  local said end=$((SECONDS + 180))
  until said=$(eval "$1" 2>&1); do
    if [ $SECONDS -gt $end ]; then echo "not in time: $1: $said" >&2; return 1; fi
    sleep 0.05
  done
}

# The newest revision of the repository `default`.
revision() { eccfg log --repo default --limit 1 | sed -n 's/^\(r[0-9]*\) .*/\1/p'; }
