//! Finds installed quadlets that are not in effect, although their containers may run.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use agent_core::{Cause, Discrepancy};
use agent_machine::error::Result;
use agent_machine::files;
use serde_json::Value;

use super::definition::{DIRECTORIES, Quadlet, defines, drop_in_target, is_literal, is_searched, is_source, values};
use super::generator::{Generated, UNREAD_DROP_IN_REMEDY};
use super::podman::{Container, Containers, inspect};
use super::units::{Instance, State, has_changed_since, is_command_of, started};
use crate::shared::includes;
use crate::step::Step;

/// Keys of which only the last value counts. A drop-in adds to most others.
const SINGLE_KEYS: [&str; 8] =
    ["Image", "Exec", "Entrypoint", "User", "ReadOnly", "NoNewPrivileges", "HealthCmd", "Pod"];

pub(super) fn prove(step: &Step) -> Result<Vec<Discrepancy>> {
    let generated = Generated::read()?;
    generated.note_sources(step);
    let containers = Containers::read()?;
    let mut found: Vec<Discrepancy> =
        step.installed.iter().filter_map(|path| unread_file(path, &generated, step)).collect();
    for instance in Instance::all_of(&generated.of_service(step))? {
        let quadlet = &instance.quadlet;
        if instance.is_overridden() {
            let file = instance.unit.get("FragmentPath");
            let message = format!("{file} overrides {}", quadlet.source.display());
            let remedy = format!("remove {file}, and {}", restart(quadlet));
            found.push(discrepancy(Cause::Overridden, &quadlet.source, step, message, remedy));
            continue;
        }
        found.extend(SINGLE_KEYS.iter().filter_map(|key| overridden_key(quadlet, key, step)));
        match quadlet.kind() {
            "network" | "volume" => found.extend(ignored_options(quadlet, step)?),
            "container" if instance.state() == State::Running => {
                let Some(container) = containers.of_unit(&quadlet.unit) else { continue };
                let image = other_image(quadlet, &generated, container, step)?;
                found.extend(image.or_else(|| former_settings(&instance, container, step)));
            }
            _ => {}
        }
    }
    Ok(found)
}

fn unread_file(path: &Path, generated: &Generated, step: &Step) -> Option<Discrepancy> {
    if let Some(message) = generated.refusal(path) {
        let remedy = "correct the file that Podman names, and run `systemctl daemon-reload`".to_owned();
        return Some(discrepancy(Cause::Refused, path, step, message, remedy));
    }
    if let Some(message) = generated.unread_drop_in(path).filter(|_| path.is_file()) {
        let found = discrepancy(Cause::NotLoaded, path, step, message, UNREAD_DROP_IN_REMEDY.to_owned());
        // Without files, it is also a warning of an update that changes only the quadlet.
        return Some(Discrepancy { files: BTreeSet::new(), ..found });
    }
    if is_source(path) {
        let other = generated.named(files::name(path)).filter(|other| other.source != path)?;
        let message = format!("{} overrides {}", other.source.display(), path.display());
        let remedy = format!("remove {}, and {}", other.source.display(), restart(other));
        return Some(discrepancy(Cause::Overridden, path, step, message, remedy));
    }
    if !is_searched(path)
        || drop_in_target(path).is_some()
        || includes::is_in_reserve(path)
        || !includes::statements(path).iter().any(|line| line == "[Container]")
    {
        return None;
    }
    let is_link_target =
        generated.quadlets.iter().any(|other| other.source.canonicalize().is_ok_and(|real| real == path));
    let message = format!("Podman does not read {}", path.display());
    let remedy = "name it NAME.container, or NAME.container.d/NAME.conf".to_owned();
    (!is_link_target).then(|| discrepancy(Cause::NotLoaded, path, step, message, remedy))
}

/// Finds a drop-in of the machine that replaces a committed value.
fn overridden_key(quadlet: &Quadlet, key: &str, step: &Step) -> Option<Discrepancy> {
    let last_value = |path: &PathBuf| values(&files::text(path), key).pop().map(str::to_owned);
    let effective = values(&quadlet.text, key).pop()?.to_owned();
    let own = committed_files(&quadlet.source, step);
    let committed: Vec<String> = own.iter().filter_map(last_value).collect();
    if committed.is_empty() || committed.contains(&effective) {
        return None;
    }
    let mut drop_ins = DIRECTORIES.map(|directory| files::below(Path::new(directory))).concat();
    drop_ins.retain(|path| defines(path, &quadlet.source));
    let file = drop_ins.iter().find(|path| last_value(path).as_ref() == Some(&effective))?.display();
    let message = format!("{file} overrides {key} of {}", quadlet.source.display());
    let remedy = format!("remove {key} from {file}, and {}", restart(quadlet));
    let subject = format!("{} {key}", files::name(&quadlet.source));
    Some(Discrepancy { subject, ..discrepancy(Cause::Overridden, &quadlet.source, step, message, remedy) })
}

fn other_image(
    quadlet: &Quadlet,
    generated: &Generated,
    container: &Container,
    step: &Step,
) -> Result<Option<Discrepancy>> {
    let Some(image) = generated.image(quadlet) else { return Ok(None) };
    if container.runs_image(&image)? {
        return Ok(None);
    }
    let message = format!("{} runs the image {}, and not {image}", quadlet.unit, container.image());
    let found = discrepancy(Cause::Refused, &quadlet.source, step, message, restart(quadlet));
    Ok(Some(Discrepancy { committed: image, ..found }))
}

/// Finds a container that has missed a restart, as when another service installs a file that it reads.
fn former_settings(instance: &Instance, container: &Container, step: &Step) -> Option<Discrepancy> {
    let quadlet = &instance.quadlet;
    let message = if has_other_command(instance, &container.command()) {
        format!("{} has started with other options than its unit has now", quadlet.unit)
    } else {
        format!("{} has started before {} changed", quadlet.unit, unloaded_environment_file(instance, container)?)
    };
    Some(discrepancy(Cause::NotLoaded, &quadlet.source, step, message, restart(quadlet)))
}

fn has_other_command(instance: &Instance, command: &str) -> bool {
    // A drop-in may start Podman through another program. systemd shows a command only up to a line break.
    let program = command.split(' ').next().unwrap_or_default();
    let is_comparable =
        instance.unit.get("ExecStart").contains(&format!("argv[]={program} ")) && !command.contains('\n');
    is_comparable && !is_command_of(&instance.unit, command)
}

/// The time of a file is not enough evidence, because a rollback restores the values that the container has.
fn unloaded_environment_file(instance: &Instance, container: &Container) -> Option<String> {
    let mut variables = BTreeMap::new();
    for file in instance.quadlet.option("--env-file") {
        let text = std::fs::read_to_string(&file).ok()?;
        let lines = text.lines().map(str::trim_start).filter(|line| !line.starts_with('#'));
        for (name, value) in lines.filter_map(|line| line.split_once('=')) {
            variables.insert(name.to_owned(), (value.to_owned(), file.clone()));
        }
    }
    // Options such as `--env` and `--secret` take precedence.
    for word in container.command().split([' ', '=', ',']) {
        variables.remove(word);
    }
    variables.retain(|name, (value, _)| container.variable(name) != Some(value.as_str()));
    let start = started(&instance.unit);
    variables.into_values().map(|(_, file)| file).find(|file| has_changed_since(Path::new(file), start))
}

/// Podman creates a network or a volume only if none has its name, and never changes one.
fn ignored_options(quadlet: &Quadlet, step: &Step) -> Result<Option<Discrepancy>> {
    let kind = quadlet.kind();
    let name = quadlet.words("ExecStart").pop().unwrap_or_default();
    let Some(actual) = inspect(kind, &[&name])?.pop() else { return Ok(None) };
    let keys =
        if kind == "network" { network_differences(quadlet, &actual) } else { volume_differences(quadlet, &actual) };
    if keys.is_empty() {
        return Ok(None);
    }
    let message = format!("the {kind} {name} keeps its previous {}, because Podman changes no {kind}", keys.join(", "));
    let remedy = match kind {
        "network" => {
            format!("run `systemctl stop {}` and `podman network rm {name}`, and start its containers", quadlet.unit)
        }
        _ => "commit another VolumeName, and copy the data".to_owned(),
    };
    Ok(Some(discrepancy(Cause::NotLoaded, &quadlet.source, step, message, remedy)))
}

fn network_differences(quadlet: &Quadlet, actual: &Value) -> Vec<&'static str> {
    let command = quadlet.words("ExecStart");
    let has_flag = |flag: &str| command.iter().any(|word| word.trim_end_matches("=true") == flag);
    let subnets = actual["subnets"].as_array().cloned().unwrap_or_default();
    let has_addresses = |field: &str| {
        // An IPv6 address has several spellings.
        let mut wanted = quadlet.option(&format!("--{field}"));
        wanted.retain(|address| is_literal(address) && !address.contains(':'));
        wanted.iter().all(|address| subnets.iter().any(|subnet| subnet[field] == *address))
    };
    differing(&[
        ("Subnet", has_addresses("subnet")),
        ("Gateway", has_addresses("gateway")),
        ("Internal", actual["internal"] == has_flag("--internal")),
        ("IPv6", !has_flag("--ipv6") || actual["ipv6_enabled"] == true),
        ("DisableDNS", !has_flag("--disable-dns") || actual["dns_enabled"] == false),
        ("Driver", quadlet.option("--driver").iter().all(|driver| actual["driver"] == *driver)),
        ("Label", has_pairs(&actual["labels"], &quadlet.option("--label"))),
    ])
}

fn volume_differences(quadlet: &Quadlet, actual: &Value) -> Vec<&'static str> {
    differing(&[
        ("Driver", quadlet.option("--driver").iter().all(|driver| actual["Driver"] == *driver)),
        ("mount options", has_pairs(&actual["Options"], &quadlet.option("--opt"))),
        ("Label", has_pairs(&actual["Labels"], &quadlet.option("--label"))),
    ])
}

fn has_pairs(actual: &Value, wanted: &[String]) -> bool {
    let mut pairs = wanted.iter().filter(|pair| is_literal(pair)).filter_map(|pair| pair.split_once('='));
    pairs.all(|(key, value)| actual[key] == value)
}

fn differing(keys: &[(&'static str, bool)]) -> Vec<&'static str> {
    keys.iter().filter(|(_, is_in_effect)| !is_in_effect).map(|(key, _)| *key).collect()
}

fn discrepancy(cause: Cause, source: &Path, step: &Step, message: String, remedy: String) -> Discrepancy {
    let paths = committed_files(source, step);
    let committed = files::digest(paths.iter().map(files::text));
    Discrepancy { cause, subject: files::name(source).to_owned(), committed, files: paths, message, remedy }
}

fn committed_files(source: &Path, step: &Step) -> BTreeSet<PathBuf> {
    step.installed.iter().filter(|path| defines(path, source)).cloned().collect()
}

fn restart(quadlet: &Quadlet) -> String {
    format!("run `systemctl daemon-reload` and `systemctl restart {}`", quadlet.unit)
}
