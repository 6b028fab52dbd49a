//! Pulls the images of the changed quadlets while the former containers still run.

use agent_machine::error::{Error, Result, fail};
use agent_machine::program::{Output, attempt};

use super::definition::{Quadlet, is_literal};
use super::generator::{Generated, is_changed};
use crate::step::Step;

/// The options that `podman run` shares with `podman pull`.
const PULL_OPTIONS: [&str; 8] =
    ["--arch", "--authfile", "--cert-dir", "--creds", "--decryption-key", "--os", "--platform", "--variant"];

/// Podman has one exit status for all failures. These words mean that the registry is absent or overloaded.
const TEMPORARY: [&str; 13] = [
    "dial tcp",
    "read tcp",
    "connection reset",
    "i/o timeout",
    "handshake timeout",
    "deadline exceeded",
    " eof",
    "toomanyrequests",
    "too many requests",
    "internal server error",
    "bad gateway",
    "service unavailable",
    "gateway time",
];

pub(super) fn fetch(step: &Step) -> Result {
    let generated = Generated::read()?;
    for quadlet in generated.of_service(step).into_iter().filter(|quadlet| is_changed(quadlet, step)) {
        let image = quadlet.value("Image");
        let depends_on_instance = quadlet.unit.contains("@.") && !quadlet.text.contains(&format!("={image}\n"));
        if image.is_empty() || !is_literal(&image) || depends_on_instance || generated.named(&image).is_some() {
            continue;
        }
        let is_present = podman(quadlet, &["image", "exists", "--", &image])?.is_success;
        match (is_present, quadlet.value("Pull").as_str()) {
            (false, "never") => {
                return fail(format!("the image {image} is missing, and {} has Pull=never", quadlet.unit));
            }
            (false, _) => pull(quadlet, &image)?,
            (true, "always") if step.undoes.is_none() => pull(quadlet, &image)?,
            // Podman starts such a container with the present image if the pull fails.
            (true, "newer") if step.undoes.is_none() => drop(pull(quadlet, &image)),
            (true, _) => {}
        }
    }
    Ok(())
}

fn pull(quadlet: &Quadlet, image: &str) -> Result {
    let mut options = quadlet.words("ExecStart");
    // The rest is the container's own command.
    options.truncate(options.iter().position(|word| word == image).unwrap_or_default());
    let mut arguments = vec!["pull", "--quiet"];
    let mut words = options.iter().map(String::as_str);
    while let Some(word) = words.next() {
        let name = word.split('=').next().unwrap_or_default();
        if PULL_OPTIONS.contains(&name) || name == "--tls-verify" {
            arguments.push(word);
        }
        if PULL_OPTIONS.contains(&word) {
            arguments.extend(words.next());
        }
    }
    arguments.extend(["--", image]);
    let output = podman(quadlet, &arguments)?;
    if output.is_success {
        return Ok(());
    }
    // Warnings about Podman's own retries precede the error.
    let reason = output.stderr.rsplit("Error: ").next().unwrap_or_default();
    let message = format!("cannot pull {image}: {}", reason.trim());
    if is_temporary(reason) { Err(Error::Temporary(message)) } else { fail(message) }
}

/// Runs Podman with the environment that the quadlet's unit gives it, such as a proxy or `REGISTRY_AUTH_FILE`.
fn podman(quadlet: &Quadlet, arguments: &[&str]) -> Result<Output> {
    let mut prefix = quadlet.section("Service").words("Environment");
    prefix.retain(|word| word.contains('='));
    prefix.push("podman".to_owned());
    prefix.extend(quadlet.words("GlobalArgs"));
    let mut argv = vec!["env", "--"];
    argv.extend(prefix.iter().map(String::as_str));
    argv.extend(arguments);
    attempt(&argv)
}

fn is_temporary(reason: &str) -> bool {
    let reason = reason.to_ascii_lowercase();
    // The message also has the failures of mirrors, before that of the registry.
    !reason.trim_end().ends_with("manifest unknown") && TEMPORARY.iter().any(|words| reason.contains(words))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_absent_registry_is_tried_again() {
        for (reason, expected) in [
            ("pinging container registry r:5000: dial tcp 192.0.2.1:5000: connect: connection refused", true),
            ("received unexpected HTTP status: 503 Service Unavailable", true),
            ("reading manifest 9 in r:5000/timeout: manifest unknown", false),
            ("(Mirrors also failed: [m/a:9: dial tcp: i/o timeout]): r/a:9: manifest unknown\n", false),
            ("reading manifest 1 in r/a: requested access to the resource is denied", false),
        ] {
            assert_eq!(is_temporary(reason), expected, "{reason}");
        }
    }
}
