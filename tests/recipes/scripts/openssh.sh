. ~/helpers.sh

is_quiet journalctl -u ssh
adopt_skips ssh_host_ed25519_key.pub moduli
banner() { head -n 1 < /dev/tcp/10.78.0.1/22; }

systemctl disable --now ssh; systemctl enable --now ssh.socket
prints page4 banner
echo 'VersionAddendum page5' > ssh/sshd_config.d/page.conf; accept
prints page5 banner
# The socket decides the port now.
echo 'Port 2222' >> ssh/sshd_config.d/page.conf; refuse 'does not listen on port 2222'
echo 'ListenAddress 127.0.0.1' >> ssh/sshd_config.d/page.conf; refuse 'against its files, because ssh.socket'
