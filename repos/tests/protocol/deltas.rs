//! What clones and fetches cost when a large file changes a little.

use bytes::Bytes;
use repos::protocol::client::{FetchRequest, fetch_request, read_fetch_response};
use repos::protocol::upload_pack::{self, UploadLimits};
use repos::protocol::{AdvertisedRefs, Version};
use repos::{
    Content, Draft, NewCommit, Oid, PackLimits, RefMap, RefName, RepackOptions, RepoPath, Signature, Store, TreeChange,
};

use super::git::{Repo, Sandbox, programs};
use super::server::Server;

const PATH: &str = "default/blocklist.txt";

/// Random addresses, with the first `changed` of some scattered lines replaced.
fn addresses(lines: u32, changed: u32) -> String {
    let mut state = 4u32;
    let mut random = || {
        state ^= state << 13;
        state ^= state >> 17;
        state ^= state << 5;
        state
    };
    let line = |number: u32| {
        let [a, b, c, d] = random().to_be_bytes();
        // Scattered, so that one version differs from a much older one in many places.
        let at = (number * 7919) % lines;
        if at < changed { format!("10.0.0.{at}\n") } else { format!("{a}.{b}.{c}.{d}\n") }
    };
    (0..lines).map(line).collect()
}

fn packed_bytes(store: &Store) -> u64 {
    store.packs().unwrap().iter().map(|info| info.bytes).sum()
}

/// The size of everything in `repo` after git has compressed it as well as it can.
fn collected_bytes(repo: &Repo) -> u64 {
    repo.git(&["gc", "-q", "--prune=now"]);
    let packs = std::fs::read_dir(repo.dir.join(".git/objects/pack")).unwrap().map(|entry| entry.unwrap());
    packs.filter(|entry| entry.path().extension() == Some("pack".as_ref())).map(|e| e.metadata().unwrap().len()).sum()
}

/// Pushes bring deltas. A clone has them, whether or not the packs were merged.
#[test]
#[ignore = "release tier"]
fn clone_is_as_small_as_gits() {
    for (number, program) in programs().into_iter().enumerate() {
        let sandbox = Sandbox::with_git(&program);
        let server = Server::empty(&sandbox);
        let source = sandbox.init("source");
        source.git(&["remote", "add", "origin", &server.url()]);
        for version in 0..20 {
            source.write(PATH, &addresses(20_000, version));
            source.commit(&format!("Version {version}"), u64::from(version) * 10);
            source.git(&["push", "-q", "origin", "main"]);
        }
        let best = collected_bytes(&source);
        for merged in [false, true] {
            if merged {
                let options = RepackOptions { min_packs: 2, factor: 1000 };
                assert_eq!(server.state.store.repack(&options, &[source.id("main")]).unwrap().packs_after, 1);
            }
            for version in [0, 2] {
                let clone = sandbox.clone(version, &server.url(), &format!("clone{number}{version}{merged}"), &["-q"]);
                clone.fsck();
                let sent = server.state.log.lock().unwrap().last().unwrap().1.pack_bytes;
                println!("{}: {sent} bytes, merged {merged}; git {best}", program.display());
                assert!(sent * 10 <= best * 13, "{sent} bytes, merged {merged}; git {best}");
            }
        }
    }
}

/// A server whose commits were made by its own API: each has the whole file.
struct Own {
    server: Store,
    refs: RefMap,
    commits: Vec<Oid>,
}

fn own_commits(sandbox: &Sandbox, lines: u32, versions: u32) -> Own {
    let server = Store::init(&sandbox.path("server.git")).unwrap();
    let mut commits = Vec::new();
    for version in 0..versions {
        let mut draft = Draft::new(&server).unwrap();
        let base = commits.last().map_or(Oid::EMPTY_TREE, |parent| draft.tree_of(*parent).unwrap());
        let content = Content::Bytes(Bytes::from(addresses(lines, version)));
        let change = TreeChange::Put { path: RepoPath::new(PATH).unwrap(), mode: None, content };
        let tree = draft.apply(base, &[change]).unwrap();
        let time_s = 1_600_000_000 + i64::from(version);
        let author = Signature { name: "T".into(), email: "t@e".into(), time_s, offset_min: 0 };
        let parents = commits.last().copied().into_iter().collect();
        let commit = NewCommit { tree, parents, author: author.clone(), committer: author, message: "m".into() };
        commits.push(draft.commit(&commit).unwrap());
        server.install_pack(&draft.into_pack().unwrap().unwrap()).unwrap();
    }
    let refs = RefMap::from([(RefName::main(), *commits.last().unwrap())]);
    Own { server, refs, commits }
}

impl Own {
    /// The size of the response.
    fn fetch(&self, node: &Store, want: Oid, have: Option<Oid>) -> usize {
        let haves: Vec<Oid> = have.into_iter().collect();
        let request = FetchRequest { wants: &[want], haves: &haves, ..FetchRequest::default() };
        let (body, mut response) = (fetch_request(&request), Vec::new());
        let shown = AdvertisedRefs { refs: &self.refs, head: &RefName::main() };
        let limits = UploadLimits::default();
        upload_pack::serve(&self.server, shown, Version::V2, &mut &body[..], &mut response, &limits).unwrap();
        read_fetch_response(&mut &response[..], node, &PackLimits::default(), &mut |_| {}).unwrap();
        response.len()
    }
}

#[test]
fn unmapped_store_serves_as_before() {
    let sandbox = Sandbox::new();
    let own = own_commits(&sandbox, 100_000, 2);
    assert!(packed_bytes(&own.server) > 1 << 20, "a smaller store stays mapped");
    own.fetch(&Store::init(&sandbox.path("first.git")).unwrap(), own.commits[1], None);
    let mapped_before = mapped_kib(&own.server);
    own.server.unmap_packs().unwrap();
    // The headers of the files are read again.
    assert!(mapped_kib(&own.server) < mapped_before, "{mapped_before} KiB before");
    let second = Store::init(&sandbox.path("second.git")).unwrap();
    own.fetch(&second, own.commits[1], None);
    assert_eq!(second.verify(&own.commits).unwrap(), []);
}

/// How much of a store's files is resident in this process.
fn mapped_kib(store: &Store) -> u64 {
    let maps = std::fs::read_to_string("/proc/self/smaps").unwrap();
    let mappings = maps.split(store.objects_dir().to_str().unwrap()).skip(1);
    let fields = mappings.filter_map(|mapping| mapping.lines().find_map(|line| line.strip_prefix("Rss:")));
    fields.map(|field| field.trim_end_matches("kB").trim().parse::<u64>().unwrap()).sum()
}

#[test]
fn changed_line_is_small_fetch() {
    let sandbox = Sandbox::new();
    let own = own_commits(&sandbox, 20_000, 12);
    let node = Store::init(&sandbox.path("node.git")).unwrap();
    own.fetch(&node, own.commits[0], None);
    let first = packed_bytes(&node);
    for pair in own.commits.windows(2) {
        let sent = own.fetch(&node, pair[1], Some(pair[0]));
        assert!(sent < 2_000, "{sent} bytes for a changed line");
        // What an agent does after each update.
        node.repack(&RepackOptions::default(), &[]).unwrap();
    }
    assert_eq!(node.verify(&own.commits[11..]).unwrap(), []);
    let last = packed_bytes(&node);
    assert!(last < 4 * first, "from {first} to {last} bytes with 11 changed lines");
}

/// Most bytes of an ordinary commit are in its trees, of which the client has all but a line.
#[test]
fn small_commit_is_as_small_as_gits() {
    let sandbox = Sandbox::new();
    let source = sandbox.init("source");
    for number in 0..50 {
        source.write(&format!("default/web/site{number}.conf"), &addresses(40, number));
    }
    let old = source.commit("First", 0);
    source.write("default/web/site7.conf", &(addresses(40, 7) + "10.0.0.1\n"));
    let new = source.commit("Second", 10);
    let server = Store::init(&sandbox.path("server.git")).unwrap();
    server.install_pack(&source.git_with_input(&["pack-objects", "--all", "--stdout", "-q"], b"")).unwrap();
    let own = Own { server, refs: source.refs(), commits: vec![old, new] };
    let node = Store::init(&sandbox.path("node.git")).unwrap();
    own.fetch(&node, old, None);
    let sent = own.fetch(&node, new, Some(old));
    let thin = ["pack-objects", "--revs", "--thin", "--delta-base-offset", "--stdout", "-q"];
    let best = source.git_with_input(&thin, format!("{new}\n^{old}\n").as_bytes()).len();
    assert!(sent * 10 <= best * 13, "{sent} bytes; git {best}");
    assert_eq!(node.verify(&own.commits).unwrap(), []);
}

/// A clone that equals a pack is answered with that file. The damage must be noticed here, not by the client.
#[test]
fn damaged_pack_is_not_sent() {
    let sandbox = Sandbox::new();
    let own = own_commits(&sandbox, 1_000, 2);
    let tip = own.commits[1];
    own.server.repack(&RepackOptions { min_packs: 2, factor: 1000 }, &[tip]).unwrap();
    let pack = own.server.packs().unwrap().remove(0).path;
    let mut bytes = std::fs::read(&pack).unwrap();
    // Within the first version of the file, which is nearly all of the pack.
    let at = bytes.len() / 3;
    bytes[at] ^= 1;
    std::fs::remove_file(&pack).unwrap();
    std::fs::write(&pack, &bytes).unwrap();
    let server = Store::open(own.server.path()).unwrap();
    let body = fetch_request(&FetchRequest { wants: &[tip], ..FetchRequest::default() });
    let shown = AdvertisedRefs { refs: &own.refs, head: &RefName::main() };
    let limits = UploadLimits::default();
    let served = upload_pack::serve(&server, shown, Version::V2, &mut &body[..], &mut std::io::sink(), &limits);
    assert!(served.is_err() && server.damaged_reads() > 0, "{served:?}");
}

#[test]
fn merged_commits_become_deltas() {
    let sandbox = Sandbox::new();
    let own = own_commits(&sandbox, 20_000, 12);
    let (before, tip) = (packed_bytes(&own.server), own.commits[11]);
    own.server.repack(&RepackOptions::default(), &[tip]).unwrap();
    let after = packed_bytes(&own.server);
    assert!(after < before / 8, "from {before} to {after} bytes");
    assert_eq!(own.server.verify(&[tip]).unwrap(), []);
}

/// Each fetch brings a delta on the version before, so the chain grows with every update of a node.
#[test]
#[ignore = "release tier"]
fn long_history_has_short_delta_chains() {
    let sandbox = Sandbox::new();
    let own = own_commits(&sandbox, 1_000, 180);
    let node = Store::init(&sandbox.path("node.git")).unwrap();
    own.fetch(&node, own.commits[0], None);
    for pair in own.commits.windows(2) {
        own.fetch(&node, pair[1], Some(pair[0]));
    }
    let done = node.repack(&RepackOptions { min_packs: 2, factor: 1000 }, &[]).unwrap();
    assert_eq!(done.packs_after, 1);
    assert_eq!(node.verify(&[own.commits[179]]).unwrap(), []);
    let pack = node.packs().unwrap()[0].path.with_extension("idx");
    let listing = sandbox.init("any").git(&["verify-pack", "-v", pack.to_str().unwrap()]);
    let depths =
        listing.lines().filter_map(|line| line.strip_prefix("chain length = ")?.split(':').next()?.parse().ok());
    let deepest: u32 = depths.max().unwrap();
    assert!((20..=51).contains(&deepest), "{deepest}");
    // One whole version, and the changes of each line in few deltas.
    assert!(done.bytes < 180 * 600, "{} bytes", done.bytes);
}
