//! The initial files of new repositories, compiled into the binary so that there is nothing else to install.

use bytes::Bytes;
use config_documents::location::KeyPath;
use config_plan::templates::{Edition, RULES_FILE};
use repos::Mode;

use crate::cluster_toml::FIRST_REMARK;
use crate::commit::TemplateFile;

/// Files below `ecconfigd/replica/first-files/`.
macro_rules! packaged {
    ($dir:literal, $($path:literal),+ $(,)?) => {
        vec![$(file($path, Bytes::from_static(include_bytes!(concat!("../first-files/", $dir, "/", $path))))),+]
    };
}

/// The initial files of a subcluster's repository.
pub fn subcluster() -> Vec<TemplateFile> {
    packaged!("subcluster", "README.md", "default/README.md")
}

/// The same, with the newest rules for templates.
pub fn subcluster_with_rules() -> Vec<TemplateFile> {
    [file(RULES_FILE, Edition::Third.rules().into())].into_iter().chain(subcluster()).collect()
}

/// The initial files of `global`, with the first node in `cluster.toml`.
pub fn global(node: &FirstNode) -> Vec<TemplateFile> {
    let mut files = packaged!("global", "README.md");
    files.push(file("cluster.toml", node.cluster_toml().into()));
    files
}

fn file(path: &str, content: Bytes) -> TemplateFile {
    let path = path.parse().expect("packaged files have plain paths");
    TemplateFile { path, mode: Mode::File, content }
}

/// The first node of a cluster, as `global/cluster.toml` lists it.
#[derive(Debug, Clone)]
pub struct FirstNode {
    pub name: String,
    /// The host without the port.
    pub host: String,
    pub port: u16,
    pub subcluster: String,
}

/// The default port, which `cluster.toml` omits.
const DEFAULT_PORT: u16 = 2027;

impl FirstNode {
    /// Formats the document.
    fn cluster_toml(&self) -> String {
        let host = toml::Value::String(self.host.clone());
        let mut text = format!(
            "# The nodes of the cluster. Nodes may be named here before they join or enrol.\n\n\
             [{key}]\naddress = {host}            {FIRST_REMARK}\nsubcluster = \"{subcluster}\"\n",
            // Quotes a name with dots.
            key = KeyPath::keys(["node", &self.name]),
            subcluster = self.subcluster,
        );
        if self.port != DEFAULT_PORT && self.port != 0 {
            text.push_str(&format!("ports = {{ ecconfigd = {} }}\n", self.port));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn cluster_toml_lists_first_node() {
        for name in ["n1", "web4.example.com"] {
            let (host, subcluster) = ("10.0.0.11".into(), "default".into());
            let text = FirstNode { name: name.into(), host, port: 4027, subcluster }.cluster_toml();
            let parsed: toml::Table = text.parse().unwrap();
            assert_eq!(parsed["node"][name]["address"].as_str(), Some("10.0.0.11"), "{text}");
            assert_eq!(parsed["node"][name]["ports"]["ecconfigd"].as_integer(), Some(4027));
        }
    }
}
