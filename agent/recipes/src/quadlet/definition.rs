//! What a generated unit says about its quadlet, by the rules of `podman-systemd.unit(5)`. This reads no file.

use std::path::{Component, Path, PathBuf};

use agent_machine::files;

use crate::systemd::change::{is_drop_in_of, type_of};

pub(super) const DIRECTORY: &str = "/etc/containers/systemd";
/// Where the generator finds the quadlets of an administrator.
pub(super) const DIRECTORIES: [&str; 2] = ["/run/containers/systemd", DIRECTORY];
const TYPES: [&str; 7] = ["container", "pod", "kube", "network", "volume", "image", "build"];

#[derive(Clone, Debug)]
pub(super) struct Quadlet {
    pub(super) unit: String,
    pub(super) source: PathBuf,
    /// The generated unit. It also has all keys of the source and of its drop-ins.
    pub(super) text: String,
}

impl Quadlet {
    pub(super) fn new(unit: &str, text: &str) -> Quadlet {
        let text = text.replace("\\\n", " ");
        let source = values(&text, "SourcePath").pop().unwrap_or_default().into();
        Quadlet { unit: unit.to_owned(), source, text }
    }

    /// Podman 4 writes no `SourcePath` for networks and volumes. Their units are always named after their sources.
    pub(super) fn with_source_among(mut self, sources: &[PathBuf]) -> Quadlet {
        if self.source.is_empty() {
            let source = sources.iter().find(|source| default_unit(source) == self.unit);
            self.source = source.cloned().unwrap_or_default();
        }
        self
    }

    /// The extension of its file, such as `container`.
    pub(super) fn kind(&self) -> &str {
        type_of(files::name(&self.source))
    }

    /// False for networks, volumes and images, whose units only create something.
    pub(super) fn has_processes(&self) -> bool {
        matches!(self.kind(), "container" | "pod" | "kube")
    }

    /// The same quadlet with only the keys of one section.
    pub(super) fn section(&self, name: &str) -> Quadlet {
        let (_, rest) = self.text.split_once(&format!("[{name}]\n")).unwrap_or_default();
        Quadlet { text: rest.split("\n[").next().unwrap_or_default().to_owned(), ..self.clone() }
    }

    /// The last value of a key. Empty if the key is not set.
    pub(super) fn value(&self, key: &str) -> String {
        self.expanded(values(&self.text, key).pop().unwrap_or_default().trim_matches('"'))
    }

    /// The words in all values of a key.
    pub(super) fn words(&self, key: &str) -> Vec<String> {
        values(&self.text, key).into_iter().flat_map(split_words).map(|word| self.expanded(&word)).collect()
    }

    /// The values that its Podman command has for an option.
    pub(super) fn option(&self, name: &str) -> Vec<String> {
        let command = self.words(if self.kind() == "pod" { "ExecStartPre" } else { "ExecStart" });
        let prefix = format!("{name}=");
        let joined = command.iter().filter_map(|word| word.strip_prefix(&prefix));
        let separate = command.windows(2).filter(|pair| pair[0] == name).map(|pair| pair[1].as_str());
        joined.chain(separate).map(str::to_owned).collect()
    }

    /// True for its source, its drop-ins, and the files that it loads or mounts at its start.
    pub(super) fn reads(&self, path: &Path) -> bool {
        defines(path, &self.source) || self.inputs().iter().any(|input| path.starts_with(input))
    }

    pub(super) fn inputs(&self) -> Vec<PathBuf> {
        let mut names = self.option("--env-file");
        for key in ["EnvironmentFile", "SeccompProfile", "Yaml", "ConfigMap", "File"] {
            names.extend(self.words(key).iter().map(|name| name.trim_start_matches('-').to_owned()));
        }
        for credential in [self.words("LoadCredential"), self.words("LoadCredentialEncrypted")].concat() {
            names.extend(credential.split_once(':').map(|(_, file)| file.to_owned()));
        }
        for volume in [self.option("-v"), self.option("--volume")].concat() {
            names.extend(volume.split_once(':').filter(|_| volume.starts_with('/')).map(|(from, _)| from.to_owned()));
        }
        for mount in self.option("--mount") {
            let fields = mount.split(',').filter_map(|field| field.split_once('='));
            names.extend(fields.filter(|(key, _)| matches!(*key, "source" | "src")).map(|(_, from)| from.to_owned()));
        }
        let paths = names.iter().map(|name| normalized(&self.source.with_file_name(name)));
        // A container that mounts `/` or `/etc` monitors the machine, and is not configured by all files there.
        paths.filter(|path| !Path::new("/etc").starts_with(path)).collect()
    }

    /// Replaces systemd's specifiers for names and directories. Others stay.
    fn expanded(&self, text: &str) -> String {
        let stem = self.unit.trim_end_matches(".service");
        let (prefix, instance) = stem.split_once('@').unwrap_or((stem, ""));
        let names = [("%n", self.unit.as_str()), ("%N", stem), ("%p", prefix), ("%i", instance)];
        let directories = [("%E", "/etc"), ("%S", "/var/lib"), ("%t", "/run"), ("%h", "/root")];
        let mut text = text.to_owned();
        for (specifier, value) in names.into_iter().chain(directories) {
            text = text.replace(specifier, value);
        }
        text
    }
}

/// True for a path from which the generator makes a unit for root.
pub(super) fn is_source(path: &Path) -> bool {
    is_searched(path) && path.extension().is_some() && TYPES.contains(&type_of(files::name(path)))
}

pub(super) fn is_searched(path: &Path) -> bool {
    let inner = DIRECTORIES.iter().find_map(|directory| path.strip_prefix(directory).ok());
    inner.is_some_and(|inner| !inner.starts_with("users"))
}

/// True if the file is this source, or one of its drop-ins.
pub(super) fn defines(path: &Path, source: &Path) -> bool {
    let name = files::name(source);
    path == source || drop_in_target(path).is_some_and(|target| target == type_of(name) || is_drop_in_of(target, name))
}

/// Like [`defines`], but false for a drop-in that applies to several quadlets.
pub(super) fn belongs_to(path: &Path, source: &Path) -> bool {
    path == source || drop_in_target(path) == Some(files::name(source))
}

/// `web.container` for `web.container.d/a.conf`.
pub(super) fn drop_in_target(path: &Path) -> Option<&str> {
    let target = files::name(path.parent()?).strip_suffix(".d")?;
    let is_drop_in = is_searched(path) && files::name(path).ends_with(".conf") && TYPES.contains(&type_of(target));
    is_drop_in.then_some(target)
}

/// The unit of a source without `ServiceName`.
pub(super) fn default_unit(source: &Path) -> String {
    match files::name(source).rsplit_once('.').unwrap_or_default() {
        (stem, "container" | "kube") => format!("{stem}.service"),
        (stem, kind) => format!("{stem}-{kind}.service"),
    }
}

/// The values of a key in any section. An empty value resets the list.
pub(super) fn values<'a>(text: &'a str, key: &str) -> Vec<&'a str> {
    let mut found = Vec::new();
    for (_, value) in text.lines().filter_map(|line| line.split_once('=')).filter(|(name, _)| name.trim() == key) {
        match value.trim() {
            "" => found.clear(),
            value => found.push(value),
        }
    }
    found
}

/// False for a value that systemd completes only when the unit starts.
pub(super) fn is_literal(value: &str) -> bool {
    !value.contains(['$', '%'])
}

/// Splits a line as the generator has quoted it.
fn split_words(line: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word = String::new();
    let mut is_quoted = false;
    let line = line.replace("\\x20", "\\ ");
    let mut characters = line.chars();
    while let Some(character) = characters.next() {
        match character {
            '"' => is_quoted = !is_quoted,
            '\\' => word.extend(characters.next()),
            ' ' if !is_quoted => words.push(std::mem::take(&mut word)),
            _ => word.push(character),
        }
    }
    words.push(word);
    words.retain(|word| !word.is_empty());
    words
}

fn normalized(path: &Path) -> PathBuf {
    let mut result = PathBuf::new();
    for component in path.components() {
        if component == Component::ParentDir {
            result.pop();
        } else {
            result.push(component);
        }
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quadlet_reads_its_drop_ins_and_mounts() {
        let text = "[X-Container]\nEnvironmentFile=../%N.env\n[Unit]\nSourcePath=/etc/containers/systemd/web-a.container\n\
            [Service]\nExecStart=podman run -v /:/host -v data:/data -v \"/srv/a b:/www\" --mount type=bind,source=/key,dst=/k x";
        let quadlet = Quadlet::new("web-a.service", text);
        for (file, is_read) in [
            ("web-a.container", true),
            ("web-a.container.d/a.conf", true),
            ("web-.container.d/a.conf", true),
            ("container.d/a.conf", true),
            ("/etc/containers/web-a.env", true),
            ("/srv/a b/index.html", true),
            ("/key", true),
            ("web-b.container", false),
            ("web-a.container.d/README", false),
            ("users/web-a.container.d/a.conf", false),
            ("pod.d/a.conf", false),
            ("data", false),
        ] {
            assert_eq!(quadlet.reads(&Path::new(DIRECTORY).join(file)), is_read, "{file}");
        }
    }
}
