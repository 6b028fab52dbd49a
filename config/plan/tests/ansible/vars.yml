domain: example.com
host: "mail.{{ domain }}"
port: 25
alias: "{{ port }}"
next_port: "{{ port + 1 }}"
empty:
scalars: [yes, off, "no", 0644, 0x1f, 1_000, 1:30, 1.50, 1e3, 1.0e+3, ~, 08, -7, .5, y]
day: 2024-02-29
words: [b, A, c, a]
base: &base {z: 1, a: [1, 2], m: {k: v}}
merged: {<<: *base, z: 2}
users:
  - {name: bob, uid: 2, team: ops, keys: [k1, k2]}
  - {name: Al, uid: 10, team: dev, keys: [], admin: true}
  - {name: cy, uid: 3, team: ops, keys: [k3]}
names: "{{ users | map(attribute='name') | list }}"
as_json: "{{ words | to_json }}"
is_mail: "{{ port == 25 }}"
swapped: '{{ domain | regex_replace("(\w+)\.(\w+)", "\2.\1") }}'
block: |
  one {{ port }}

  two
raw: !unsafe "{{ port }}"
quoting: "{{ raw }}"
dangling: "{{ nowhere }}"
ping: "{{ pong }}"
pong: "{{ ping }}"
long: The well-known quick brown fox jumps over the lazy dog, and then it runs a very long way home again.
