//! What the fuzz targets do with an input. None of them may panic, hang, or take much memory.

use std::io::Write;

use repos::protocol::receive_pack::{self, ReceiveLimits};
use repos::protocol::upload_pack::{self, UploadLimits};
use repos::protocol::{AdvertisedRefs, Version};
use repos::{Draft, NewCommit, Oid, PackLimits, RefMap, RefName, Signature, Store, TreeRules};
use sha1::{Digest as _, Sha1};

/// Its name and what it does.
pub type Target = (&'static str, fn(&[u8]));

pub const ALL: [Target; 5] =
    [("upload", upload), ("receive", receive), ("pack", pack), ("delta", delta), ("object", object)];

struct Server {
    store: Store,
    refs: RefMap,
    _dir: tempfile::TempDir,
}

thread_local! {
    static SERVER: Server = server();
}

fn server() -> Server {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let store = Store::init(dir.path()).expect("a new store");
    let mut draft = Draft::new(&store).expect("a draft");
    let who = Signature { name: "A".into(), email: "a@b".into(), time_s: 1, offset_min: 0 };
    let commit = NewCommit {
        tree: Oid::EMPTY_TREE,
        parents: Vec::new(),
        author: who.clone(),
        committer: who,
        message: "m".into(),
    };
    let tip = draft.commit(&commit).expect("a commit");
    let pack = draft.into_pack().expect("a pack").expect("it has a commit");
    store.install_pack(&pack).expect("its pack is valid");
    Server { store, refs: RefMap::from([(RefName::main(), tip)]), _dir: dir }
}

fn limits() -> PackLimits {
    PackLimits { max_bytes: 1 << 20, max_object_bytes: 1 << 16, max_unpacked_bytes: 1 << 24, ..PackLimits::default() }
}

/// Packet lines, capabilities, wants and haves of a fetch, in every version of the protocol.
pub fn upload(input: &[u8]) {
    SERVER.with(|server| {
        for version in [Version::V0, Version::V1, Version::V2] {
            let shown = AdvertisedRefs { refs: &server.refs, head: &RefName::main() };
            let (mut body, mut out) = (input, Vec::new());
            let served =
                upload_pack::serve(&server.store, shown, version, &mut body, &mut out, &UploadLimits::default());
            assert!(served.is_ok() || out.len() < 10_000, "a refusal is short");
        }
    });
}

/// The commands, options and pack of a push.
pub fn receive(input: &[u8]) {
    SERVER.with(|server| {
        let limits = ReceiveLimits { pack: limits(), ..ReceiveLimits::default() };
        let mut body = input;
        match receive_pack::read(&server.store, &mut body, &limits) {
            Ok(push) => {
                let outcome = receive_pack::Outcome::all_refused(&push, "no");
                receive_pack::report(&push, &outcome, &mut std::io::sink()).expect("a sink takes everything");
            }
            Err(error) => receive_pack::refuse(&error, &mut std::io::sink()).expect("a sink takes everything"),
        }
    });
}

/// A pack. Its checksum is made right, or every change of a byte would end there.
pub fn pack(input: &[u8]) {
    let body = input.get(..input.len().saturating_sub(20)).unwrap_or_default();
    check(&[body, &Sha1::digest(body)].concat());
}

/// A delta on an object of 256 different bytes, which comes before it.
pub fn delta(input: &[u8]) {
    let base: Vec<u8> = (0..=255).collect();
    let mut body = b"PACK\0\0\0\x02\0\0\0\x02".to_vec();
    entry(3, &[], &base, &mut body);
    let distance = body.len() - 12;
    entry(6, &[0x80 | ((distance >> 7) - 1) as u8, (distance & 0x7f) as u8], input, &mut body);
    pack(&[&body[..], &[0; 20]].concat());
}

/// A commit, tree, tag or file, by the first byte, as the tip of a push.
pub fn object(input: &[u8]) {
    let Some((kind, data)) = input.split_first() else { return };
    let (number, name) = [(1, "commit"), (2, "tree"), (3, "blob"), (4, "tag")][usize::from(kind % 4)];
    let mut body = b"PACK\0\0\0\x02\0\0\0\x01".to_vec();
    entry(number, &[], data, &mut body);
    let id = Sha1::new().chain_update(format!("{name} {}\0", data.len())).chain_update(data).finalize();
    let tip = Oid::from_slice(&id).expect("SHA-1 has 20 bytes");
    SERVER.with(|server| {
        let mut quarantine = server.store.quarantine().expect("a quarantine");
        let pack = [&body[..], &Sha1::digest(&body)].concat();
        if quarantine.receive(&mut pack.as_slice(), &limits()).is_ok() {
            let reader = quarantine.reader().expect("a reader");
            let _ = reader.check_push(&[], &[tip], &TreeRules::history(), None);
            let _ = reader.check_push(&[], &[tip], &TreeRules::default(), None);
        }
    });
}

/// What is accepted must be readable.
fn check(pack: &[u8]) {
    SERVER.with(|server| {
        let mut quarantine = server.store.quarantine().expect("a quarantine");
        let mut input = pack;
        if quarantine.receive(&mut input, &limits()).is_ok_and(|received| received.pack_path.is_some()) {
            let fresh = tempfile::tempdir().expect("a temporary directory");
            let copy = Store::init(fresh.path()).expect("a new store");
            copy.install_pack_file(quarantine.pack_file().expect("it was received")).expect("it was checked");
            assert_eq!(copy.check_packs(&mut |_| true).expect("they can be read"), []);
        }
    });
}

fn entry(type_number: u8, base: &[u8], data: &[u8], out: &mut Vec<u8>) {
    let mut rest = data.len() >> 4;
    out.push(0x80 | type_number << 4 | (data.len() & 15) as u8);
    while rest > 0x7f {
        out.push(0x80 | (rest & 0x7f) as u8);
        rest >>= 7;
    }
    out.push(rest as u8);
    out.extend_from_slice(base);
    let mut zlib = flate2::write::ZlibEncoder::new(out, flate2::Compression::fast());
    zlib.write_all(data).and_then(|()| zlib.finish().map(drop)).expect("memory takes everything");
}
