//! The findings about machines that went back in time, or were copied.

use super::{Kind, bad, kinds, topic, warn};

kinds! {
    SERVERS_WENT_BACK = bad("servers-went-back", topic::TARGET,
        "A node is ahead of the servers, which went back in time",
        "Push the lost commits again if you want to keep them. Then run `eccfg cluster new-epoch`, and all nodes follow \
         the servers again.");
    COMMITS_LOST = warn("commits-lost", topic::REPLICAS,
        "A machine has commits that the cluster has lost",
        "In a clone, fetch the commit from that machine, merge it and push. The finding clears with the push, or \
         after a week.");
    SECRET_RESCUED = warn("secret-rescued", topic::SERVICES,
        "A node has saved the value of a secret that the servers have lost",
        "Store the file with `eccfg secret set --exact NAME=FILE`, with `--repo` and the grant that the secret had. If \
         you do not need the value, delete the file on {NODE}.")
        .reported();
    CONFIRMATION_PAUSED = warn("confirmation-paused", topic::ROLLOUT,
        "A restore has paused the confirmation of a commit",
        "Run `eccfg confirm {REV} --repo {REPO}`, or `eccfg rollout abort {REV} --repo {REPO}`.");
    SERVER_NO_MEMBER = bad("server-no-member", topic::READY,
        "The server that answers is no longer a member, and cannot examine the cluster",
        "Run `systemctl disable --now ecconfigd` on {NODE}. Ask a current server with `eccfg doctor --server URL`.");
    SERVER_CLONED = warn("server-cloned", topic::IDENTITY,
        "A copy of a running server is contacting the cluster",
        "Stop the copy, or cut it off from the cluster's network. If it starts while {NODE} is down, the copy takes \
         the original's place.");
}
