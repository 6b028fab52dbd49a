//! Counts the injected faults by kind: a kind that never occurs tests nothing, however many seeds pass.

use std::collections::BTreeMap;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    Crash,
    /// A power loss while packs are merged.
    CrashInMerge,
    Partition,
    Pause,
    SlowDisk,
    FailingDisk,
    PacketLoss,
    LeaderTransfer,
    ClockAhead,
    ClockBehind,
    /// A machine whose clocks are off by more than 2 %.
    ClockDrift,
    Row,
    Database,
    Log,
    Snapshot,
    DatabaseAndSnapshot,
    Pack,
}

impl Fault {
    /// The faults that must occur within the seeds of one test. Corruption has a test of its own.
    pub(super) const COMMON: [Fault; 11] = [
        Fault::Crash,
        Fault::CrashInMerge,
        Fault::Partition,
        Fault::Pause,
        Fault::SlowDisk,
        Fault::FailingDisk,
        Fault::PacketLoss,
        Fault::LeaderTransfer,
        Fault::ClockAhead,
        Fault::ClockBehind,
        Fault::ClockDrift,
    ];
}

/// How often each fault occurred.
pub(super) type Counts = BTreeMap<Fault, u64>;
