//! Machines that are in use join a cluster, and leave it.

use lab::machines::{Machines, PACKAGES};

use super::{manual, place_package, run};

/// Asks both shops until `/root/stop` exists, and notes each answer.
const CLIENT: &str = r#"
cat > ask <<'END'
until [ -e /root/stop ]; do
  for shop in web1 web2; do curl --silent --show-error --max-time 30 http://$shop:8080/; done
  sleep 0.05
done >> /root/answers 2>&1
END
systemd-run --quiet --unit=ask bash /root/ask
"#;

/// Each machine serves its shop, and has sshd on its own port.
const ALL_SERVE: &str = "for server in web1/22 web2/2222; do\n\
                         head -n 1 < /dev/tcp/$server | grep OpenSSH; curl --silent ${server%/*}:8080 | grep shop\n\
                         done";

#[test]
#[ignore = "release tier"]
fn client_loses_no_request_from_join_to_leave() {
    let nodes = ["web1", "web2"];
    let packages = ["ca-certificates", "curl", "nginx", "openssh-server"];
    let mut machines = Machines::boot(&["web1", "web2", "client"], &packages);
    place_package(&machines, &nodes);
    let pages = manual::list("in_use");
    let (situation, guide) = pages.split_at(1);
    run(&machines, &nodes, situation);
    let starts = || nodes.map(|node| machines.run(node, "systemctl show --property=InvocationID nginx ssh"));
    let starts_before = starts();

    machines.run("client", CLIENT);
    machines.wait("client", "test -s answers");
    run(&machines, &nodes, guide);
    let answers = machines.run("client", "systemctl is-active --quiet ask; touch stop; cat answers");
    let lost: Vec<&str> = answers.lines().filter(|answer| *answer != "shop").collect();
    assert!(lost.is_empty(), "{lost:?}");
    println!("{} requests were answered", answers.lines().count());
    assert_eq!(starts(), starts_before, "a service was restarted");
    machines.run("client", ALL_SERVE);
    machines.run("web2", "grep 'expires 5m' /etc/nginx/conf.d/shop.conf");

    machines.reboot(&nodes);
    machines.wait("client", ALL_SERVE);
    machines.run("web1", "! systemctl is-enabled ecconfigd eccfg-agent");

    // The former server joins another cluster.
    let created = machines.run("web2", "dpkg --install eccluster/*.deb; eccluster init");
    machines.run("web1", created.lines().find(|line| line.contains("eccluster join ecjoin_")).unwrap());
    machines.wait("web2", "test $(eccfg node list | grep -c 'agent healthy') = 2");
    machines.run("client", ALL_SERVE);
}

#[test]
#[ignore = "release tier"]
fn addresses_votes_logs_and_counts_are_handed_over() {
    let names = ["n1", "n2", "web1"];
    let machines = Machines::boot(&names, PACKAGES);
    place_package(&machines, &names);
    println!("{}", run(&machines, &names, &manual::list("leaving")));
}
