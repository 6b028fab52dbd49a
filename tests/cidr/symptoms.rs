//! What cidr reports to the diagnosis, and that each symptom ends with its remedy.

use lab::logs::Lab;

use super::{Node, write, write_conf};

#[test]
fn symptoms_of_limits_end_when_raised() {
    let top = tempfile::tempdir().unwrap();
    let settings = |max: &str| format!("[series.fail.alarm]\n[blocked]\nmax_blocks = {max}\nmax_watched = {max}\n");
    let conf = write_conf(&top, &[("default/cidr.toml", &settings("1000"))]);
    let node = Node::start(top.path(), &conf, "n1");
    node.wait_for_symptoms(&[]);
    for (network, amount) in [(18, 5), (19, 1)] {
        node.add(
            &(0..1_200).map(|n| format!("fail 198.{network}.{}.{} {amount}\n", n / 256, n % 256)).collect::<String>(),
        );
    }
    write(&conf, "default/cidr.toml", &settings("true"));
    node.wait_for_symptoms(&[("blocks-full", ""), ("configuration-refused", "cidr"), ("watched-full", "")]);
    write(&conf, "default/cidr.toml", &settings("1300"));
    node.wait_for_symptoms(&[]);
}

#[test]
#[ignore = "release tier"]
fn missing_daemons_are_symptoms_until_started() {
    let top = tempfile::tempdir().unwrap();
    std::fs::write(top.path().join("key"), "5a".repeat(32)).unwrap();
    let settings = "[servers]\nnodes = [\"n2\"]\n[as_logger]\nlog_interval = \"1s\"\n[series.fail]\nlog = \"auth\"\n\
                    use = \"sshd\"\nalarm = { across = \"subcluster\" }\n";
    let cluster = |port| format!("[node.n1]\n[node.n2]\naddress = \"127.0.0.1\"\nports = {{ cidr = {port} }}\n");
    let unused = lab::logs::free_port("127.0.0.1");
    let conf = write_conf(&top, &[("default/cidr.toml", settings), ("global/cluster.toml", &cluster(unused))]);
    let mut logd = Lab::new(&["n1"], "[log.auth]\n");
    let mut node = Node::new(top.path(), &conf, "n1");
    std::os::unix::fs::symlink(logd.path("n1/data/journal"), node.home.join("logs")).unwrap();
    node.spawn();
    node.add("fail 198.51.100.1 1\n");
    lab::ok(&mut node.cidr(&["block", "198.51.100.8", "--for", "1h"]));
    node.wait_for_symptoms(&[
        ("blocks-undelivered", "n2"),
        ("cidr-node-silent", "n2"),
        ("counts-undelivered", "n2"),
        ("series-log-unreadable", "fail"),
    ]);

    logd.start("n1");
    let server = Node::start(top.path(), &conf, "n2");
    write(&conf, "global/cluster.toml", &cluster(server.port()));
    node.wait_for_symptoms(&[]);
    server.wait_for_blocks(&["198.51.100.8/32"]);
}
