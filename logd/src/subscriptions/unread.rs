//! Subscribers that no manager and no sink can read as. They keep their records up to `max_backlog`, and with
//! `at_limit = "block"` they stop the log.
//!
//! `master` is the usual one: a log that names its subscribers for the first time keeps it.

use config_documents::schema::logd::Logd;

use crate::wire::protocol::LogStatus;

/// The daemon of counts reads journals in place under this name, and confirms at the end of a window.
pub(crate) const COUNTS: &str = "cidr";

/// The subscribers without a reader on a node: each with its log, and a sentence for the operator.
pub fn unread(logd: &Logd, node: &str, logs: &[LogStatus]) -> Vec<((String, String), String)> {
    let mut found = Vec::new();
    for log in logs {
        let has = |name: &str| log.subscribers.iter().any(|one| one.name == name);
        for one in &log.subscribers {
            // Some programs read the journal itself: a subscriber that is up to date has a reader.
            let has_reader = one.name == COUNTS || one.records == 0 || one.reader.is_some();
            if has_reader || logd.reader_of(node, &log.log, &one.name, has).is_some() {
                continue;
            }
            let (log, name) = (&log.log, &one.name);
            let configured = logd.logs.get(log).is_some_and(|settings| settings.subscribers.contains(name));
            let first = if configured { format!("take it out of log.{log}.subscribers, then ") } else { String::new() };
            let text = format!(
                "{log}: no manager and no sink reads as {name}, and its lines are kept up to max_backlog. `logd read {log} --subscriber {name}` \
                 gives them to a program; if there is none, {first}`logd subscriber remove {name} --log {log}` ends that"
            );
            found.push(((log.clone(), name.clone()), text));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::protocol::SubscriberStatus;

    fn log(subscribers: &[&str]) -> LogStatus {
        let status = |name: &&str| SubscriberStatus {
            name: (*name).into(),
            next: 1,
            records: 1,
            bytes: 1,
            seconds: 1,
            dropped: 0,
            reader: None,
        };
        LogStatus {
            log: "a".into(),
            configured: true,
            bytes: 1,
            first: 1,
            next: 2,
            cut_lines: 0,
            full: false,
            blocked: false,
            max_backlog: 1000,
            subscribers: subscribers.iter().map(status).collect(),
        }
    }

    fn names(conf: &str, subscribers: &[&str]) -> Vec<String> {
        let files = config_documents::MemoryFiles::from_texts([("default/logd.toml", conf)]);
        let logd: Logd = config_documents::NodeConf::read(&files, "n1", None)
            .and_then(|conf| conf.load())
            .expect("a valid configuration");
        unread(&logd, "n1", &[log(subscribers)]).into_iter().map(|((_, name), _)| name).collect()
    }

    #[test]
    fn only_subscribers_without_any_reader_are_named() {
        let own = "[log.a]\nsubscribers = [\"m1\"]\n[managers.m1]\n";
        assert_eq!(names(own, &["m1"]), [""; 0]);
        assert_eq!(names(own, &["m1", "master"]), ["master"], "m1 reads as itself");
        assert_eq!(names(own, &["master"]), [""; 0], "m1 reads as master until it has a subscriber");
        let two = format!("{own}[managers.m2]\n[sinks.bus]\nurl = \"nats://10.0.0.1:4222\"\n");
        assert_eq!(names(&two, &["m1", "master", "bus", "cidr", "old"]), ["old"], "m2 reads as master");
        let without = "[log.a]\n[managers.m1.node.n1]\npull = false\n";
        assert_eq!(names(without, &["master"]), ["master"]);
    }
}
