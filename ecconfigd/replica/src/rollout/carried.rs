//! Reads and replaces the record of what outlasts a rollout.

use crate::entry::{CarriedRecord, NodeName, Op, RepoName, StayingRecord};
use crate::revisions::trees::Heads;
use crate::state::View;

/// Returns a copy of a subcluster's record, without the nodes on which nothing stays any more.
pub(super) fn of(view: &View, subcluster: &RepoName) -> CarriedRecord {
    let mut record = view.carried.get(subcluster).map(|record| record.as_ref().clone()).unwrap_or_default();
    record.staying = staying(view, subcluster).map(|(node, staying)| (node.clone(), staying.clone())).collect();
    record.epoch = view.epoch();
    record
}

/// Returns the operation that stores a record, unless that changes nothing.
pub(super) fn set(view: &View, subcluster: &RepoName, record: CarriedRecord) -> Option<Op> {
    if record == of(view, subcluster) {
        return None;
    }
    let expected = record.version;
    let record = Box::new(CarriedRecord { version: expected + 1, ..record });
    Some(Op::SetCarried { subcluster: subcluster.clone(), expected, record })
}

/// The nodes with services that may run later revisions than all nodes have.
pub(crate) fn staying<'a>(
    view: &'a View,
    subcluster: &RepoName,
) -> impl Iterator<Item = (&'a NodeName, &'a StayingRecord)> + use<'a> {
    let record = view.carried.get(subcluster).filter(|record| record.epoch == view.epoch());
    let usual = view.targets.get(subcluster);
    let nodes = record.into_iter().flat_map(|record| &record.staying);
    nodes.filter(move |(_, staying)| usual.is_some_and(|usual| is_beyond(&staying.reached, &usual.record.repos)))
}

/// What a stopped rollout has left on one node, until all nodes have it.
pub(super) fn staying_on<'a>(view: &'a View, subcluster: &RepoName, node: &NodeName) -> Option<&'a StayingRecord> {
    let record = view.carried.get(subcluster).filter(|record| record.epoch == view.epoch())?;
    let usual = &view.targets.get(subcluster)?.record.repos;
    record.staying.get(node).filter(|staying| is_beyond(&staying.reached, usual))
}

pub(super) fn is_beyond(heads: &Heads, other: &Heads) -> bool {
    heads.iter().any(|(repo, head)| other.get(repo).is_none_or(|other| other.revision < head.revision))
}
