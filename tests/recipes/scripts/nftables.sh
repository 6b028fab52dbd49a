. ~/helpers.sh

prove() { eccfg recipe-step nftables prove; }
is_in_force() { prove > ~/printed; grep -qx '\[]' ~/printed; }

echo 'table inet more {}' > nftables/more.nft
warns 'more.nft is not loaded, because no file includes it'
echo 'include "more*.nft"' >> nftables/nftables.conf; accept
not grep warning ~/printed
nft delete table inet more
prints 'table inet more is not loaded' health

# Only the loss of a rule or a chain counts, however the rules are written.
# nft 1.1 reads the files of a relative pattern twice, which a `define` does not survive.
sed -i 's|"more|"/etc/more|' nftables/nftables.conf
echo 'udp dport 9 accept' > nftables/part.nft
cat > nftables/more.nft <<'END'
define ports = { 1,
  2 }
table inet more {
  set banned { type ipv4_addr; elements = { 192.0.2.1,
    192.0.2.2 } }
  counter seen { }
  chain input {
    type filter hook input priority 0
    policy accept
    iif lo accept comment "a; chain b # {"
    tcp dport $ports \
      accept
    ct state vmap {
      established : accept, # Replies.
      related : accept
    }
    include "part.nft"
  }
  chain spare { }
}
add rule inet more input ip saddr @banned drop
END
accept
not grep warning ~/printed
nft 'add chain inet more theirs; add rule inet more spare drop; insert rule inet more input jump theirs'
is_in_force
nft 'flush chain inet more input; delete chain inet more spare'
prints 'the files declare 5, and the kernel has 0' prove
prints 'chain inet more spare is not loaded' prove
systemctl reload nftables
is_in_force

ip link add docker0 type bridge
echo 'iif docker0 accept' > nftables/part.nft
warns 'no rule will load at boot, .* docker0'
echo 'iifname docker0 accept' > nftables/part.nft; accept
is_in_force

# A file that does not empty its chain.
rm nftables/*.nft
echo 'table inet grows { chain input { tcp dport 1 accept; }; }' > nftables/nftables.conf; accept
nft add rule inet grows input tcp dport 3 accept
is_in_force
sed -i 's/dport 1/dport 2/' nftables/nftables.conf; accept
prints 'still has the rules of earlier revisions' prove
sed -i '1i add table inet grows; add chain inet grows input; flush chain inet grows input' nftables/nftables.conf; accept
is_in_force
