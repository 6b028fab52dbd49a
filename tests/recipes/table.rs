//! The services, by recipe: how a configuration with a number is written, and how a client reads the number.

pub struct Case {
    pub recipe: &'static str,
    /// Debian's packages; none: those that all machines have.
    pub packages: &'static [&'static str],
    /// Run before the agent starts.
    pub prepare: &'static str,
    /// Further keys of the service in `agent.toml`.
    pub keys: &'static str,
    /// The systemd unit; empty where nothing runs.
    pub unit: &'static str,
    /// An installed file that `change` changes.
    pub file: &'static str,
    /// Writes the configuration number `$N` below `default/`.
    pub change: &'static str,
    /// Prints the number on a client.
    pub probe: &'static str,
    /// A change that the service's own check refuses.
    pub broken: &'static str,
    /// A change that passes the check, and that the service cannot use: often the port of another program,
    /// 8099.
    pub unusable: &'static str,
}

const NONE: Case = Case {
    recipe: "",
    packages: &[],
    prepare: "",
    keys: "",
    unit: "",
    file: "",
    change: "",
    probe: "",
    broken: "",
    unusable: "",
};

/// A probe for services whose number is the last digit of their port.
const OPEN_PORT: &str = "for n in 1 2 3 4; do (: < /dev/tcp/10.78.0.1/700$n) 2> /dev/null && echo $n; done";

pub const CASES: &[Case] = &[
    Case {
        recipe: "apache",
        packages: &["apache2", "curl"],
        unit: "apache2",
        file: "/etc/apache2/conf-enabled/page.conf",
        change: "mkdir -p default/apache/conf-enabled\n\
                 echo \"Redirect /page http://elsewhere/$N\" > default/apache/conf-enabled/page.conf",
        probe: "curl --silent --output /dev/null --write-out '%{redirect_url}' http://n1/page | sed 's,.*/,,'",
        broken: "echo 'Redirekt /page' > default/apache/conf-enabled/page.conf",
        unusable: "echo 'Listen 8099' > default/apache/conf-enabled/page.conf",
        ..NONE
    },
    Case {
        recipe: "application",
        keys: "timeout = \"15s\"",
        unit: "application",
        file: "/etc/systemd/system/application.service",
        change: "mkdir -p default/application/systemd\n\
                 printf '[Service]\\nExecStart=systemd-socket-activate --accept --inetd --listen 7000 echo %s\\n' $N \
                 > default/application/systemd/application.service",
        probe: "cat < /dev/tcp/10.78.0.1/7000",
        broken: "sed -i s/ExecStart/ExecStrt/ default/application/systemd/application.service",
        unusable: "sed -i 's/ExecStart=.*/ExecStart=false/' default/application/systemd/application.service",
        ..NONE
    },
    Case {
        recipe: "bind",
        packages: &["bind9", "bind9-dnsutils"],
        unit: "named",
        file: "/etc/bind/db.page",
        change: "mkdir -p default/bind\n\
                 echo 'zone \"page\" { type primary; file \"/etc/bind/db.page\"; };' > default/bind/named.conf.local\n\
                 printf '$TTL 60\\n@ SOA ns root %s 60 60 60 60\\n@ NS ns\\nns A 10.78.0.1\\nn TXT %s\\n' $N $N \
                 > default/bind/db.page",
        probe: "dig +short @n1 n.page TXT | tr -d '\"'",
        broken: "echo 'zone \"page\" { type primary; file \"/etc/bind/db.none\"; };' > default/bind/named.conf.local",
        unusable: "echo 'options { directory \"/var/cache/bind\"; listen-on { 10.99.0.1; }; listen-on-v6 { none; }; };' \
                   > default/bind/named.conf.options",
        ..NONE
    },
    Case {
        recipe: "chrony",
        packages: &["chrony"],
        // Containers cannot set the clock.
        prepare: "mkdir /etc/systemd/system/chrony.service.d\n\
                  printf '[Unit]\\nConditionCapability=\\n' > /etc/systemd/system/chrony.service.d/container.conf\n\
                  echo 'DAEMON_OPTS=\"-F 1 -x\"' > /etc/default/chrony; systemctl daemon-reload; systemctl restart chrony",
        unit: "chrony",
        file: "/etc/chrony/conf.d/page.conf",
        change: "mkdir -p default/chrony/conf.d\n\
                 printf 'local stratum 1%s\\nbindcmdaddress 0.0.0.0\\ncmdallow all\\n' $N > default/chrony/conf.d/page.conf",
        probe: "chronyc -h 10.78.0.1 tracking | sed -n 's/^Stratum.*: 1//p'",
        broken: "echo 'nonsense 1' > default/chrony/conf.d/page.conf",
        unusable: "echo 'user nosuch' >> default/chrony/conf.d/page.conf",
        ..NONE
    },
    Case {
        recipe: "dovecot",
        packages: &["dovecot-imapd"],
        unit: "dovecot",
        file: "/etc/dovecot/conf.d/99-page.conf",
        change: "mkdir -p default/dovecot/conf.d; echo \"login_greeting = page $N\" > default/dovecot/conf.d/99-page.conf",
        probe: "head --lines 1 < /dev/tcp/10.78.0.1/143 | tr -d '\\r' | sed 's/.*page //'",
        broken: "echo 'nonsense = 1' > default/dovecot/conf.d/99-page.conf",
        // Dovecot 2.4 has renamed the setting.
        unusable: "case $(dovecot --version) in 2.3*) key='ssl_cert = <' ;; *) key='ssl_server_cert_file = ' ;; esac\n\
                   printf 'ssl = required\\n%s/nonexistent\\n' \"$key\" > default/dovecot/conf.d/99-page.conf",
        ..NONE
    },
    Case {
        recipe: "exim",
        packages: &["exim4-daemon-light", "openssl"],
        unit: "exim4",
        file: "/etc/exim4/exim4.conf.localmacros",
        change: "mkdir -p default/exim\n\
                 sed \"s/^dc_local_interfaces=.*/dc_local_interfaces=''/\" /etc/exim4/update-exim4.conf.conf \
                 > default/exim/update-exim4.conf.conf\n\
                 echo \"MAIN_HARDCODE_PRIMARY_HOSTNAME = page$N\" > default/exim/exim4.conf.localmacros",
        probe: "head --lines 1 < /dev/tcp/10.78.0.1/25 | sed 's/220 page//; s/ .*//'",
        broken: "echo 'nonsense = 1' > default/exim/exim4.conf.localmacros",
        unusable: "sed -i \"s/^dc_local_interfaces=.*/dc_local_interfaces='0.0.0.0.8099'/\" \
                   default/exim/update-exim4.conf.conf",
        ..NONE
    },
    Case {
        recipe: "files",
        // No service is reloaded: the next one that reads the file has the new text.
        prepare: "systemd-run --quiet systemd-socket-activate --accept --inetd --listen 7000 cat /etc/page",
        file: "/etc/page",
        change: "mkdir -p default/etc; echo $N > default/etc/page",
        probe: "head --lines 1 < /dev/tcp/10.78.0.1/7000",
        ..NONE
    },
    Case {
        recipe: "haproxy",
        packages: &["haproxy", "curl"],
        unit: "haproxy",
        file: "/etc/haproxy/haproxy.cfg",
        change: "mkdir -p default/haproxy\n\
                 printf 'defaults\\n mode http\\n timeout client 5s\\n timeout connect 5s\\n timeout server 5s\\nfrontend page\\n \
                 bind *:80\\n http-request return status 200 content-type text/plain string %s\\n' $N \
                 > default/haproxy/haproxy.cfg",
        probe: "curl --silent http://n1/",
        broken: "echo ' nonsense' >> default/haproxy/haproxy.cfg",
        unusable: "echo ' bind *:8099' >> default/haproxy/haproxy.cfg",
        ..NONE
    },
    Case {
        recipe: "logins",
        packages: &["openssh-server", "sudo"],
        prepare: "ssh-keygen -q -t ed25519 -N '' -C '' -f ~/key\n\
                  systemd-run --quiet systemd-socket-activate --accept --inetd --listen 7000 \
                  cat /home/alice/.ssh/authorized_keys",
        file: "/etc/logins/people.toml",
        // The number is the comment of the key.
        change: "mkdir -p default/logins\n\
                 printf '[alice]\\nkeys = [\"%s page%s\"]\\nsudo = true\\n' \"$(cat ~/key.pub)\" $N > default/logins/people.toml",
        probe: "sed 's/.*page//' < /dev/tcp/10.78.0.1/7000",
        broken: "sed -i s/AAAA/x/ default/logins/people.toml",
        ..NONE
    },
    Case {
        recipe: "nftables",
        prepare: "systemctl enable --now nftables",
        unit: "nftables",
        file: "/etc/nftables.conf",
        // Only the port with the number leads to the server.
        change: "mkdir -p default/nftables\n\
                 printf 'flush ruleset\\ntable ip nat {\\n chain in {\\n  type nat hook prerouting priority -100;\\n  \
                 tcp dport 700%s redirect to :2027\\n }\\n}\\n' $N > default/nftables/nftables.conf",
        probe: OPEN_PORT,
        broken: "echo nonsense >> default/nftables/nftables.conf",
        unusable: "printf 'table ip filter {\\n chain in {\\n  type filter hook input priority 0;\\n  tcp dport 2027 drop\\n \
                   }\\n}\\n' >> default/nftables/nftables.conf",
        ..NONE
    },
    Case {
        recipe: "nginx",
        // The service keeps its old files for so long when it cannot use new ones, and every run plays this case.
        keys: "timeout = \"6s\"",
        unit: "nginx",
        file: "/etc/nginx/conf.d/page.conf",
        change: "mkdir -p default/nginx/conf.d\n\
                 echo \"server { listen 8080; return 200 $N; }\" > default/nginx/conf.d/page.conf",
        probe: "curl --silent http://n1:8080/",
        broken: "echo 'server { lissten 8080; }' > default/nginx/conf.d/page.conf",
        unusable: "echo 'server { listen 8099; }' >> default/nginx/conf.d/page.conf",
        ..NONE
    },
    Case {
        recipe: "opendkim",
        packages: &["opendkim", "openssl", "postfix"],
        unit: "opendkim",
        file: "/etc/opendkim.conf",
        change: "mkdir -p default/opendkim\n\
                 printf 'Syslog yes\\nUserID opendkim\\nPidFile /run/opendkim/opendkim.pid\\nSocket inet:700%s\\n' $N \
                 > default/opendkim/opendkim.conf",
        probe: OPEN_PORT,
        broken: "echo 'Nonsense yes' >> default/opendkim/opendkim.conf",
        unusable: "sed -i s/700./8099/ default/opendkim/opendkim.conf",
        ..NONE
    },
    Case {
        recipe: "openssh",
        packages: &["openssh-server"],
        unit: "ssh",
        file: "/etc/ssh/sshd_config.d/page.conf",
        change: "mkdir -p default/ssh/sshd_config.d\n\
                 echo \"VersionAddendum page$N\" > default/ssh/sshd_config.d/page.conf",
        probe: "head --lines 1 < /dev/tcp/10.78.0.1/22 | tr -d '\\r' | sed 's/.*page//'",
        broken: "echo 'Nonsense yes' > default/ssh/sshd_config.d/page.conf",
        unusable: "echo 'Port 8099' > default/ssh/sshd_config.d/page.conf",
        ..NONE
    },
    Case {
        recipe: "postfix",
        packages: &["openssl", "postfix"],
        unit: "postfix",
        file: "/etc/postfix/main.cf",
        change: "mkdir -p default/postfix\n\
                 printf 'compatibility_level = 3.6\\nsmtpd_banner = page%s\\n' $N > default/postfix/main.cf",
        probe: "head --lines 1 < /dev/tcp/10.78.0.1/25 | tr -d '\\r' | sed 's/.*page//'",
        broken: "echo 'syntax error' >> default/postfix/main.cf",
        unusable: "(cat /etc/postfix/master.cf; echo '8099 inet n - y - - smtpd') > default/postfix/master.cf",
        ..NONE
    },
    Case {
        recipe: "postgresql",
        packages: &["postgresql"],
        keys: "timeout = \"30s\"",
        unit: "postgresql",
        file: "$(echo /etc/postgresql/*/main)/conf.d/page.conf",
        change: "dir=default/postgresql/$(ls /etc/postgresql)/main/conf.d; mkdir -p $dir\n\
                 printf \"listen_addresses = '*'\\nport = 700%s\\n\" $N > $dir/page.conf",
        probe: OPEN_PORT,
        broken: "echo 'nonsense = 1' >> default/postgresql/*/main/conf.d/page.conf",
        unusable: "sed -i s/700./8099/ default/postgresql/*/main/conf.d/page.conf",
        ..NONE
    },
    Case {
        recipe: "prometheus",
        packages: &["prometheus", "curl"],
        // Root can read it, as the check does, and the service cannot.
        prepare: "echo 'groups: []' > /etc/prometheus/private.yml; chmod 600 /etc/prometheus/private.yml",
        unit: "prometheus",
        file: "/etc/prometheus/prometheus.yml",
        change: "mkdir -p default/prometheus\n\
                 printf 'global:\\n  external_labels:\\n    page: page%s\\n' $N > default/prometheus/prometheus.yml",
        probe: "curl --silent http://n1:9090/api/v1/status/config | grep --only-matching 'page: page.' | sed 's/.*page//'",
        broken: "printf 'global:\\n  scrape_intervall: 1s\\n' > default/prometheus/prometheus.yml",
        unusable: "echo 'rule_files: [private.yml]' >> default/prometheus/prometheus.yml",
        ..NONE
    },
    Case {
        recipe: "quadlet",
        packages: &["podman", "aardvark-dns", "busybox-static", "catatonit", "curl", "docker-registry", "nftables"],
        prepare: include_str!("scripts/registry.sh"),
        keys: "timeout = \"40s\"",
        unit: "page",
        file: "/etc/containers/systemd/page.container",
        change: "mkdir -p default/quadlet\n\
                 printf '[Install]\\nWantedBy=multi-user.target\\n[Container]\\nImage=n1.example:5000/notes:%s\\n\
                 PublishPort=7000:8080\\n' $N > default/quadlet/page.container",
        probe: "curl --silent --max-time 2 http://n1:7000/ | sed 's/Notes //'",
        broken: "sed -i s/PublishPort/PublishPrt/ default/quadlet/page.container",
        unusable: "sed -i s/notes:./notes:5/ default/quadlet/page.container",
    },
    Case {
        recipe: "rsyslog",
        packages: &["rsyslog"],
        // The journal writes to the socket, which starts the service.
        unit: "syslog.socket rsyslog",
        file: "/etc/rsyslog.d/page.conf",
        change: "mkdir -p default/rsyslog\n\
                 printf 'module(load=\"imtcp\")\\ninput(type=\"imtcp\" port=\"700%s\")\\n' $N > default/rsyslog/page.conf",
        probe: OPEN_PORT,
        broken: "echo 'nonsense(' > default/rsyslog/page.conf",
        unusable: "sed -i s/700./8099/ default/rsyslog/page.conf",
        ..NONE
    },
    Case {
        recipe: "scripts",
        prepare: "systemd-run --quiet systemd-socket-activate --accept --inetd --listen 7000 sh -c /usr/local/bin/page",
        file: "/usr/local/bin/page",
        // The committed file is not executable.
        change: "mkdir -p default/bin; printf '#!/bin/sh\\necho %s\\n' $N > default/bin/page",
        probe: "head --lines 1 < /dev/tcp/10.78.0.1/7000",
        broken: "sed -i 's/$/\\r/' default/bin/page",
        ..NONE
    },
    Case {
        recipe: "sysctl",
        // These parameters belong to the machine's own network namespace.
        prepare: "mount --bind /proc/sys/net /proc/sys/net; mount -o remount,bind,rw /proc/sys/net\n\
                  systemd-run --quiet systemd-socket-activate --accept --inetd --listen 7000 \
                  cat /proc/sys/net/ipv4/tcp_keepalive_probes",
        file: "/etc/sysctl.d/page.conf",
        change: "mkdir -p default/sysctl; echo net.ipv4.tcp_keepalive_probes = $N > default/sysctl/page.conf",
        probe: "head --lines 1 < /dev/tcp/10.78.0.1/7000",
        broken: "echo 'net.ipv4.nonsense = 1' >> default/sysctl/page.conf",
        unusable: "echo 'net.ipv4.ip_default_ttl = 999' >> default/sysctl/page.conf",
        ..NONE
    },
    Case {
        recipe: "systemd",
        keys: "timeout = \"15s\"",
        unit: "page",
        file: "/etc/systemd/system/page.service",
        change: "mkdir -p default/systemd/multi-user.target.wants\n\
                 ln -sfn ../page.service default/systemd/multi-user.target.wants/page.service\n\
                 printf '[Service]\\nExecStart=systemd-socket-activate --accept --inetd --listen 7000 echo %s\\n' $N \
                 > default/systemd/page.service",
        probe: "cat < /dev/tcp/10.78.0.1/7000",
        broken: "sed -i s/ExecStart/ExecStrt/ default/systemd/page.service",
        unusable: "sed -i 's/ExecStart=.*/ExecStart=false/' default/systemd/page.service",
        ..NONE
    },
    Case {
        recipe: "unbound",
        packages: &["unbound", "dns-root-data", "bind9-dnsutils"],
        unit: "unbound",
        file: "/etc/unbound/unbound.conf.d/page.conf",
        change: "mkdir -p default/unbound/unbound.conf.d\n\
                 printf 'server:\\n  interface: 0.0.0.0\\n  access-control: 10.78.0.0/24 allow\\n  local-data: \"n.page. TXT %s\"\\n' \
                 $N > default/unbound/unbound.conf.d/page.conf",
        probe: "dig +short @n1 n.page TXT | tr -d '\"'",
        broken: "echo 'nonsense' > default/unbound/unbound.conf.d/page.conf",
        unusable: "printf '  interface: 0.0.0.0@8099\\n' >> default/unbound/unbound.conf.d/page.conf",
        ..NONE
    },
];
