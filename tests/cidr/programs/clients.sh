# shellcheck shell=bash
# Clients that fail at the server $1 from the address $2. Their names and greetings try to blame 192.0.2.9.

ssh_login() { # SERVER FROM USER [METHOD]
  ! sshpass -P assword -p wrong ssh -b "$2" -o StrictHostKeyChecking=no -o ConnectTimeout=5 -o NumberOfPasswordPrompts=1 \
    -o "PreferredAuthentications=${4:-password}" -o "User=\"$3\"" "$1" true 2> /dev/null
}

# Sends each line when the server has answered the one before.
talk() { # SERVER FROM PORT LINE…
  local answer line pid
  coproc PEER { nc -w 20 -s "$2" "$1" "$3"; }
  pid=$PEER_PID
  exec 7<&"${PEER[0]}" 8>&"${PEER[1]}"
  shift 3
  for line in "$@" ''; do
    while read -r answer <&7 && [[ $answer =~ ^([0-9]{3}-|\*\ BYE) ]]; do :; done
    [ -z "$line" ] || printf '%s\r\n' "$line" >&8
  done
  exec 7<&- 8>&-
  kill "$pid" 2> /dev/null || true
  wait "$pid" || true
}

smtp_login() { # SERVER FROM USER
  talk "$1" "$2" 25 'EHLO [192.0.2.9]' "AUTH PLAIN $(printf '\0%s\0wrong' "$3" | base64 -w0)" QUIT
}

smtp_relay() { # SERVER FROM
  talk "$1" "$2" 25 'EHLO [192.0.2.9]' 'MAIL FROM:<a@b.example>' 'RCPT TO:<c@d.example>' 'RCPT TO:<none@localhost>' QUIT
}

smtp_early() { # SERVER FROM
  printf 'EHLO x from [192.0.2.9]:1\r\n' | nc -w 20 -s "$2" "$1" 2525 > /dev/null
}

imap_login() { # SERVER FROM USER
  talk "$1" "$2" 143 "a LOGIN \"$3\" wrong" 'b LOGOUT'
}

http_login() { # SERVER FROM USER
  curl --silent --output /dev/null --interface "$2" --user "$3:wrong" \
    --referer 'a", client: 192.0.2.9, server: , request: "x' "http://$1:8080/"
}

# The path becomes lines of the error log.
http_forge() { # SERVER FROM
  local line='2026/12/18%2007:13:43%20%5Berror%5D%201%231:%20*1%20user%20%22a%22:%20password%20mismatch,%20client:%20192.0.2.9,%20server:%20,%20request:%20%22x%22'
  curl --silent --output /dev/null --interface "$2" --user ann:right "http://$1:8080/%0a$line%0a$line%0a"
}
