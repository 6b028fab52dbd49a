//! Distribution of the CA's private key: every voter holds a copy, and no other node does.
//!
//! A new voter fetches the key from another voter over their mutually authenticated connection; a node that
//! has lost its vote deletes it. Invariants: a node sends the key only to a member that is a voter in its own
//! view of the group, and deletes its copy only after another voter has confirmed that it holds one. Losing
//! the last copy would mean that the cluster can issue no more certificates.
//!
//! From the first rotation on, a request ends with the certificate of the CA that it is about.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use ec_daemon::identity::Ca;
use ec_daemon::os::files;
use ec_wire::sync::blocking;
use zeroize::Zeroizing;

use crate::ca_keys;
use crate::entry::AuthorityRecord;
use crate::peer::{Client, Method, PeerError, Refusal, RefusalCode, Target};

/// Request: does the callee hold the key? Any server may ask.
const HOLD: &[u8] = b"hold";
/// Request: the key itself.
const GIVE: &[u8] = b"give";
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a node holds no key although it should, or holds one although it should not.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CaKeyError {
    #[error("there is no other voter to fetch the CA's key from")]
    NoVoter,
    #[error("the CA's key could not be fetched")]
    Fetch(#[source] PeerError),
    #[error("the CA's key could not be installed")]
    Install(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error("no other voter confirms that it holds the CA's key, so this node keeps its copy")]
    OnlyCopy,
    #[error("this node's copy of the CA's key could not be deleted")]
    Delete(#[source] Box<dyn std::error::Error + Send + Sync>),
}

/// A node's role as far as the key is concerned.
pub(crate) struct KeyHolder<'a> {
    /// The data directory.
    pub(crate) data: &'a Path,
    /// It is a voter, both in the group's configuration and by its record.
    pub(crate) is_voter: bool,
    /// By its record it is no voter, or it has no record although other members have one.
    pub(crate) must_delete: bool,
    /// The other voters.
    pub(crate) voters: Vec<Target>,
    pub(crate) authority: Option<&'a AuthorityRecord>,
}

type AnyError = Box<dyn std::error::Error + Send + Sync>;

/// Fetches or deletes the keys, whichever is due. Idempotent.
pub(crate) async fn reconcile(holder: &KeyHolder<'_>, client: &Client) -> Result<(), CaKeyError> {
    if holder.is_voter {
        complete(holder, client).await
    } else if holder.must_delete && key_files(holder.data).iter().any(|file| file.exists()) {
        delete(holder, client).await
    } else {
        Ok(())
    }
}

/// Gives a voter the keys that it lacks. A damaged `ca-key.pem` stays, because it may be the last trace of the key.
async fn complete(holder: &KeyHolder<'_>, client: &Client) -> Result<(), CaKeyError> {
    let [current_file, next_file] = key_files(holder.data);
    let rotation = holder.authority.and_then(|authority| authority.rotation.as_ref());
    if let Some(authority) = holder.authority.filter(|_| rotation.is_none() && next_file.exists()) {
        let ca = authority.ca.clone();
        on_disk(holder, move |data| Ok(ca_keys::promote(data, &ca)?)).await.map_err(CaKeyError::Install)?;
    }
    if !current_file.exists() {
        let ca_pem = holder.authority.map(|authority| authority.ca.pem.as_str());
        fetch(holder, client, ca_pem, current_file).await?;
    }
    if let Some(rotation) = rotation {
        let ca_pem = rotation.next.pem.clone();
        if on_disk(holder, move |data| Ok(ca_keys::find(data, &ca_pem)?)).await.is_err() {
            fetch(holder, client, Some(&rotation.next.pem), next_file).await?;
        }
    }
    Ok(())
}

/// Fetches the key of a CA into a file. `None` stands for the CA of `ca.pem`.
async fn fetch(holder: &KeyHolder<'_>, client: &Client, ca_pem: Option<&str>, file: PathBuf) -> Result<(), CaKeyError> {
    let mut failure = CaKeyError::NoVoter;
    for target in &holder.voters {
        match client.call(target, Method::CA_KEY, request(GIVE, ca_pem), CALL_TIMEOUT).await {
            Ok(key) => {
                let key = Zeroizing::new(key.to_vec());
                let ca_pem = ca_pem.map(str::to_owned);
                on_disk(holder, move |data| install(data, ca_pem, &key, &file)).await.map_err(CaKeyError::Install)?;
                tracing::info!("this node is a voter and holds the CA's key now");
                return Ok(());
            }
            Err(error) => failure = CaKeyError::Fetch(error),
        }
    }
    Err(failure)
}

fn install(data: &Path, ca_pem: Option<String>, key: &[u8], file: &Path) -> Result<(), AnyError> {
    let key = std::str::from_utf8(key).map_err(|_| "it is not a PEM file")?;
    let certificate = match ca_pem {
        Some(certificate) => certificate,
        None => std::fs::read_to_string(data.join("ca.pem"))?,
    };
    // Rejects a key that does not belong to the certificate.
    let ca = Ca::from_pem(&certificate, key)?;
    Ok(files::write_atomic(file, ca.key_pem().as_bytes(), 0o600)?)
}

async fn delete(holder: &KeyHolder<'_>, client: &Client) -> Result<(), CaKeyError> {
    let cas: Vec<Option<&str>> = match holder.authority {
        Some(authority) => authority.trusted().map(|ca| Some(ca.pem.as_str())).collect(),
        None => vec![None],
    };
    for ca_pem in cas {
        if !is_held_elsewhere(holder, client, ca_pem).await {
            return Err(CaKeyError::OnlyCopy);
        }
    }
    let removed = on_disk(holder, |data| {
        super::remove_way_back(data)?;
        Ok(key_files(data).iter().try_for_each(|file| files::remove(file))?)
    });
    removed.await.map_err(CaKeyError::Delete)?;
    tracing::info!("this node is no longer a voter: its copy of the CA's key is deleted");
    Ok(())
}

async fn is_held_elsewhere(holder: &KeyHolder<'_>, client: &Client, ca_pem: Option<&str>) -> bool {
    for target in &holder.voters {
        let answer = client.call(target, Method::CA_KEY, request(HOLD, ca_pem), CALL_TIMEOUT).await;
        if answer.is_ok_and(|answer| answer[..] == [1]) {
            return true;
        }
    }
    false
}

fn key_files(data: &Path) -> [PathBuf; 2] {
    [Ca::key_file(data), ca_keys::next_key_file(data)]
}

fn request(verb: &[u8], ca_pem: Option<&str>) -> Bytes {
    [verb, ca_pem.unwrap_or_default().as_bytes()].concat().into()
}

async fn on_disk<T: Send + 'static>(
    holder: &KeyHolder<'_>,
    work: impl FnOnce(&Path) -> Result<T, AnyError> + Send + 'static,
) -> Result<T, AnyError> {
    let data = holder.data.to_owned();
    blocking(move || work(&data)).await?
}

/// Answers [`Method::CA_KEY`]. `voters` are the Raft ids of the voters; `caller` is `None` unless it is a
/// member.
pub(crate) async fn serve(
    data: &Path,
    body: &[u8],
    caller: Option<u64>,
    voters: &BTreeSet<u64>,
) -> Result<Bytes, Refusal> {
    let (verb, ca_pem) = body.split_at(GIVE.len().min(body.len()));
    let data = data.to_owned();
    let ca_pem = String::from_utf8_lossy(ca_pem).into_owned();
    let loaded = blocking(move || if ca_pem.is_empty() { Ca::load(&data) } else { ca_keys::find(&data, &ca_pem) });
    let ca = loaded.await.map_err(Refusal::failed)?;
    match (verb, ca) {
        (HOLD, ca) => Ok(Bytes::copy_from_slice(&[u8::from(ca.is_ok())])),
        (GIVE, _) if !caller.is_some_and(|caller| voters.contains(&caller)) => {
            Err(Refusal::new(RefusalCode::NotMember, "only voters get the CA's key"))
        }
        (GIVE, Ok(ca)) => Ok(Bytes::copy_from_slice(ca.key_pem().as_bytes())),
        (GIVE, Err(_)) => Err(Refusal::new(RefusalCode::Unavailable, "this node does not hold the CA's key")),
        _ => Err(Refusal::bad("unknown request about the CA's key")),
    }
}
