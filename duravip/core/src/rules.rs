//! Mutation switch: a test disables one rule of the protocol to show that the simulation detects the
//! violation. Outside tests every rule is enforced, and the compiler removes the checks.

/// The rules that mutation tests disable, one at a time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[cfg_attr(not(test), allow(dead_code))]
pub(crate) enum Rule {
    /// When its lease expires, an owner removes all its addresses before it accepts a new lease.
    ReleaseOnExpiry,
    /// The addresses of a silent member are reassigned only after its lease must have expired.
    WaitForExpiry,
    /// A version that reassigns addresses of a silent member is committed only after that member must have
    /// removed them.
    CommitAfterRemoval,
    /// A new leader waits until the leases granted by its predecessor have expired.
    WaitForInheritedLeases,
    /// That wait begins when the last of its voters became free to vote, not when it did itself.
    WaitFromLastPromise,
    /// An owner acquires an address only once the version that assigns it is committed.
    CommitBeforeAcquire,
    /// No lease outlives the time that a successor of the leader waits for.
    LeaseWithinLeadership,
    /// A member acknowledges a release only after the kernel has removed the address.
    ReleaseBeforeAck,
    /// A moving address is reassigned only after its previous owner has acknowledged the release.
    ReleaseBeforeAcquire,
    /// A voter grants no vote to another candidate while its promise runs.
    KeepPromise,
    /// A heartbeat extends the leadership only by the promise that it has asked for, even if leases have grown since.
    LeadWithinPromise,
    /// A voter that voted in a term follows no leader of an earlier one. Otherwise its acknowledgement
    /// extends a leadership that its vote for another candidate has ended. It reports its higher term
    /// instead, and the leader is elected again in a still higher one.
    RejectStaleTerm,
    /// A restarted voter knows in which terms it may have voted.
    PersistVote,
    /// A restarted voter grants no votes until the promises of its previous incarnation have expired; one
    /// that lost its disk neither sends nor processes any message of the group until then.
    QuietAfterRestart,
    /// The set of voters changes by joint consensus: the transition needs a quorum of the old and of the new
    /// set.
    JointConsensus,
    /// While leases granted with a longer timing may still run, a leader waits for the longer one.
    WaitForLongestLease,
    /// A new leader also waits for the leases of members that have left the configuration.
    WaitForFormerMembers,
    /// Assignments of an earlier term are acted upon only once the new leader knows every holder of an
    /// address. Otherwise a leader with an older table, elected by a voter that lost its newer one in a
    /// crash, acquires addresses that the newer table had assigned.
    RecoverHoldersFirst,
    /// A lease never exceeds the bound that the leader recorded when it received the acknowledgement from
    /// which the lease runs. Otherwise a configuration with longer leases extends one that the leader already
    /// considers expired.
    LeaseWithinBound,
    /// A member acts only on a table at least as new as the newest version named in a heartbeat.
    CurrentTable,
    /// A departure message applies only to the incarnation that it names: the next one may have addresses.
    /// Only a successor in the next term relies on the departure of a leader.
    DepartureNamesRun,
    /// A new leader assigns addresses only after it has the reports of all members that are alive, not just
    /// of those whose messages arrived first. Otherwise it knows of no eligible member but itself, takes all
    /// free addresses, and rebalancing moves some of them again.
    CollectReportsFirst,
    /// A tenure is stored before its `acquired` runs, so that its `released` runs after a crash.
    RecordTenures,
    /// A planned move waits for the required hooks of the previous owner.
    WaitForHooks,
    /// After any other move, the owner repeats its required hooks once those of the previous one have timed out.
    RepeatAfterTimeout,
    /// A required hook that ends on a former owner makes the present one repeat its own.
    ReportLateHooks,
    /// While required hooks fail everywhere, the address rests with the member to which the provider still points.
    RestAtLastSuccess,
    /// A new check takes no address from its owner before it has a result there.
    KeepUntilTested,
    /// A check that is new to an address is ignored until it has passed.
    IgnoreUntilPassed,
    /// A result counts only while the member's configuration has the check, and says what its failure means.
    ResultsFollowConfig,
    /// Soft checks move an address only by results and weights that both members have.
    CompareLikeWithLike,
    /// A new follower waits until the owner of its unit knows it.
    FollowersWaitForOwner,
    /// A new address gets its owner once all members could have it.
    PlaceNewAddressesOnce,
    /// The voters change once a majority of the new ones runs.
    AwaitNewMajority,
    /// An address is served while its new name reaches the members.
    ServeWhileRenamed,
    /// A leader of an earlier generation is told the new voters, and never the new term.
    DeposeEarlierGeneration,
}

#[inline]
pub(crate) fn enforced(rule: Rule) -> bool {
    #[cfg(test)]
    return !broken::is(rule);
    #[cfg(not(test))]
    {
        let _ = rule;
        true
    }
}

#[cfg(test)]
pub(crate) mod broken {
    use super::Rule;
    use std::cell::Cell;

    thread_local! {
        static BROKEN: Cell<Option<Rule>> = const { Cell::new(None) };
    }

    /// Runs `run` on this thread with one rule disabled.
    pub(crate) fn with<T>(rule: Option<Rule>, run: impl FnOnce() -> T) -> T {
        let before = BROKEN.replace(rule);
        let result = run();
        BROKEN.set(before);
        result
    }

    pub(super) fn is(rule: Rule) -> bool {
        BROKEN.get() == Some(rule)
    }
}
