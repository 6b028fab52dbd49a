# Of files that packaging/build has collected: see there.
Name: eccluster
Version: %{version}
Release: 1
Summary: A git-backed configuration cluster and the daemons that follow it
License: MIT OR Apache-2.0
Requires: systemd, ca-certificates, /usr/bin/kill
# The files are those of the build, as they are.
%global debug_package %{nil}
%global __os_install_post %{nil}
%global _build_id_links none

%description
Servers that replicate git repositories, an agent that keeps each node at its revision, virtual addresses, logs and
counts per address, in one program.

%install
cp -a %{root}/. %{buildroot}

# Nothing below /var/lib/eccluster belongs to the package, because a removal has to keep the saved originals.
%files
/usr/bin/*
/usr/lib/firewalld/services/*
/usr/lib/systemd/system/*
/usr/lib/sysusers.d/eccluster.conf
/usr/lib/tmpfiles.d/eccluster.conf
/usr/share/bash-completion/completions/*
/usr/share/eccluster
/usr/share/fish/vendor_completions.d/*
/usr/share/zsh/site-functions/*
/usr/share/man/man1/*
%doc /usr/share/doc/eccluster
%config(noreplace) /etc/ufw/applications.d/eccluster

# The order is that of packaging/debian/postinst.
%post
systemd-sysusers eccluster.conf
systemd-tmpfiles --create eccluster.conf || :
[ -d /run/systemd/system ] || exit 0
systemctl daemon-reload
for unit in ecconfigd eccfg-agent logd cidr duravip; do
  systemctl try-restart $unit.service || :
done

%preun
[ $1 = 0 ] && [ -d /run/systemd/system ] || exit 0
systemctl stop duravip.service eccfg-agent.service cidr.service logd.service ecconfigd.service || :

%postun
[ ! -d /run/systemd/system ] || systemctl daemon-reload
