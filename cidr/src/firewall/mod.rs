//! Puts the blocks into nftables: into a table of the daemon's own, and into sets of the user's table.
//!
//! [`Firewall::keep`] compares what the kernel has with what is wanted, and is called several times a second. So it
//! does not matter who removed something, or when.
//!
//! Invariants:
//! * The own table drops only packets of connections that an offender began, and nothing to the cluster's ports on
//!   this machine.
//! * No set has a protected address.
//! * In the user's table, only the two sets are touched, and their declaration stays as it is.

mod kernel;
mod ranges;
mod rules;
mod sets;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cidr_engine::{Block, Timestamp};
use config_documents::schema::cidr::Blocked;

use self::kernel::KernelError;
use self::ranges::Range;
use self::sets::Set;
use crate::block_set::BlockSet;
use crate::settings::Settings;

const TABLE: &str = Blocked::OWN_TABLE;
/// In the data directory while the own table may exist. Without it, a daemon has no reason to ask the kernel.
const MARK_FILE: &str = "firewall";
/// The delay before rules that `nft` has refused are tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// What the kernel should have.
#[derive(Default)]
pub struct Wanted {
    /// The rules of the own table, if there is to be one.
    rules: Option<String>,
    users_table: Option<String>,
    listed: Arc<[Range]>,
    own_blocks: Arc<[Range]>,
    /// Blocks and lists together.
    users_ranges: Arc<[Range]>,
}

impl Wanted {
    pub fn configure(&mut self, settings: &Settings, interfaces: &BlockSet) {
        let blocked = &settings.cidr.blocked;
        self.rules = blocked.firewall.then(|| rules::script(blocked, &settings.cluster_ports));
        self.users_table.clone_from(&blocked.nftables);
        // Without a list of `never`, it is unknown which addresses must be spared.
        let uses_lists = (blocked.firewall || blocked.nftables.is_some()) && settings.missing_lists().is_empty();
        let lists = settings.firewall_lists().filter(|_| uses_lists);
        self.listed = ranges::of_lists(lists, &[settings.protected().blocks(), interfaces.blocks()].concat()).into();
    }

    /// Sets the blocks with their ends. Follows every [`Wanted::configure`].
    pub fn set_blocks(&mut self, blocks: &[(Block, Timestamp)]) {
        let blocks = || blocks.iter().map(|(block, until)| Range::of(*block, *until));
        if self.rules.is_some() {
            self.own_blocks = ranges::union(blocks(), &[]).into();
        }
        if self.users_table.is_some() {
            self.users_ranges = ranges::union(blocks().chain(self.listed.iter().copied()), &[]).into();
        }
    }
}

/// What this daemon has put into the kernel. All methods block.
pub struct Firewall {
    mark: PathBuf,
    may_have_table: bool,
    /// The rules of the own table, and its handle.
    declared: Option<(String, Option<u64>)>,
    /// Why that failed, and when.
    failed: Option<(String, Instant)>,
    blocked: [Set; 2],
    listed: [Set; 2],
    users: Option<[Set; 2]>,
}

impl Firewall {
    /// `data` is the daemon's directory.
    pub fn new(data: &std::path::Path) -> Self {
        let mark = data.join(MARK_FILE);
        let (blocked, listed) = (Set::pair(TABLE, "blocked"), Set::pair(TABLE, "listed"));
        Self { may_have_table: mark.exists(), mark, declared: None, failed: None, blocked, listed, users: None }
    }

    /// Changes what differs. Returns what the kernel lacks, and why.
    pub fn keep(&mut self, wanted: &Wanted, now: Timestamp) -> Vec<String> {
        let mut problems = Vec::from_iter(self.keep_table(wanted.rules.as_deref()).err());
        let has_table = wanted.rules.is_some() && problems.is_empty();
        if let Some(former) = self.users.take_if(|[set, _]| Some(&set.table) != wanted.users_table.as_ref()) {
            problems.extend(former.iter().filter_map(|set| Some(set.empty(false).err()?.to_string())));
        }
        if let Some(table) = &wanted.users_table {
            self.users.get_or_insert_with(|| Set::pair(table, "cidr_blocked"));
        }
        // Lists come last, because large ones take a while.
        let blocked = self.blocked.iter_mut().filter(|_| has_table).map(|set| (set, &wanted.own_blocks));
        let users = self.users.iter_mut().flatten().map(|set| (set, &wanted.users_ranges));
        let listed = self.listed.iter_mut().filter(|_| has_table).map(|set| (set, &wanted.listed));
        for (set, ranges) in blocked.chain(users).chain(listed) {
            problems.extend(set.keep(ranges, now).err().map(|error| error.to_string()));
        }
        problems.dedup();
        problems
    }

    /// Says so if no rule can use the user's sets, as after a typing error in the table's name.
    pub fn lacks_rules(&self) -> Option<String> {
        let table = &self.users.as_ref()?[0].table;
        kernel::rule_count(table).is_ok_and(|count| count == 0).then(|| format!("the table inet {table} has no rule"))
    }

    fn keep_table(&mut self, rules: Option<&str>) -> Result<(), String> {
        if let Some((problem, _)) = self.failed.as_ref().filter(|(_, at)| at.elapsed() < RETRY_INTERVAL) {
            return Err(problem.clone());
        }
        let result = match rules {
            Some(rules) => self.declare(rules),
            None => self.remove_table(),
        };
        let result = result.map_err(|error| error.to_string());
        self.failed = result.clone().err().map(|problem| (problem, Instant::now()));
        result
    }

    fn declare(&mut self, rules: &str) -> Result<(), KernelError> {
        let handle = kernel::table(TABLE)?;
        let is_known = self.declared.as_ref().is_some_and(|known| known.0 == rules && known.1 == handle);
        if is_known && kernel::rule_count(TABLE)? == rules::count(rules) {
            return Ok(());
        }
        if !std::mem::replace(&mut self.may_have_table, true)
            && let Err(error) = std::fs::write(&self.mark, "")
        {
            tracing::warn!(%error, "cannot note that the firewall table exists; it may stay after a crash");
        }
        let sets: String = self.blocked.iter().chain(&self.listed).map(Set::declaration).collect();
        kernel::run(&format!("add table inet {TABLE}\n{sets}{rules}"))?;
        tracing::info!(table = TABLE, "the firewall table is in place");
        self.declared = Some((rules.to_owned(), kernel::table(TABLE)?));
        Ok(())
    }

    fn remove_table(&mut self) -> Result<(), KernelError> {
        if !self.may_have_table {
            return Ok(());
        }
        if kernel::table(TABLE)?.is_some() {
            kernel::run(&format!("delete table inet {TABLE}\n"))?;
        }
        (self.may_have_table, self.declared) = (false, None);
        let _ = std::fs::remove_file(&self.mark);
        Ok(())
    }

    /// Removes the own table, and the blocks that would not end without this daemon.
    pub fn stop(mut self) -> Result<(), KernelError> {
        let removed = self.remove_table();
        self.users.iter().flatten().try_for_each(|set| set.empty(true)).and(removed)
    }
}
