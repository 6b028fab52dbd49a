//! The findings about virtual addresses.

use super::{Kind, Reporter, bad, kinds, topic, warn};

kinds! {
    ADDRESS_UNOWNED = bad("address-unowned", topic::ADDRESSES,
        "A virtual address has no owner",
        "On a member, `duravip explain {SUBJECT}` says why each node cannot have it. Fix the cause on one of the \
         nodes.")
        .reported_by(Reporter::Group);
    ADDRESS_CONFLICT = bad("address-conflict", topic::ADDRESSES,
        "Another host answers for a virtual address",
        "Remove the address from that host, which `duravip explain {SUBJECT}` names. `duravip take {SUBJECT}` \
         assigns it anyway.")
        .reported_by(Reporter::Group);
    ADDRESS_UNREACHABLE = bad("address-unreachable", topic::ADDRESSES,
        "The owner of a virtual address does not reach the clients",
        "Repair the owner's link to the clients' network, or its firewall. `duravip explain {SUBJECT}` has the details.")
        .reported_by(Reporter::Group);
    ADDRESS_BLOCKED = warn("address-blocked", topic::ADDRESSES,
        "No other member got through to a port of a virtual address on a node",
        "Open the port in the firewall of {NODE}, and make the service listen on the address. Then run \
         `duravip rebalance`.")
        .reported();
    CHECK_NEVER_PASSED = warn("check-never-passed", topic::ADDRESSES,
        "A new or changed check of a virtual address has not passed, and is ignored",
        "Correct the check {SUBJECT} in `duravip.toml`, or the `health` of its service. `duravip show` on a member \
         says why it fails.")
        .reported_by(Reporter::Group);
    NODE_DRAINED = warn("node-drained", topic::ADDRESSES,
        "An aborted maintenance or departure has left a node drained",
        "When {NODE} can serve again, run `duravip undrain {NODE}` on a member.")
        .reported().shown_after(10);
    ADDRESS_DISPUTED = warn("address-disputed", topic::ADDRESSES,
        "The nodes have different settings for a virtual address",
        "Give {SUBJECT} the same settings in all layers of `duravip.toml`.")
        .reported_by(Reporter::Group);
    ADDRESS_HOOK_FAILING = bad("address-hook-failing", topic::ADDRESSES,
        "A required hook of a virtual address fails",
        "Fix the hook, which is retried automatically. `duravip history` on the owner shows its failures.")
        .reported_by(Reporter::Group);
    ADDRESS_CHECK_FAILING = bad("address-check-failing", topic::ADDRESSES,
        "The service behind a virtual address fails on its owner, and no other node does better",
        "Fix the service on the owner, which `duravip explain {SUBJECT}` names. `duravip rebalance` tries the other \
         nodes again.")
        .reported_by(Reporter::Group);
    HOOK_FAILING = warn("hook-failing", topic::ADDRESSES,
        "A hook of a virtual address has failed",
        "Fix the hook. `duravip history` on {NODE} shows its failures.")
        .reported();
    DURAVIP_NO_LEADER = bad("duravip-no-leader", topic::ADDRESSES,
        "A member of duravip has no leader, so no address moves",
        "Run `systemctl start duravip` on a majority of the members, or fix the network between them. If they are \
         lost for good, delete them from `global/cluster.toml`, and run `duravip recover` on {NODE}.")
        .reported();
    DURAVIP_MEMBER_MISSING = warn("duravip-member-missing", topic::ADDRESSES,
        "A member of duravip is unreachable",
        "Run `systemctl start duravip` on {SUBJECT}, or fix its network. If it should not be a member, give it \
         `duravip = false` in `global/cluster.toml`.")
        .reported_by(Reporter::Group).missing_peer("duravip").sent_after(35);
    DURAVIP_NO_PRIORITY = warn("duravip-no-priority", topic::ADDRESSES,
        "duravip has no real-time priority, so load can move addresses",
        "Give duravip on {NODE} the capability CAP_SYS_NICE, and restart it.")
        .reported();
    DURAVIP_WARNING = warn("duravip-warning", topic::ADDRESSES,
        "duravip has another warning",
        "Fix the problem that the message names. `duravip show` on {NODE} shows all warnings.")
        .reported();
}
