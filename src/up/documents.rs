//! The documents of a new cluster: the page of its web services, the address that leads to them, and what
//! becomes of their access logs.

use std::path::Path;

use super::network;

/// The document that the web services show.
pub(crate) const FIRST_PAGE: &str = "default/web/site.toml";
/// The log of the web services, and the series of their clients.
pub(crate) const ACCESS_LOG: &str = "web";

/// Path and text of each document. Those of the daemons only where the nodes have a network of their own.
pub(crate) fn documents(dir: &Path, has_daemons: bool) -> Vec<(&'static str, String)> {
    let page = "title = \"eccluster\"\nmessage = \"Change default/web/site.toml, commit, and reload this page.\"\ncolor = \"seagreen\"\n";
    let mut all = vec![(FIRST_PAGE, page.to_owned())];
    if has_daemons {
        all.extend([
            ("default/duravip.toml", duravip()),
            ("default/logd.toml", logd(dir)),
            ("default/cidr.toml", cidr()),
        ]);
    }
    all
}

fn duravip() -> String {
    let address = network::VIRTUAL_ADDRESS;
    format!(
        "# The address of the web services. It is on one node at a time, and moves when that node fails.\n\
         no_quorum = \"serve\"            # even the last node answers; in production, three members need no such rule\n\n\
         [topology.\"10.0.0.0/24\"]\ninterface = \"{interface}\"\n\n[vip.\"{address}\"]\nname = \"web\"\n",
        interface = network::NODE_INTERFACE,
    )
}

/// The first node aggregates the access logs of all.
fn logd(dir: &Path) -> String {
    // A percent sign begins a conversion of dates.
    let files = dir.join("logs").to_string_lossy().replace('%', "%%");
    let logfile = toml::Value::from(format!("{files}/%{{l}}/%Y-%m-%d/%{{n}}"));
    format!("[log.{ACCESS_LOG}]\n\n[managers.n1]\nlogfile = {logfile}\n")
}

fn cidr() -> String {
    format!(
        "# Counts the clients in the access log.\n[servers]\nnodes = [\"n1\"]\n\n[maintain]\nretention = \"30d\"\n\n\
         [as_logger]\nlog_interval = \"10s\"           # shows counts quickly; a minute is enough in production\n\n\
         [series.{ACCESS_LOG}]\nlog = \"{ACCESS_LOG}\"\npattern = '^(?P<ip>\\S+) '\n"
    )
}

#[cfg(test)]
mod tests {
    use config_documents::schema::{cidr::Cidr, duravip::Duravip, logd::Logd};
    use config_documents::{MemoryFiles, NodeConf};

    use super::*;

    #[test]
    fn daemons_accept_their_documents() {
        let documents = documents(Path::new("/srv/100%/up"), true);
        let texts = documents.iter().map(|(path, text)| (*path, text.as_str()));
        let nodes = "[node.n1]\naddress = \"10.0.0.1\"\n[node.n2]\naddress = \"10.0.0.2\"\n";
        let files = MemoryFiles::from_texts(texts.chain([("global/cluster.toml", nodes)]));
        let conf = NodeConf::read(&files, "n2", None).unwrap();
        assert_eq!(conf.load::<Duravip>().unwrap().vips.len(), 1);
        assert!(conf.load::<Cidr>().unwrap().series.contains_key(ACCESS_LOG));
        let logd = conf.load::<Logd>().unwrap();
        assert!(logd.managers["n1"].logfile.to_string().starts_with("/srv/100%%/up/logs/"));
    }
}
