#![allow(clippy::unwrap_used)]

use std::io::{Cursor, Write as _};
use std::path::Path;
use std::time::Duration;

use ec_daemon::backup::{Decryption, Encryption, new_key, verify};
use ec_wire::sync::blocking;
use ec_wire::{EntryRange, missing_entries};
use ecconfigd_api::backup::write;
use ecconfigd_replica::actor::Actor;
use ecconfigd_replica::core::{Core, CoreLimits, CoreOptions};
use ecconfigd_replica::state::{PART_ENTRIES, audit_part_path};

use crate::setup::{init, restore};

async fn started(data: &Path) -> Core {
    let options = init::Options {
        data: data.to_owned(),
        node: "n1".into(),
        listen: vec!["127.0.0.1:1".parse().unwrap()],
        advertise: None,
        subcluster: "default".into(),
        cluster: "test".into(),
        config: None,
    };
    init::init(&options).await.unwrap();
    reopened(data).await
}

async fn reopened(data: &Path) -> Core {
    let options = CoreOptions {
        data: data.to_owned(),
        node: "n1".parse().unwrap(),
        address: "127.0.0.1:1".into(),
        peers: Default::default(),
        limits: CoreLimits::default(),
    };
    let core = Core::open(options).await.unwrap();
    core.wait_ready(Duration::from_secs(10)).await.unwrap();
    core
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_names_lost_parts_of_audit_log() {
    let (old, new) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let core = started(old.path()).await;
    core.audit()
        .record((0..3 * PART_ENTRIES).map(|number| Actor::Server.event("test", number.to_string())).collect())
        .await
        .unwrap();
    // Proposes a tick, which moves the older entries to files.
    core.self_check().compare_replicas(true).await.unwrap();
    core.checkpoint().await.unwrap();
    std::fs::remove_file(audit_part_path(old.path(), 1)).unwrap();
    let lost = vec![EntryRange { first: 1, last: PART_ENTRIES }];
    assert_eq!(core.audit().lost_entries().await.unwrap(), lost);
    assert!(core.audit().lines(1, 1).await.is_err());
    assert_eq!(
        core.audit().position(PART_ENTRIES).await.unwrap().unwrap().number,
        PART_ENTRIES,
        "the rest can be read"
    );

    let (key, public) = new_key();
    let mut key_file = tempfile::NamedTempFile::new().unwrap();
    key_file.write_all(key.as_bytes()).unwrap();
    let decryption = Decryption::from_key_file(key_file.path()).unwrap();
    let encryption = Encryption::new(&[public], None).unwrap();
    let source = core.clone();
    let written = blocking(move || {
        let mut file = Vec::new();
        let about =
            write::write(&source, &mut file, &encryption, &Default::default(), Some(Vec::new()), |_| ()).unwrap();
        (about, file)
    });
    let (about, file) = written.await.unwrap();
    assert_eq!(about.gaps.missing_audit, lost);
    assert_eq!(verify(&file[..], &decryption).unwrap().about, about);
    let notes = about.notes();
    assert!(notes.len() == 2 && notes[0].contains(&format!("up to log index {},", about.index)), "{notes:?}");
    core.shutdown().await;

    let options = restore::Options {
        data: new.path().join("data"),
        node: "n1".into(),
        listen: vec!["127.0.0.1:1".parse().unwrap()],
        advertise: None,
        subcluster: None,
        decryption,
        config: None,
    };
    let report = restore::restore(options, Cursor::new(file)).await.unwrap();
    assert!(notes.iter().all(|note| report.notes.iter().any(|shown| shown.contains(note))), "{:?}", report.notes);
    let core = reopened(&new.path().join("data")).await;
    assert_eq!(core.audit().lost_entries().await.unwrap(), lost);
    assert_eq!(core.audit().lines(PART_ENTRIES + 1, PART_ENTRIES + 1).await.unwrap().len(), 1);
    assert!(missing_entries(&lost).unwrap().starts_with(&format!("entries 1 to {PART_ENTRIES} ")));
    core.shutdown().await;
}
