. ~/helpers.sh

echo 'include "more*.nft"' >> nftables/nftables.conf; echo 'table inet more {}' > nftables/more.nft; accept
nft delete table inet more
prints 'table inet more is not loaded' health
