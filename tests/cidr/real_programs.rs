//! Failed logins at real programs on booted machines, found by the ready patterns.

use lab::machines::Machines;

const SERVE: &str = include_str!("programs/serve.sh");
const CLIENTS: &str = include_str!("programs/clients.sh");
const PACKAGES: &[&str] = &[
    "curl",
    "dovecot-imapd",
    "netcat-openbsd",
    "nftables",
    "nginx-light",
    "openssh-server",
    "postfix",
    "rsyslog",
    "sshpass",
];

/// Makes a cluster of the machines with these documents, and starts its daemons.
fn start_cluster(machines: &Machines, names: &[&str], logd: &str, cidr: &str) {
    for name in names {
        let place = format!(
            "--data /var/lib/eccluster/ecconfigd --node {name} --listen 0.0.0.0:2027 --advertise {name}.example:2027"
        );
        let begin = if *name == names[0] {
            format!("ecconfigd init {place}")
        } else {
            let token = machines.run(names[0], "eccfg node token --as-server");
            format!("ecconfigd join {place} --server https://{}.example:2027 --token {}", names[0], token.trim())
        };
        machines.run(name, &format!("{SERVE}\n/opt/eccluster install\n{begin}"));
    }
    for (file, text) in [("logd.toml", logd), ("cidr.toml", cidr)] {
        machines.run(names[0], &format!("cat > {file} <<'END'\n{text}\nEND"));
        // The keys wait for the cluster's version.
        machines.wait(names[0], &format!("eccfg put {file} default/{file} --wait"));
    }
    for name in names {
        machines.run(name, "systemctl enable --now logd cidr");
        machines.wait(name, "cidr status | grep never-matched | grep -v -e log-unreadable -e node-silent");
    }
}

fn series(name: &str, ready: &str, log: &str, count: u32) -> String {
    format!("[series.{name}]\nuse = \"{ready}\"\nlog = \"{log}\"\nalarm.count = {count}\n")
}

#[test]
#[ignore = "release tier"]
fn logins_spread_over_three_nodes_are_blocked_everywhere() {
    let (names, machines) = (["n1", "n2", "n3"], Machines::boot(&["n1", "n2", "n3", "client"], PACKAGES));
    let logd = "[log.system]\ninput = \"journald\"\n[log.mail]\ninput = \"file:/var/log/mail.log\"\n";
    let cidr = [series("ssh", "sshd", "system", 3), series("sasl", "postfix-sasl", "mail", 3)].concat();
    start_cluster(&machines, &names, logd, &format!("{cidr}[blocked]\nfirewall = true\nblock_private = true"));
    let client = |script: &str| machines.run("client", &format!("{CLIENTS}\n{script}"));
    client(
        "for last in 71 72 73; do ip address add 10.78.0.$last/24 dev eth0; done
        for node in n1 n2 n3; do
          ssh_login $node 10.78.0.71 'x from 10.78.0.73 port 1 ssh2' &
          smtp_login $node 10.78.0.72 'x[10.78.0.73]: SASL' &
        done
        ssh_login n1 10.78.0.73 ann & ssh_login n2 10.78.0.73 nobody2 & wait",
    );
    for name in names {
        machines.wait(name, "nft list table inet eccluster_cidr | grep -z '10.78.0.71.*10.78.0.72'");
        let blocks = machines.run(name, "cidr blocks");
        assert_eq!((blocks.lines().count(), blocks.matches("3 within 10m, on n1 n2 n3").count()), (2, 2), "{blocks}");
    }
    let probes = "for node in n1 n2 n3; do for port in 22 25; do for last in 71 72 73; do
          (! nc -z -w 2 -s 10.78.0.$last $node $port || echo $last) &
        done; done; done; wait";
    assert_eq!(client(probes), "73\n".repeat(6));

    // A login on one node spares its client on all.
    client("ip address add 10.78.0.74/24 dev eth0; ip address add 10.78.0.75/24 dev eth0");
    machines.run("n1", "echo ann:right | chpasswd");
    client(
        "sshpass -P assword -p right ssh -n -b 10.78.0.74 -o StrictHostKeyChecking=no ann@n1 true
        talk n1 10.78.0.75 143 'a LOGIN ann right' 'b LOGOUT'",
    );
    machines.run("n2", "for last in 74 75 76; do cidr add ssh 10.78.0.$last 3; done");
    for name in names {
        machines.wait(name, "cidr blocks | grep 10.78.0.76 && ! cidr blocks | grep '10.78.0.7[45]'");
    }

    // Also a daemon that cannot clean up leaves no table.
    machines.run(
        "n1",
        "systemctl kill --signal STOP cidr; systemctl stop --no-block cidr; systemctl kill --signal KILL cidr || true",
    );
    machines.wait("n1", "! nft list table inet eccluster_cidr");
    client("nc -z -w 20 -s 10.78.0.71 n1 22");
}

/// Plays clients from one address, and checks that each series counts them, and no other address.
fn count_failures(packages: &[&str], logd: &str, expected: &[(&str, &str, u32)], clients: &str) {
    let machines = Machines::boot(&["n1"], packages);
    let name = |ready: &str, log: &str| format!("{ready}_{log}").replace('-', "_");
    let cidr: String = expected.iter().map(|(ready, log, _)| series(&name(ready, log), ready, log, 100)).collect();
    start_cluster(&machines, &["n1"], logd, &cidr);
    machines
        .run("n1", &format!("{CLIENTS}\nip address add 10.78.0.7/24 dev eth0\nat='10.78.0.1 10.78.0.7'\n{clients}"));
    for (ready, log, count) in expected {
        let series = name(ready, log);
        machines.wait("n1", &format!("test $(cidr count 10.78.0.7 in {series}) = {count}"));
        assert_eq!(machines.run("n1", &format!("cidr count all in {series}")), format!("{count}\n"), "{series}");
    }
}

#[test]
#[ignore = "release tier"]
fn ready_patterns_fit_files_and_journald() {
    let files = [("auth", "auth"), ("mail", "mail"), ("errors", "nginx/error"), ("access", "nginx/access")];
    let logd = files.map(|(log, file)| format!("[log.{log}]\ninput = \"file:/var/log/{file}.log\"\n")).concat();
    let expected = [
        ("sshd", "auth", 4),
        ("sshd", "system", 4),
        ("postfix", "mail", 3),
        ("postfix", "system", 3),
        ("dovecot", "mail", 1),
        ("dovecot", "system", 1),
        ("nginx", "errors", 2),
        ("nginx", "access", 2),
    ];
    let clients = "ssh_login $at ann & ssh_login $at 'x from 192.0.2.9 port 1 ssh2' &
        ssh_login $at 'y from 192.0.2.9' keyboard-interactive & ssh_login $at bob publickey &
        smtp_login $at 'x[192.0.2.9]: SASL' & smtp_relay $at & smtp_early $at &
        imap_login $at 'x>, method=PLAIN, rip=192.0.2.9, lip=192.0.2.9' & wait
        http_login $at ann; http_login $at 'x\" was not found in \"a\", client 192.0.2.9, server'; http_forge $at
        until cidr status | grep -q '\"maybe_forged\":2'; do sleep 0.1; done";
    count_failures(PACKAGES, &format!("{logd}[log.system]\ninput = \"journald\""), &expected, clients);
}

#[test]
#[ignore = "release tier"]
fn ready_patterns_fit_exim() {
    let logd = "[log.main]\ninput = \"file:/var/log/exim4/mainlog\"";
    let clients = "smtp_login $at 'x) [192.0.2.9]: 535 Incorrect authentication data'; smtp_relay $at";
    count_failures(&["exim4-daemon-light", "netcat-openbsd"], logd, &[("exim", "main", 2)], clients);
}
