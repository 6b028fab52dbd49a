//! Damaged files of a running server: it leaves service, reports the reason everywhere, and repairs itself
//! from the others.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Output;

use ec_wire::ClusterInfo;
use lab::servers::Lab;
use lab::{assert_success, eventually, ok};
use nix::sys::signal::Signal;

use crate::cluster::commits::{commit, wait_for_head};

const OUT_OF_SERVICE: &str = "this node is out of service";

fn packs(lab: &Lab, name: &str) -> Vec<PathBuf> {
    let dir = lab.machine(name).data().join("repos/default.git/objects/pack");
    let files = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|path| path.extension().is_some_and(|ext| ext == "pack")).collect()
}

/// Flips a bit at each of these offsets. The file is changed in place, so that processes that have it open or
/// mapped see the damage.
fn damage(path: &Path, offsets: impl Fn(&[u8]) -> Vec<usize>) {
    let file = OpenOptions::new().write(true).open(path).unwrap();
    let bytes = fs::read(path).unwrap();
    for offset in offsets(&bytes) {
        file.write_all_at(&[bytes[offset] ^ 0x10], offset as u64).unwrap();
    }
}

fn get(lab: &Lab, name: &str, path: &str) -> Result<String, String> {
    let response = lab.with_client(&[name], |client| async move { client.get_bytes(path, 1 << 20).await });
    response.map(|bytes| String::from_utf8(bytes.into()).unwrap()).map_err(|error| error.to_string())
}

fn metric(lab: &Lab, name: &str, metric: &str) -> Option<f64> {
    let all = get(lab, name, "/metrics").ok()?;
    all.lines().find_map(|line| line.strip_prefix(metric)?.split_whitespace().last()?.parse().ok())
}

/// Standard output and standard error.
fn text(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

#[test]
#[ignore = "system tier"]
fn a_server_with_damaged_files_repairs_itself() {
    let mut lab = Lab::cluster(3);
    (0..5).for_each(|number| drop(commit(&lab, &["n1"], &format!("number {number}"))));
    wait_for_head(&lab, "n3", &commit(&lab, &["n2"], "the last"));
    // A shutdown flushes the packs in memory to the disk.
    lab.terminate("n3");
    lab.start("n3");
    lab.wait_ready("n3");
    // A file where the quarantine directory should be prevents the repair, so that n3 stays out of service.
    let obstacle = lab.machine("n3").data().join("damaged");
    fs::write(&obstacle, "").unwrap();
    for pack in packs(&lab, "n3") {
        damage(&pack, |bytes| vec![bytes.len() / 2]);
    }
    let settings_path = lab.machine("n3").data().join("ecconfigd.toml");
    let settings = fs::read_to_string(&settings_path).unwrap();
    fs::write(&settings_path, format!("{settings}\n[limits]\nscrub_interval = \"1s\"\n")).unwrap();
    lab.signal("n3", Signal::SIGHUP);

    eventually("n3 is out of service", || get(&lab, "n3", "/readyz").err().filter(|why| why.contains(OUT_OF_SERVICE)));
    check_reports(&lab);
    // The others are not affected.
    let head = commit(&lab, &["n1", "n2"], "without n3");

    fs::remove_file(&obstacle).unwrap();
    // A deep check that finds damage starts the next repair at once, without its backoff.
    lab.eccfg(&["doctor", "--deep"]);
    lab.wait_ready("n3");
    wait_for_head(&lab, "n3", &head);
    assert_eq!(metric(&lab, "n3", "ecconfigd_healed_total"), Some(1.0));

    // The database is damaged, too, in the keys of its table.
    let key = b"repo/default";
    let old_database = lab.path("old.redb");
    fs::hard_link(lab.machine("n3").data().join("state.redb"), &old_database).unwrap();
    eventually("n3 has a new database", || {
        // A write before the next check replaces the damaged page from the server's cache.
        damage(&old_database, |bytes| {
            let found = bytes.windows(key.len()).enumerate().filter(|(_, window)| window == key);
            found.map(|(offset, _)| offset + 7).collect()
        });
        (metric(&lab, "n3", "ecconfigd_healed_total") == Some(2.0) && lab.is_ready("n3")).then_some(())
    });
    assert!(lab.machine("n3").log().contains("state.redb is damaged"));
    let head = commit(&lab, &["n3"], "through n3 again");
    // What n3 has on its disk must be complete without its memory.
    lab.kill("n3");
    lab.start("n3");
    lab.wait_ready("n3");
    ["n1", "n2", "n3"].iter().for_each(|name| wait_for_head(&lab, name, &head));
    let doctor = lab.eccfg(&["doctor", "--deep"]);
    assert!(doctor.status.success(), "{}", text(&doctor));
    let clone = lab.path("clone");
    fs::create_dir_all(&clone).unwrap();
    ok(lab.git(&clone).args(["clone", "-q", &lab.repo_url("n3", "default"), "."]));
    ok(lab.git(&clone).args(["fsck", "--full", "--strict"]));
    let tip = ok(lab.git(&clone).args(["rev-parse", "HEAD"]));
    assert_eq!(tip.trim(), head.commit);
}

/// While n3 is out of service, it must serve nothing, and every server and command must report why.
fn check_reports(lab: &Lab) {
    for path in ["/api/v1/repos", "/api/v1/repos/default/head", "/api/v1/repos/default/files/default/f.txt"] {
        let refused = get(lab, "n3", path).unwrap_err();
        assert!(refused.contains(OUT_OF_SERVICE) && refused.contains("its objects are damaged"), "{path}: {refused}");
    }
    let git = lab.git(&lab.path("")).args(["ls-remote", &lab.repo_url("n3", "default")]).output().unwrap();
    assert!(!git.status.success() && text(&git).contains("503"), "{}", text(&git));
    assert_eq!(metric(lab, "n3", "ecconfigd_out"), Some(1.0));
    eventually("n1 knows", || (metric(lab, "n1", "ecconfigd_members_out") == Some(1.0)).then_some(()));
    for server in ["n1", "n3"] {
        let list = text(&lab.eccfg_command(&[server], &["node", "list"]).output().unwrap());
        let line = list.lines().find(|line| line.starts_with("n3")).unwrap_or_default();
        assert!(line.contains(OUT_OF_SERVICE) && line.contains("damaged"), "{server}: {list}");
        let info = lab.with_client(&[server], |client| async move {
            client.get_json::<ClusterInfo>("/api/v1/cluster").await.unwrap()
        });
        let out = info.members.iter().find(|member| member.node == "n3").and_then(|member| member.out.clone());
        assert!(out.is_some_and(|why| why.contains("damaged")), "{server}");
    }

    let wc = lab.path("wc").display().to_string();
    let bootstrap = ["bootstrap", "--clustername", "default", "--wc", &wc];
    assert_success(&lab.eccfg_command(&["n1"], &bootstrap).output().unwrap());
    let status = text(&lab.eccfg_command(&["n1"], &["--wc", &wc, "status", "--node", "n3"]).output().unwrap());
    assert!(status.contains("The server on n3 is not in order: this node is out of service"), "{status}");
    let doctor = lab.eccfg_command(&["n1"], &["doctor", "--deep", "--all"]).output().unwrap();
    let findings = text(&doctor);
    let names_object = |line: &str| {
        let id = line.strip_prefix("BAD   n3  objects: default: object ").and_then(|rest| rest.get(..40));
        id.is_some_and(|id| id.bytes().all(|byte| byte.is_ascii_hexdigit()))
    };
    assert_eq!(doctor.status.code(), Some(1), "{findings}");
    assert!(findings.contains("BAD   n3  ready: this node is out of service"), "{findings}");
    assert!(findings.lines().any(names_object) && findings.contains("ok    n1  objects"), "{findings}");
}
