//! Runs Podman's generator, and finds the quadlets of a service and of an update among its units.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use agent_machine::error::{Result, fail};
use agent_machine::files;
use agent_machine::program::attempt;

use super::definition::{Quadlet, belongs_to, defines, drop_in_target, is_literal, is_source};
use crate::step::Step;

const GENERATOR: &str = "lib/systemd/system-generators/podman-system-generator";
const SOURCES_NOTE: &str = "quadlets";
pub(super) const UNREAD_DROP_IN_REMEDY: &str = "move its settings into the quadlet, or upgrade Podman";

/// What the generator makes of all quadlets of the machine.
pub(super) struct Generated {
    pub(super) quadlets: Vec<Quadlet>,
    pub(super) errors: Vec<String>,
    /// The drop-ins that the generator has read. Podman 4 reads none.
    drop_ins: Vec<PathBuf>,
}

impl Generated {
    pub(super) fn read() -> Result<Generated> {
        let programs = ["/usr/local", "/usr"].map(|prefix| format!("{prefix}/{GENERATOR}"));
        let Some(program) = programs.iter().find(|program| Path::new(program).exists()) else {
            return fail(format!("/usr/{GENERATOR} is missing; quadlets need Podman 4.4 or later"));
        };
        // Its exit status also covers the quadlets of other services.
        let output = attempt(&[program, "-dryrun"])?;
        Ok(Generated::parse(&output.stdout, &output.stderr))
    }

    fn parse(stdout: &str, stderr: &str) -> Generated {
        let log: Vec<&str> = stderr.lines().map(without_program).collect();
        let sources = paths_after("Loading source unit file ", &log);
        let text = format!("\n{stdout}");
        let units = text.split("\n---").filter_map(|part| part.split_once("---\n"));
        let is_error =
            |line: &&str| !["Loading ", "Warning: ", "No files "].iter().any(|start| line.starts_with(start));
        Generated {
            quadlets: units.map(|(unit, text)| Quadlet::new(unit, text).with_source_among(&sources)).collect(),
            drop_ins: paths_after("Loading source drop-in file ", &log),
            errors: log.into_iter().filter(is_error).map(str::to_owned).collect(),
        }
    }

    /// Of several sources with one file name, the generator reads only the first.
    pub(super) fn named(&self, file_name: &str) -> Option<&Quadlet> {
        self.quadlets.iter().find(|quadlet| files::name(&quadlet.source) == file_name)
    }

    /// Returns the reason if a file is a quadlet, and has become no unit. A link to `/dev/null` masks a quadlet.
    pub(super) fn refusal(&self, source: &Path) -> Option<String> {
        if !is_source(source) || !source.is_file() || self.named(files::name(source)).is_some() {
            return None;
        }
        let own = self.errors.iter().find(|error| mentions(error, source));
        // One file that cannot be parsed makes the generator skip its whole directory.
        let reason = own.or(self.errors.first()).map_or("", String::as_str);
        Some(format!("Podman makes no unit of {}: {reason}", source.display()))
    }

    /// Returns the reason if a file is a drop-in of a quadlet, and the generator has not read it.
    pub(super) fn unread_drop_in(&self, path: &Path) -> Option<String> {
        drop_in_target(path)?;
        let quadlet = self.quadlets.iter().find(|quadlet| defines(path, &quadlet.source))?;
        // Of several drop-ins with one file name, the generator reads only the most specific.
        let has_its_place = |read: &PathBuf| read.file_name() == path.file_name() && defines(read, &quadlet.source);
        if self.drop_ins.iter().any(has_its_place) {
            return None;
        }
        Some(format!("this Podman does not read the drop-in {}", path.display()))
    }

    /// The quadlets of which the service has the source, or a drop-in with their name.
    pub(super) fn of_service(&self, step: &Step) -> Vec<&Quadlet> {
        let mut paths = step.installed.clone();
        if paths.is_empty() {
            paths.extend(noted_sources(step).into_values());
        }
        paths.extend(step.listed().map(Path::to_owned));
        self.quadlets.iter().filter(|quadlet| paths.iter().any(|path| belongs_to(path, &quadlet.source))).collect()
    }

    /// True if the update changes a file of the quadlet, or of one of its resources.
    pub(super) fn is_concerned(&self, quadlet: &Quadlet, step: &Step) -> bool {
        is_changed(quadlet, step) || self.resources(quadlet).iter().any(|resource| is_changed(resource, step))
    }

    /// The networks, volumes and images that a quadlet names.
    pub(super) fn resources(&self, quadlet: &Quadlet) -> Vec<&Quadlet> {
        let required = quadlet.words("Requires");
        self.quadlets.iter().filter(|other| !other.has_processes() && required.contains(&other.unit)).collect()
    }

    /// The image that a container is to run, if the files alone decide that.
    pub(super) fn image(&self, container: &Quadlet) -> Option<String> {
        let written = container.value("Image");
        let candidates = match self.named(&written) {
            Some(resource) => vec![resource.value("ImageTag"), resource.value("Image")],
            None => vec![written],
        };
        candidates.into_iter().find(|image| !image.is_empty()).filter(|image| is_literal(image))
    }

    /// Notes the units of the service. Once a source is removed, nothing else has its `ServiceName`.
    pub(super) fn note_sources(&self, step: &Step) {
        let own = self.of_service(step);
        let sources: BTreeMap<_, _> =
            own.iter().map(|quadlet| (quadlet.unit.clone(), quadlet.source.clone())).collect();
        if sources != noted_sources(step) {
            step.note(SOURCES_NOTE).write(&sources);
        }
    }
}

/// The service's units with their sources, as of the last reload or proof.
pub(super) fn noted_sources(step: &Step) -> BTreeMap<String, PathBuf> {
    step.note(SOURCES_NOTE).read().unwrap_or_default()
}

pub(super) fn is_changed(quadlet: &Quadlet, step: &Step) -> bool {
    !changed_files(quadlet, step).is_empty()
}

/// The files of a quadlet that the update changes or removes.
pub(super) fn changed_files(quadlet: &Quadlet, step: &Step) -> Vec<PathBuf> {
    // These may be links to changed files.
    let mut paths = quadlet.inputs();
    paths.push(quadlet.source.clone());
    paths.retain(|path| path.is_file() && step.changes(path));
    paths.extend(step.listed().filter(|path| quadlet.reads(path)).map(Path::to_owned));
    paths
}

/// True if a message has the path of a file, or the name of a source.
pub(super) fn mentions(message: &str, path: &Path) -> bool {
    message.split([' ', '"']).any(|word| Path::new(word) == path || (is_source(path) && word == files::name(path)))
}

fn without_program(line: &str) -> &str {
    line.strip_prefix("quadlet-generator[").and_then(|rest| rest.split_once("]: ")).map_or(line, |(_, message)| message)
}

fn paths_after(prefix: &str, log: &[&str]) -> Vec<PathBuf> {
    log.iter().filter_map(|line| line.strip_prefix(prefix)).map(PathBuf::from).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNITS: &str = "---app-volume.service---\n[X-Volume]\n\n\
        ---app.service---\n[Unit]\nSourcePath=/etc/containers/systemd/app.container\n";
    const LOG: &str = "quadlet-generator[7]: Loading source unit file /etc/containers/systemd/app.container\n\
        quadlet-generator[7]: Loading source unit file /etc/containers/systemd/data/app.volume\n";

    #[test]
    fn unit_without_source_path_gets_its_source() {
        let generated = Generated::parse(UNITS, LOG);
        let volume = generated.named("app.volume").unwrap();
        assert_eq!(volume.unit, "app-volume.service");
        assert_eq!(volume.source, Path::new("/etc/containers/systemd/data/app.volume"));
    }

    #[test]
    fn drop_in_is_unread_unless_the_generator_names_it() {
        let own = "/etc/containers/systemd/app.container.d/a.conf";
        let unread = Generated::parse(UNITS, LOG).unread_drop_in(Path::new(own));
        assert_eq!(unread, Some(format!("this Podman does not read the drop-in {own}")));

        let generated = Generated::parse(UNITS, &format!("{LOG}Loading source drop-in file {own}\n"));
        for (file, is_unread) in [
            ("app.container.d/a.conf", false),
            ("container.d/a.conf", false),
            ("container.d/b.conf", true),
            ("absent.container.d/b.conf", false),
            ("app.container", false),
        ] {
            let path = Path::new("/etc/containers/systemd").join(file);
            assert_eq!(generated.unread_drop_in(&path).is_some(), is_unread, "{file}");
        }
    }
}
