use super::*;

/// The files of a cluster with two nodes and a manager, laid out as the original does it.
fn original() -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    for (path, text) in [
        (
            "cluster.boot",
            "autoupdate=ifunchanged\ncluster_name=default\nrepo=auto,mgr.example.com\nreload_config_on_update=true\n",
        ),
        ("cidr_maintain.conf", "auto = true\nretention = 45\ncondense = 0\n"),
        ("apache.conf", "<Directory />\n  Options None\n</Directory>\n"),
        (
            "conf/global/msgc_server.conf",
            "msgc_server {\n  peers = [\n    mx1 = \"10.0.0.11\"\n    mx2 = \"10.0.0.12\"\n    mgr = \"10.0.0.10\"\n  ]\n}\n",
        ),
        (
            "conf/default/ecelerity.conf",
            r#"
ec_logger "ec_logger" { mainlog = "/var/log/ecelerity/mainlog.ec" }
ESMTP_Listener {
  Enable_Duravip = true
  Listen "10.1.1.1:25" { Duravip_Preference = "mx1" }
  Listen "10.1.1.2:25" { Duravip_Follow = "out-1" Duravip_Preference = "mx1" }
  Listen "127.0.0.1:25" { Enable_Duravip = false }
}
HTTP_Listener { Listen "10.1.1.1:80" { Enable_Duravip = "true" } }
Binding_Group "bulk" {
  Enable_Duravip = true
  Binding "out-1" { Bind_Address = "10.2.1.1" Duravip_Preference = "mx2" }
}
include "ecelerity-cluster.conf"
"#,
        ),
        (
            "conf/default/ecelerity-cluster.conf",
            r#"
ec_logger "ec_logger_cluster" {
  mainlog = "cluster:///var/log/ecelerity/mainlog.cluster=>master"
  rejectlog = "cluster:///var/log/ecelerity/rejectlog.cluster?subscribers=east,west"
}
cluster {
  cluster_group = "ec_cluster"
  logs = [
    mainlog = "/var/log/ecelerity/mainlog.cluster"
    rejectlog = "/var/log/ecelerity/rejectlog.cluster"
  ]
  Replicate "inbound_cidr" {}
  arp_all_hosts = false
  view_mature_time = 7
  Topology "10.1.1.0/24" { cidrmask = "32" interface = "eth1" }
  Topology "10.2.1.0/24" { cidrmask = "24" interface = "eth2" }
}
"#,
        ),
        (
            "conf/default/eccluster.conf",
            r#"
Logs {
  logfile = "/var/log/eccluster/%Y/%m/%d/%{l}/%{s}/%{n}"
  file_mode = "0640"
  max_idle = 30
}
ec_logger "ec_logger" { mainlog = "/var/log/eccluster/mainlog.ec" }
as_logger { log_interval = 60 series_include_default = "all" series_exclude = ( "spam$" "^other" ) }
"#,
        ),
        ("conf/mx2/ecelerity.conf", "cluster { Topology \"10.1.1.0/24\" { interface = \"bond0\" } }\n"),
    ] {
        let path = dir.path().join(path);
        std::fs::create_dir_all(path.parent().expect("a parent")).expect("directories");
        std::fs::write(path, text).expect("a file");
    }
    dir
}

#[test]
fn whole_configuration_becomes_documents() {
    let dir = original();
    let imported = import(&[dir.path().to_owned()], None).expect("the configuration is valid");
    let mut shown = String::new();
    for (path, text) in &imported.documents {
        shown.push_str(&format!("# {path}\n{text}\n"));
    }
    let (nodes, _) = with_nodes("", &imported.nodes).expect("an empty document is valid");
    shown.push_str(&format!("# {CLUSTER}\n{nodes}\n# boot.toml\n{}\n", imported.boot.clone().unwrap_or_default()));
    for note in &imported.notes {
        shown.push_str(&format!("note: {}\n", note.replace(&dir.path().display().to_string(), "[DIR]")));
    }
    insta::assert_snapshot!(shown);

    // The gate accepts all of it together.
    let out = tempfile::tempdir().expect("a directory");
    for (path, text) in imported.documents.iter().chain([(&CLUSTER.to_owned(), &nodes)]) {
        let path = out.path().join(path);
        std::fs::create_dir_all(path.parent().expect("a parent")).expect("directories");
        std::fs::write(path, text).expect("a file");
    }
    let report = crate::gate::check_whole(out.path(), "default", crate::gate::Committed::Nothing, None)
        .expect("the directory can be read");
    assert!(report.is_pass(), "{report}");
}

#[test]
fn older_clusters_name_their_nodes_in_mbus_conf() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("mbus.conf");
    let text = "DebugFlags = { EXIT CONFIGURATION }\nEventTimeStamp\n\n# Subcluster: default => mgr.example.com\n\
                Spread_Segment  10.0.0.255:4803 {   # the broadcast address\n  mgr  10.0.0.91\n  MX1  10.0.0.1  # first\n}\n\
                # Subcluster: east => mgr.example.com\nSpread_Segment 10.1.0.255:4803 {\n  mx2  10.1.0.2\n}\n";
    std::fs::write(&file, text).expect("a file");
    let imported = import(&[file], None).expect("it is valid");
    let (nodes, _) = with_nodes("", &imported.nodes).expect("an empty document is valid");
    let expected = "[node.mgr]\naddress = \"10.0.0.91\"\nwitness = true\n\n[node.mx1]\naddress = \"10.0.0.1\"\n\n\
                    [node.mx2]\naddress = \"10.1.0.2\"\nsubcluster = \"east\"\n";
    assert_eq!(nodes, expected);
    assert_eq!(imported.notes, [""; 0]);
}

#[test]
fn known_nodes_keep_their_entries() {
    let node = |address: &str| RawNode { address: address.parse().ok(), ..RawNode::default() };
    let nodes = BTreeMap::from([("mx1".to_owned(), node("10.0.0.11")), ("mx2".to_owned(), node("10.0.0.12"))]);
    let (text, added) = with_nodes("[node.mx1]   # by hand\naddress = \"10.9.9.9\"", &nodes).expect("it is valid");
    assert_eq!(added, ["mx2"]);
    assert_eq!(text, "[node.mx1]   # by hand\naddress = \"10.9.9.9\"\n\n[node.mx2]\naddress = \"10.0.0.12\"\n");
    assert_eq!(with_nodes(&text, &nodes).expect("it is valid").1, [""; 0]);
}

#[test]
fn named_files_must_be_valid() {
    let dir = original();
    let error = import(&[dir.path().join("apache.conf")], None).expect_err("it has another syntax");
    assert!(matches!(error, ImportError::Syntax { .. }), "{error}");
    let empty = tempfile::tempdir().expect("a directory");
    assert!(matches!(import(&[empty.path().to_owned()], None), Err(ImportError::Nothing { .. })));
    assert!(matches!(import(&[empty.path().join("nosuch")], None), Err(ImportError::Read { .. })));
}
