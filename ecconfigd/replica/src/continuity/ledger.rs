//! What a member knows about its own past and the others', and what follows from it. It reads no clock and no disk.
//!
//! Two things show that a member went back. Its leader finds that it lacks an entry which it has acknowledged. Or
//! another member remembers a higher [`Mark`] than the one that it has started with, which also covers votes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::raft::{LogId, Vote};

/// A clone calls once a second. It has ended if it was not heard for so long.
const CLONE_SILENCE: Duration = Duration::from_secs(10);

/// Why no message of Raft is exchanged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Barred {
    #[error("the servers have not compared their histories yet")]
    NotCompared,
    #[error("the other server went back in time")]
    OtherWentBack,
    #[error("the two servers have different histories")]
    OtherHistory,
    #[error("the candidate lacks entries that a running voter has applied")]
    CandidateBehind,
    #[error(
        "it went back in time, as to a snapshot of its machine, and is rebuilt once the other voters are a majority"
    )]
    WentBack,
    #[error("it has changes that the majority has forgotten, and is rebuilt once the other voters have a leader")]
    Diverged,
    #[error("it is a copy of the server that runs at {0}; stop it, or cut it off from the cluster's network")]
    Clone(String),
}

/// How much one run of a server has made durable: the sequence number of its log's records, which never decreases.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Mark {
    pub run: u64,
    pub sequence: u64,
}

/// Who has to agree to a commit.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Voters {
    /// Two during a change of the membership.
    pub sets: Vec<BTreeSet<u64>>,
    /// Those that have been rebuilt under another id, and will never answer again.
    pub superseded: BTreeSet<u64>,
}

/// What a member says to another one.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Statement {
    pub mark: Mark,
    pub went_back: bool,
    /// It went back before this run, and goes on because the group needs it.
    pub is_excused: bool,
    pub voters: Voters,
    pub about_you: Option<Opinion>,
}

/// The result of a comparison with one run of the recipient.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Opinion {
    run: u64,
    differs: bool,
    went_back: bool,
    /// The newest mark that the sender remembers of the recipient.
    mark: Mark,
    /// The sender has received the recipient's opinion in turn.
    has_yours: bool,
}

/// What the recipient of a statement has found out itself.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Assessment {
    pub applied: Option<LogId>,
    pub differs: bool,
    /// The sender may be a voter. No other member's word takes a server out of service.
    pub is_trusted: bool,
    /// The sender has been rebuilt under another id.
    pub is_superseded: bool,
}

#[derive(Debug, Default)]
struct Member {
    /// The run that was compared last.
    run: Option<u64>,
    /// Its opinion about this run of ours.
    opinion: Option<Opinion>,
    mark: Mark,
    went_back: bool,
    differs: bool,
    answers: bool,
    is_trusted: bool,
    applied: Option<LogId>,
    voters: Voters,
    /// The highest index that it has acknowledged to this leader.
    acknowledged: Option<(Vote, u64)>,
}

#[derive(Debug, Default)]
pub(super) struct Ledger {
    raft_id: u64,
    /// This run, and the sequence number that it has found on the disk.
    start: Mark,
    /// False for a new member.
    compares_first: bool,
    /// All voters were asked once since the start, or have had their time to answer.
    has_asked: bool,
    /// No other process answers at this member's recorded address.
    is_seat_checked: bool,
    went_back: bool,
    is_excused: bool,
    /// The address of the server that this one is a copy of.
    original: Option<String>,
    voters: Voters,
    members: BTreeMap<u64, Member>,
    /// By node: the address of its copy, and when that was heard.
    clones: BTreeMap<String, (String, Duration)>,
}

impl Voters {
    fn have_majority(&self, counts: impl Fn(u64) -> bool) -> bool {
        let counts = |id: &&u64| !self.superseded.contains(id) && counts(**id);
        self.sets.iter().all(|set| 2 * set.iter().filter(counts).count() > set.len())
    }

    fn contain(&self, id: u64) -> bool {
        self.sets.iter().any(|set| set.contains(&id)) && !self.superseded.contains(&id)
    }
}

impl Member {
    fn is_sound(&self) -> bool {
        !self.went_back && !self.differs
    }

    fn can_vouch(&self) -> bool {
        self.answers && self.is_trusted && self.is_sound()
    }
}

impl Ledger {
    pub(super) fn new(raft_id: u64, run: u64, sequence: u64, compares_first: bool) -> Self {
        Self { raft_id, start: Mark { run, sequence }, compares_first, ..Self::default() }
    }

    pub(super) fn run(&self) -> u64 {
        self.start.run
    }

    pub(super) fn run_of(&self, id: u64) -> Option<u64> {
        self.members.get(&id)?.run
    }

    pub(super) fn admit(&self, id: u64) -> Result<(), Barred> {
        self.trouble().map_or(Ok(()), Err)?;
        match self.members.get(&id) {
            Some(member) if member.differs => Err(Barred::OtherHistory),
            Some(member) if member.went_back => Err(Barred::OtherWentBack),
            Some(member) if member.opinion.is_some() => Ok(()),
            _ if self.compares_first => Err(Barred::NotCompared),
            _ => Ok(()),
        }
    }

    /// A candidate that lacks a committed entry can only win with voters that went back.
    pub(super) fn admit_vote(&self, id: u64, candidate: Option<LogId>) -> Result<(), Barred> {
        self.admit(id)?;
        if self.compares_first && !self.has_asked {
            return Err(Barred::NotCompared);
        }
        let mut voters = self.members.iter().filter(|(id, member)| member.can_vouch() && member.voters.contain(**id));
        if voters.any(|(_, voter)| voter.applied > candidate) { Err(Barred::CandidateBehind) } else { Ok(()) }
    }

    pub(super) fn trouble(&self) -> Option<Barred> {
        if let Some(address) = &self.original {
            return Some(Barred::Clone(address.clone()));
        }
        if self.went_back {
            return Some(Barred::WentBack);
        }
        let outvote = |set: &BTreeSet<u64>| 2 * set.iter().filter(|id| self.differs(**id)).count() > set.len();
        self.voters.sets.iter().any(outvote).then_some(Barred::Diverged)
    }

    /// Whether both members have the other's opinion.
    pub(super) fn is_settled(&self, id: u64) -> bool {
        self.members.get(&id).and_then(|member| member.opinion).is_some_and(|opinion| opinion.has_yours)
    }

    pub(super) fn differs(&self, id: u64) -> bool {
        self.members.get(&id).is_some_and(|member| member.differs)
    }

    pub(super) fn is_sound(&self, id: u64) -> bool {
        self.members.get(&id).is_none_or(Member::is_sound)
    }

    /// Whether the sound voters that answer are a majority without this one.
    pub(super) fn can_spare(&self, spared: u64) -> bool {
        let counts = |id| id == self.raft_id || self.members.get(&id).is_some_and(Member::can_vouch);
        self.trouble().is_none() && self.voters.have_majority(|id| id != spared && counts(id))
    }

    /// Whether this member gives up its data at the word of another one. That one may have gone back to the time when
    /// it was the only voter, and commit alone.
    pub(super) fn yields_to(&self, id: u64) -> bool {
        let has_ally = self.members.iter().any(|(id, member)| member.can_vouch() && self.voters.contain(*id));
        !(self.differs(id) && has_ally && self.can_spare(id))
    }

    /// `sequence` is that of this member's log now.
    pub(super) fn statement(&self, to: u64, sequence: u64) -> Statement {
        let about_you = self.members.get(&to).and_then(|member| {
            let Member { differs, went_back, mark, .. } = *member;
            Some(Opinion { run: member.run?, differs, went_back, mark, has_yours: member.opinion.is_some() })
        });
        let mark = Mark { run: self.run(), sequence };
        Statement {
            mark,
            went_back: self.went_back,
            is_excused: self.is_excused,
            voters: self.voters.clone(),
            about_you,
        }
    }

    pub(super) fn receive(&mut self, from: u64, said: &Statement, found: Assessment, sequence: u64) {
        let opinion = said.about_you.filter(|opinion| opinion.run == self.start.run);
        let member = self.members.entry(from).or_default();
        if member.run.replace(said.mark.run) != Some(said.mark.run) {
            member.opinion = None;
            member.differs = false;
            if said.is_excused {
                member.went_back = false;
                member.acknowledged = None;
                member.mark = said.mark;
            }
        }
        member.answers = true;
        member.is_trusted = found.is_trusted;
        member.applied = found.applied;
        member.voters = said.voters.clone();
        member.went_back |= said.went_back || found.is_superseded;
        member.differs |= found.differs || opinion.is_some_and(|opinion| opinion.differs);
        if let Some(opinion) = opinion {
            member.opinion = Some(opinion);
            // The mark of a former run stays until the present one has been shown it.
            if opinion.has_yours && (member.mark.run != said.mark.run || member.mark.sequence < said.mark.sequence) {
                member.mark = said.mark;
            }
            // A server of a lost history remembers everything that the majority has forgotten.
            if found.is_trusted && !member.differs {
                let own = if opinion.mark.run == self.start.run { sequence } else { self.start.sequence };
                self.went_back |= opinion.went_back || opinion.mark.sequence > own;
            }
        }
        if self.went_back && self.is_indispensable() {
            self.excuse(sequence);
        }
    }

    /// Whether the other voters could not rebuild this one even if all of them ran.
    fn is_indispensable(&self) -> bool {
        // Its own membership is as old as its snapshot.
        let newest = self.members.values().filter(|member| member.can_vouch()).max_by_key(|member| member.applied);
        let voters = newest.map_or(&self.voters, |member| &member.voters);
        voters.contain(self.raft_id) && !voters.have_majority(|id| id != self.raft_id && self.is_sound(id))
    }

    /// Goes on as another run, so that no opinion about the former one counts.
    fn excuse(&mut self, sequence: u64) {
        tracing::warn!(
            "this server went back in time; it catches up as it is, because there is no majority without it"
        );
        self.start = Mark { run: self.start.run.wrapping_add(1), sequence };
        self.went_back = false;
        self.is_excused = true;
        self.members.values_mut().for_each(|member| member.opinion = None);
    }

    pub(super) fn note_silence(&mut self, id: u64) {
        self.members.entry(id).or_default().answers = false;
    }

    /// The highest index that a follower has acknowledged under this vote.
    pub(super) fn acknowledged(&self, id: u64, vote: Vote) -> Option<u64> {
        self.members.get(&id)?.acknowledged.filter(|(known, _)| *known == vote).map(|(_, index)| index)
    }

    pub(super) fn note_acknowledged(&mut self, id: u64, vote: Vote, index: u64) {
        let index = self.acknowledged(id, vote).map_or(index, |known| known.max(index));
        self.members.entry(id).or_default().acknowledged = Some((vote, index));
    }

    pub(super) fn note_went_back(&mut self, id: u64) {
        self.members.entry(id).or_default().went_back = true;
    }

    pub(super) fn set_voters(&mut self, voters: Voters) {
        self.voters = voters;
    }

    pub(super) fn compare_first(&mut self) {
        self.compares_first = true;
    }

    pub(super) fn note_all_asked(&mut self) {
        self.has_asked = true;
    }

    pub(super) fn note_seat_checked(&mut self) {
        self.is_seat_checked = true;
    }

    /// This server is a copy. It stays one when the original stops, which may only be restarting.
    pub(super) fn note_original(&mut self, address: String) {
        self.original = Some(address);
    }

    pub(super) fn holds_seat(&self) -> bool {
        let has_opinion = |id| id == self.raft_id || self.is_settled(id);
        self.is_seat_checked && self.trouble().is_none() && self.voters.have_majority(has_opinion)
    }

    pub(super) fn note_clone(&mut self, node: &str, address: String, now: Duration) {
        self.clones.insert(node.to_owned(), (address, now));
    }

    pub(super) fn clones(&self, now: Duration) -> Vec<(String, String)> {
        let running = self.clones.iter().filter(|(_, (_, heard))| now.saturating_sub(*heard) < CLONE_SILENCE);
        running.map(|(node, (address, _))| (node.clone(), address.clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::log_id;

    /// A voter of three that has just started, with so many records and applied entries.
    fn started(raft_id: u64, run: u64, sequence: u64) -> Ledger {
        let mut ledger = Ledger::new(raft_id, run, sequence, true);
        ledger.set_voters(Voters { sets: vec![[1, 2, 3].into()], superseded: BTreeSet::new() });
        ledger.note_all_asked();
        ledger
    }

    fn tell(from: &Ledger, to: &mut Ledger, found: Assessment) {
        let said = from.statement(to.raft_id, from.start.sequence);
        let applied = Some(log_id(1, 1, from.start.sequence));
        to.receive(from.raft_id, &said, Assessment { applied, ..found }, to.start.sequence);
    }

    fn compare_as(one: &mut Ledger, other: &mut Ledger, found: Assessment) {
        for _ in 0..2 {
            tell(one, other, found);
            tell(other, one, found);
        }
    }

    fn compare(one: &mut Ledger, other: &mut Ledger) {
        compare_as(one, other, Assessment { is_trusted: true, ..Assessment::default() });
    }

    /// Voter 1, which has seen voter 2 with 20 records.
    fn observer() -> Ledger {
        let mut observer = started(1, 100, 20);
        compare(&mut started(2, 200, 20), &mut observer);
        observer
    }

    #[test]
    fn rebuild_waits_for_a_majority_of_others() {
        let mut observer = observer();
        // Another start does not end it.
        for run in [300, 400] {
            let mut restored = started(2, run, 10);
            assert_eq!(restored.admit(1), Err(Barred::NotCompared));
            compare(&mut restored, &mut observer);
            assert_eq!((restored.admit(1), observer.admit(2)), (Err(Barred::WentBack), Err(Barred::OtherWentBack)));
            assert!(!observer.can_spare(2));
        }
        compare(&mut started(3, 500, 20), &mut observer);
        assert!(observer.can_spare(2));
    }

    #[test]
    fn learner_and_lost_history_convict_no_voter() {
        for found in [Assessment::default(), Assessment { is_trusted: true, differs: true, ..Assessment::default() }] {
            let mut restored = started(2, 300, 10);
            compare_as(&mut restored, &mut observer(), found);
            assert_eq!((restored.trouble(), restored.is_excused), (None, false));
        }
    }

    #[test]
    fn candidate_needs_what_running_voters_applied() {
        let mut voter = started(2, 200, 10);
        compare(&mut voter, &mut started(1, 100, 20));
        compare(&mut voter, &mut started(3, 300, 10));
        assert_eq!(voter.admit_vote(3, Some(log_id(1, 1, 10))), Err(Barred::CandidateBehind));
        assert_eq!(voter.admit_vote(1, Some(log_id(1, 1, 20))), Ok(()));
        voter.note_silence(1);
        assert_eq!(voter.admit_vote(3, Some(log_id(1, 1, 10))), Ok(()));
    }
}
