//! Resolves `follow`: the elected address that each following address moves with.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::net::IpAddr;

use super::raw::RawVip;
use crate::location::shortened;

/// The graph of `follow` references.
pub(super) struct Follows<'a> {
    raw: &'a BTreeMap<IpAddr, RawVip>,
    /// Made for the first reference: most documents have none.
    by_name: OnceCell<BTreeMap<&'a str, Vec<IpAddr>>>,
}

impl<'a> Follows<'a> {
    pub(super) fn new(raw: &'a BTreeMap<IpAddr, RawVip>) -> Self {
        Self { raw, by_name: OnceCell::new() }
    }

    pub(super) fn by_name(&self) -> &BTreeMap<&'a str, Vec<IpAddr>> {
        self.by_name.get_or_init(|| {
            let mut by_name: BTreeMap<&str, Vec<IpAddr>> = BTreeMap::new();
            for (address, vip) in self.raw {
                if let Some(name) = &vip.name {
                    by_name.entry(name).or_default().push(*address);
                }
            }
            by_name
        })
    }

    /// The address at the end of the chain of references, which does not follow another.
    pub(super) fn leader_of(&self, address: IpAddr) -> Result<IpAddr, FollowError> {
        let mut chain = vec![address];
        let mut current = address;
        while let Some(target) = self.raw.get(&current).and_then(|vip| vip.follow.as_deref()) {
            current = self.find(target)?;
            if current == address {
                return Err(match chain.len() {
                    1 => FollowError::Itself,
                    _ => FollowError::Cycle(chain),
                });
            }
            // A cycle that does not include this address is reported for its own addresses.
            if chain.contains(&current) || chain.len() > MAX_CHAIN {
                return Err(FollowError::NoLeader(address));
            }
            chain.push(current);
        }
        Ok(current)
    }

    fn find(&self, target: &str) -> Result<IpAddr, FollowError> {
        if let Ok(address) = target.parse::<IpAddr>() {
            return if self.raw.contains_key(&address) {
                Ok(address)
            } else {
                Err(FollowError::UnknownAddress(shortened(target)))
            };
        }
        match self.by_name().get(target).map(Vec::as_slice) {
            Some([address]) => Ok(*address),
            Some(several) => Err(FollowError::Ambiguous { name: shortened(target), count: several.len() }),
            None => Err(FollowError::UnknownName(shortened(target))),
        }
    }
}

/// References that are followed; a longer chain is taken for a mistake.
const MAX_CHAIN: usize = 16;

/// A `follow` reference is invalid.
#[derive(Debug, thiserror::Error)]
pub(super) enum FollowError {
    #[error("an address cannot follow itself")]
    Itself,
    /// The addresses of the cycle, each followed by the next and the last by the first.
    #[error("these addresses follow each other in a cycle: {}", cycle(.0))]
    Cycle(Vec<IpAddr>),
    #[error("{0} follows addresses of which none is elected")]
    NoLeader(IpAddr),
    #[error("\"{0}\" is not among the addresses")]
    UnknownAddress(String),
    #[error("no address is called \"{0}\"")]
    UnknownName(String),
    #[error("{count} addresses are called \"{name}\"; follow one by its address")]
    Ambiguous { name: String, count: usize },
}

fn cycle(addresses: &[IpAddr]) -> String {
    let addresses: Vec<String> = addresses.iter().chain(addresses.first()).map(IpAddr::to_string).collect();
    addresses.join(" → ")
}
