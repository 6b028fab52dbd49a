//! What the event loop records in the history, with the reasons that only the leader knows: it sends them to
//! the other members.

use std::collections::BTreeSet;
use std::net::IpAddr;

use duravip_core::{MemberId, Time};

use super::Engine;
use crate::daemon::peers::transport::LongMessage;
use crate::daemon::status::reasons::{self, Description};
use crate::daemon::status::state_text;

/// A member with this many wrong keys in a row has another key. A few are normal while keys are exchanged.
const WRONG_KEYS: u64 = 20;

impl Engine {
    /// Records which addresses have moved and why, or waits for the leader's description.
    pub(super) fn describe_moves(&mut self, now: Time, owners: u64) {
        let description = Description { owners, lines: self.pending.moves.describe(&self.member, now) };
        let me = self.member.id();
        if description.lines.is_empty() {
            return;
        }
        if self.member.leadership().is_some_and(|term| term.leader != me) {
            return self.pending.moves.wait_for_leader(now, description);
        }
        self.send_to_all(now, &LongMessage::Moves(description.clone()));
        self.record_all("owner", description.lines);
    }

    fn send_to_all(&mut self, now: Time, message: &LongMessage) {
        let me = self.member.id();
        for member in self.pending.present.iter().filter(|member| **member != me) {
            self.transport.send_long(now, *member, message);
        }
    }

    pub(super) fn record_all(&self, what: &'static str, lines: Vec<String>) {
        lines.into_iter().for_each(|line| self.history.record(what, line));
    }

    /// Records members whose datagrams are rejected for their key: to both sides the other one is just gone.
    pub(super) fn report_wrong_keys(&mut self) {
        for (member, contact) in self.transport.contacts() {
            if contact.wrong_key >= WRONG_KEYS && self.pending.wrong_keys.insert(member) {
                let name = self.name(member);
                let line = if contact.lacks_key {
                    format!("{name} is ignored: no key was derived with it over TCP yet")
                } else {
                    format!("{name} sends datagrams with a wrong key")
                };
                self.history.record("wrong-key", line);
            } else if contact.wrong_key == 0 {
                self.pending.wrong_keys.remove(&member);
            }
        }
    }

    /// Reports changed problems to the history and the hooks; only the leader knows them. A new leader starts
    /// by reporting all current problems: changes during the election are not lost, and some may be reported
    /// twice.
    pub(super) fn report_problems(&mut self, at: Time) {
        let known = self.member.known_versions();
        if known == self.pending.known {
            return;
        }
        self.pending.known = known;
        let problems = self.member.problems(at).unwrap_or_default();
        let before = std::mem::replace(&mut self.pending.problems, problems);
        if self.pending.known.is_none() {
            return;
        }
        let now = &self.pending.problems;
        let addresses: BTreeSet<&IpAddr> = before.keys().chain(now.keys()).collect();
        let changed = addresses.into_iter().filter(|address| before.get(*address) != now.get(*address));
        let changed: Vec<(IpAddr, &str)> =
            changed.map(|address| (*address, state_text(now.get(address).copied()))).collect();
        if changed.is_empty() {
            return;
        }
        let lines = reasons::states(&self.member, at, &changed);
        self.send_to_all(at, &LongMessage::States(lines.clone()));
        self.record_all("state", lines);
        self.hooks.state(&changed);
    }

    /// Notifies new members of the problems that the others have in their history.
    pub(super) fn send_problems(&mut self, now: Time, members: &[MemberId]) {
        let me = self.member.id();
        let states = self.pending.problems.iter().map(|(address, problem)| (*address, state_text(Some(*problem))));
        let states: Vec<(IpAddr, &str)> = states.collect();
        if states.is_empty() || !self.is_leader(me) {
            return;
        }
        let message = LongMessage::States(reasons::states(&self.member, now, &states));
        for member in members.iter().filter(|member| **member != me) {
            self.transport.send_long(now, *member, &message);
        }
    }
}
