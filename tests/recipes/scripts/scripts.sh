. ~/helpers.sh

test "$(stat -c %U:%a /usr/local/bin/page)" = root:755
printf '\xef\xbb\xbf#!/bin/sh\n' > bin/marked; refuse 'bin/marked: .*byte order mark'

# eccluster's own programs lie in the same directory.
adopt_skips bin/eccluster bin/eccfg
