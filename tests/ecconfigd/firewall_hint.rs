//! A new machine that a firewall keeps from its server learns how to open the port.

use std::process::Command;

use lab::Need::Tool;
use lab::network::in_own_network;
use lab::{Server, eccluster, fails, needs, ok};

/// Replaces the firewall by one that treats all connections in this way.
fn filter(verdict: &str) {
    let chain = format!("chain input {{ type filter hook input priority 0; tcp flags == syn {verdict}; }}");
    ok(Command::new("nft").arg(format!("flush ruleset; table inet test {{ {chain}; }}")));
}

#[test]
#[ignore = "release tier"]
fn filtered_enrolment_names_port_and_profiles() {
    needs(&[Tool("nft")]);
    in_own_network(|| {
        let server = Server::start();
        let dir = tempfile::tempdir().unwrap();
        let token = ok(server.eccfg(dir.path()).env_remove("ECCFG_WC").args(["node", "token", "--as-server"]));
        let command = |words: &str, url: &str| {
            let mut command = eccluster(dir.path());
            command.current_dir(dir.path()).args(words.split(' ')).args(["--server", url, "--token", token.trim()]);
            command
        };
        let enroll = |url: &str| command("eccfg node enroll --node web1 --identity identity", url);
        let join = |url: &str| command("ecconfigd join --node n2 --data data --listen 127.0.0.2:2027", url);

        // No firewall refuses in this way: nothing listens there.
        let refused = fails(&mut enroll("127.0.0.1"));
        assert!(refused.contains("Connection refused") && !refused.contains("firewall"), "{refused}");

        // As firewalld does it.
        filter("reject with icmpx type admin-prohibited");
        for mut command in [enroll("127.0.0.1"), join("127.0.0.1")] {
            let message = fails(&mut command);
            for part in ["No route to host", "TCP port 2027", "--add-service=eccluster", "`ufw allow eccluster`"] {
                assert!(message.contains(part), "no {part:?} in: {message}");
            }
        }

        // As ufw does it. The profiles do not have this server's port.
        filter("drop");
        let message = fails(&mut enroll(&server.url()));
        assert!(message.contains(&format!("`ufw allow {}/tcp`", server.address().port())), "{message}");

        filter("accept");
        ok(&mut enroll(&server.url()));
    });
}
