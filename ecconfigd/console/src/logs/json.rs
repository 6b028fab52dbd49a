//! The journals in the JSON of the page. It has what the page shows, which is less than logd answers.

use ec_wire::daemons::logd::{LogStatus, NodeLogs, SubscriberStatus};
use serde::Serializer;
use serde_json::{Value, json};

pub(super) fn nodes<S: Serializer>(nodes: &[NodeLogs], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(nodes.iter().map(node))
}

fn node(node: &NodeLogs) -> Value {
    let logs: Vec<Value> = node.logs.iter().map(log).collect();
    json!({ "node": node.node, "logs": logs, "error": node.error, "notes": node.notes })
}

fn log(log: &LogStatus) -> Value {
    let subscribers: Vec<Value> = log.subscribers.iter().map(subscriber).collect();
    json!({ "log": log.log, "blocked": log.blocked, "full": log.full, "subscribers": subscribers })
}

fn subscriber(subscriber: &SubscriberStatus) -> Value {
    let SubscriberStatus { name, records, bytes, seconds, dropped, .. } = subscriber;
    json!({ "name": name, "records": records, "bytes": bytes, "seconds": seconds, "dropped": dropped })
}
