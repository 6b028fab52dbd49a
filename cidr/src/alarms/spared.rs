//! The addresses that alarms spare without being told: private networks, and the clients of recent logins.
//!
//! Invariants:
//! * A login spares only its client. The network around it counts and is blocked as usual.
//! * Of two logins of a client, the later one counts. So nodes may exchange them in any order, and repeatedly.
//!
//! Non-goal: restricting blocks made by hand. An operator must be able to block a client that has stolen a password.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;

use cidr_engine::{Address, Block, Family, Timestamp};
use serde::{Deserialize, Serialize};

use super::{MAX_AHEAD_S, is_translated};
use crate::block_set::BlockSet;

/// How long a login spares its client.
const RECENT_S: i64 = 7 * 86_400;
/// A mail client logs in every few minutes. Only a login that is so much later than the known one replaces it.
const RENEWAL_S: i64 = 3_600;
/// About 2 MB in the saved state. Beyond it, the older half is forgotten.
const MAX_CLIENTS: usize = 50_000;
/// This node's logins that wait for other nodes. A node that misses older ones gets them when it next asks for all.
const MAX_OWN: usize = 10_000;

/// A successful login.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Login {
    pub address: IpAddr,
    pub time: Timestamp,
}

#[derive(Debug, Default)]
pub struct Spared {
    /// Empty with `block_private`.
    private: BlockSet,
    /// The time of each client's last login. No client contains another.
    clients: BTreeMap<Block, Timestamp>,
    /// The newest logins that this node has seen, and the number of all that it has seen.
    own: VecDeque<Login>,
    own_count: u64,
}

impl Spared {
    pub fn configure(&mut self, block_private: bool) {
        self.private =
            if block_private { BlockSet::default() } else { BlockSet::from_iter(ec_blocks::private_networks()) };
    }

    /// Adds a login. Other nodes learn it from this one if it `is_own`. Returns true if its client was not spared yet.
    pub fn add(&mut self, login: Login, is_own: bool, now: Timestamp) -> bool {
        let client = client_of(login.address.to_canonical().into());
        let known = self.last_login(&client, now);
        if !is_recent(login.time, now) || known.is_some_and(|known| login.time < known + RENEWAL_S) {
            return false;
        }
        if self.clients.len() >= MAX_CLIENTS {
            self.forget_older_half();
        }
        self.clients.insert(client, login.time);
        if is_own {
            if self.own.len() >= MAX_OWN {
                self.own.pop_front();
            }
            self.own.push_back(login);
            self.own_count += 1;
        }
        known.is_none()
    }

    /// True if all addresses of a block are spared.
    pub fn covers(&self, block: &Block, now: Timestamp) -> bool {
        let client = client_of(first_of(block));
        self.private.covers(block) || (client.contains(block) && self.last_login(&client, now).is_some())
    }

    /// Returns the parts of a network that have no client of a recent login, in ascending order.
    pub fn remainder_of(&self, network: Block, now: Timestamp) -> Vec<Block> {
        let inside = self.clients.range(network..).take_while(|(client, _)| network.contains(client));
        let recent = inside.filter(|(_, time)| is_recent(**time, now)).map(|(client, _)| *client);
        BlockSet::from_iter(recent).remainder_of(network)
    }

    /// Forgets the logins that are no longer recent. Returns true if there were any.
    pub fn forget_old(&mut self, now: Timestamp) -> bool {
        let before = self.clients.len();
        self.clients.retain(|_, time| is_recent(*time, now));
        self.clients.len() < before
    }

    /// The last login of each client, on any node.
    pub fn logins(&self) -> Vec<Login> {
        self.clients.iter().map(|(client, time)| Login { address: first_of(client).into(), time: *time }).collect()
    }

    pub fn clients(&self) -> usize {
        self.clients.len()
    }

    /// The number of this node's last login.
    pub fn own_count(&self) -> u64 {
        self.own_count
    }

    /// This node's logins behind a number, and the number of the last one.
    pub fn own_after(&self, after: u64) -> (Vec<Login>, u64) {
        let new = usize::try_from(self.own_count.saturating_sub(after)).unwrap_or(usize::MAX);
        (self.own.range(self.own.len().saturating_sub(new)..).copied().collect(), self.own_count)
    }

    fn last_login(&self, client: &Block, now: Timestamp) -> Option<Timestamp> {
        self.clients.get(client).copied().filter(|time| is_recent(*time, now))
    }

    fn forget_older_half(&mut self) {
        let mut by_time: Vec<(Timestamp, Block)> = self.clients.iter().map(|(client, time)| (*time, *client)).collect();
        by_time.sort_unstable();
        for (_, client) in &by_time[..by_time.len() / 2] {
            self.clients.remove(client);
        }
    }
}

/// True if a block has more than one client.
pub fn is_network(block: &Block) -> bool {
    !client_of(first_of(block)).contains(block)
}

/// A machine changes its IPv6 address within its /64 every day.
fn client_of(address: Address) -> Block {
    if address.family() == Family::V4 || is_translated(address) {
        return address.into();
    }
    Block::new(Family::V6, address.number(), 64)
}

fn first_of(block: &Block) -> Address {
    Address::from_number(block.family(), block.first())
}

/// A time in the future would spare its client for too long.
fn is_recent(time: Timestamp, now: Timestamp) -> bool {
    now - RECENT_S < time && time <= now + MAX_AHEAD_S
}
