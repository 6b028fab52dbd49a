//! Runs Podman's generator, and finds the quadlets of a service and of an update among its units.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::definition::{Quadlet, belongs_to, is_literal, is_source};
use crate::recipe_steps::error::{Result, fail};
use crate::recipe_steps::machine::files;
use crate::recipe_steps::machine::program::attempt;
use crate::recipe_steps::step::Step;

const GENERATOR: &str = "lib/systemd/system-generators/podman-system-generator";
const SOURCES_NOTE: &str = "quadlets";

/// What the generator makes of all quadlets of the machine.
pub(super) struct Generated {
    pub(super) quadlets: Vec<Quadlet>,
    pub(super) errors: Vec<String>,
}

impl Generated {
    pub(super) fn read() -> Result<Generated> {
        let programs = ["/usr/local", "/usr"].map(|prefix| format!("{prefix}/{GENERATOR}"));
        let Some(program) = programs.iter().find(|program| Path::new(program).exists()) else {
            return fail(format!("/usr/{GENERATOR} is missing; quadlets need Podman 4.4 or later"));
        };
        // Its exit status also covers the quadlets of other services.
        let output = attempt(&[program, "-dryrun"])?;
        let text = format!("\n{}", output.stdout);
        let units = text.split("\n---").filter_map(|part| part.split_once("---\n"));
        let is_error =
            |line: &&str| !["Loading ", "Warning: ", "No files "].iter().any(|start| line.starts_with(start));
        Ok(Generated {
            quadlets: units.map(|(unit, text)| Quadlet::new(unit, text)).collect(),
            errors: output.stderr.lines().map(without_program).filter(is_error).map(str::to_owned).collect(),
        })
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
