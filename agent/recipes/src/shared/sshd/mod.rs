//! Asks sshd for its effective configuration, with the options of the running listener. That logs nothing.

pub(crate) mod config;

use std::io::ErrorKind;
use std::path::Path;

use agent_machine::error::{Error, Result};
use agent_machine::processes::{self, Process};
use agent_machine::program::{run, run_with_input};
use ec_daemon::os::files::create_dirs;

use self::config::{Config, Line, MAIN};

pub(crate) struct Sshd {
    pub(crate) config: Config,
    /// For a connection that no criterion of a `Match` line selects.
    pub(crate) settings: Settings,
    /// What sshd says about lines and keys that it skips.
    pub(crate) warnings: String,
    arguments: Vec<String>,
}

/// The output of `sshd -T`.
#[derive(Clone, Debug)]
pub(crate) struct Settings(String);

impl Sshd {
    pub(crate) fn ask() -> Result<Sshd> {
        let listener = listeners().into_iter().find(is_of_main_unit);
        if listener.is_none() && Path::new(MAIN).exists() {
            // `sshd -T` needs this directory, which systemd keeps only while sshd runs. Without it, sshd says so itself.
            let _ = create_dirs(Path::new("/run/sshd"), 0o755);
        }
        let title = listener.map(|process| process.arguments().join(" ")).unwrap_or_default();
        let (main, options) = options_in(&title);
        let mut arguments = vec![format!("-f{main}")];
        arguments.extend(options.iter().map(|option| format!("-o{option}")));
        let output = run(&test_command(&arguments))?;
        Ok(Sshd {
            config: Config::read(Path::new(main), &options),
            settings: Settings(output.stdout),
            warnings: output.stderr,
            arguments,
        })
    }

    pub(crate) fn ask_if_installed() -> Result<Option<Sshd>> {
        match Sshd::ask() {
            Err(Error::Start { source, .. }) if source.kind() == ErrorKind::NotFound => Ok(None),
            answer => answer.map(Some),
        }
    }

    /// Blocks that depend on the connection do not apply.
    pub(crate) fn settings_for(&self, user: &str) -> Result<Settings> {
        if self.config.lines.iter().all(|line| line.blocks.is_empty()) {
            return Ok(self.settings.clone());
        }
        let mut arguments = self.arguments.clone();
        arguments.push(format!("-Cuser={user}"));
        Ok(Settings(run(&test_command(&arguments))?.stdout))
    }

    /// Returns the settings that this text alone would give.
    pub(crate) fn settings_of(&self, text: &str) -> Result<Settings> {
        let mut arguments = vec!["-f/dev/stdin".to_owned()];
        arguments.extend(self.settings.values("HostKey").map(|key| format!("-h{key}")));
        Ok(Settings(run_with_input(&test_command(&arguments), text)?.stdout))
    }

    /// Returns the value as sshd prints it, such as `60` for `1m`. A line that is invalid alone stays as it is written.
    pub(crate) fn normalized(&self, line: &Line) -> String {
        match self.settings_of(&format!("{} {}\n", line.keyword, line.value)) {
            Ok(settings) => settings.value(&line.setting),
            Err(_) => line.value.clone(),
        }
    }
}

impl Settings {
    pub(crate) fn values(&self, keyword: &str) -> impl Iterator<Item = &str> {
        let pairs = self.0.lines().filter_map(|line| line.split_once(' '));
        pairs.filter(move |(name, _)| name.eq_ignore_ascii_case(keyword)).map(|(_, value)| value)
    }

    /// Empty if sshd prints none.
    pub(crate) fn value(&self, keyword: &str) -> String {
        self.values(keyword).collect::<Vec<_>>().join(" ")
    }
}

/// The processes of sessions listen too, on the ports that their users forward. Any user can name a process `sshd`.
pub(crate) fn listeners() -> Vec<Process> {
    let mut listeners = processes::named(&["sshd"]);
    listeners.retain(|process| {
        let title = process.arguments().join(" ");
        (title.contains("[listener]") || title.starts_with("/usr/sbin/sshd")) && process.uid() == Some(0)
    });
    listeners
}

/// Whether sshd's main file includes this one.
pub(crate) fn reads(file: &Path) -> bool {
    Config::read(Path::new(MAIN), &[]).reads(file)
}

/// For remedies. A reload would end a listener that has its socket from systemd.
pub(crate) fn restart_command() -> &'static str {
    if Path::new("/etc/debian_version").exists() { "`systemctl restart ssh`" } else { "`systemctl restart sshd`" }
}

/// A second sshd has a unit and files of its own.
fn is_of_main_unit(process: &Process) -> bool {
    let is_main = |group: &String| group.ends_with("/ssh.service") || group.ends_with("/sshd.service");
    process.parent == 1 && process.cgroups().iter().any(is_main)
}

fn test_command(arguments: &[String]) -> Vec<&str> {
    ["sshd", "-T"].into_iter().chain(arguments.iter().map(String::as_str)).collect()
}

/// Returns the main file, and the other options as lines of a file. A title has lost the borders between arguments.
fn options_in(title: &str) -> (&str, Vec<String>) {
    let command = title.split(" [listener]").next().unwrap_or_default();
    let mut main = MAIN;
    let mut lines = Vec::new();
    for option in command.split(" -").skip(1) {
        let option = option.trim_start_matches(['4', '6', 'D', 'e', 'q']);
        let Some((letter, value)) = option.split_at_checked(1) else {
            continue;
        };
        let value = value.trim();
        match letter {
            "f" => main = value,
            "o" => lines.push(value.to_owned()),
            "c" => lines.push(format!("HostCertificate {value}")),
            "g" => lines.push(format!("LoginGraceTime {value}")),
            "h" => lines.push(format!("HostKey {value}")),
            "p" => lines.push(format!("Port {value}")),
            _ => {}
        }
    }
    (main, lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn title_gives_main_file_and_options() {
        let title =
            "sshd: /usr/sbin/sshd -Df /etc/x -o UsePAM yes -u0 -oUseDNS=no -g 5 [listener] 0 of 10-100 startups";
        let (main, lines) = options_in(title);
        assert_eq!(main, "/etc/x");
        assert_eq!(lines, ["UsePAM yes", "UseDNS=no", "LoginGraceTime 5"]);
        assert_eq!(options_in(""), (MAIN, Vec::new()));
    }
}
