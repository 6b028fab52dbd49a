//! Prompts: yes or no, a line, a secret, a message from an editor.
//!
//! A [`Terminal`] exists only when both standard input and standard error are one. Without it a command takes
//! its documented default or fails; it never waits for input that cannot come.

use std::ffi::OsString;
use std::io::{self, BufRead, Write};
use std::process::Command;

use nix::sys::termios::{self, LocalFlags, SetArg};

use crate::environment::Environment;
use crate::settings::{Secret, SettingsError};

/// The terminal of a user who can answer prompts.
pub trait Terminal {
    /// Prompts for one line and returns it without its line end. End of input is an error.
    fn ask(&mut self, question: &str) -> io::Result<String>;
    /// [`ask`](Self::ask) without echo.
    fn ask_secret(&mut self, question: &str) -> io::Result<String>;
    /// Opens `initial` in an editor and returns the edited text.
    fn edit(&mut self, initial: &str) -> io::Result<String>;
}

/// Prompts until the answer is yes or no. An empty answer is `default`.
pub fn yes_or_no(terminal: &mut dyn Terminal, question: &str, default: bool) -> io::Result<bool> {
    let choices = if default { "[Y/n]" } else { "[y/N]" };
    loop {
        let answer = terminal.ask(&format!("{question} {choices} "))?;
        match answer.trim().to_ascii_lowercase().as_str() {
            "" => return Ok(default),
            "y" | "yes" => return Ok(true),
            "n" | "no" => return Ok(false),
            _ => {}
        }
    }
}

/// The terminal of this process.
pub struct ProcessTerminal {
    editor: OsString,
}

impl ProcessTerminal {
    /// The editor is `VISUAL`, else `EDITOR`, else `vi`.
    pub fn new(environment: &Environment) -> ProcessTerminal {
        let editor = environment.variable("VISUAL").or_else(|| environment.variable("EDITOR"));
        ProcessTerminal { editor: editor.cloned().unwrap_or_else(|| "vi".into()) }
    }
}

impl Terminal for ProcessTerminal {
    fn ask(&mut self, question: &str) -> io::Result<String> {
        let mut err = io::stderr();
        err.write_all(question.as_bytes())?;
        err.flush()?;
        read_answer()
    }

    fn ask_secret(&mut self, question: &str) -> io::Result<String> {
        let echo_off = EchoOff::begin()?;
        let answer = self.ask(question);
        drop(echo_off);
        writeln!(io::stderr())?;
        answer
    }

    fn edit(&mut self, initial: &str) -> io::Result<String> {
        let mut file = tempfile::Builder::new().prefix("eccfg-").suffix(".txt").tempfile()?;
        file.write_all(initial.as_bytes())?;
        file.flush()?;
        // Through the shell, as git does it: EDITOR may contain arguments.
        let status = Command::new("sh").arg("-c").arg("exec $0 \"$1\"").arg(&self.editor).arg(file.path()).status()?;
        if !status.success() {
            return Err(io::Error::other(format!("the editor {} ended with {status}", self.editor.to_string_lossy())));
        }
        std::fs::read_to_string(file.path())
    }
}

fn read_answer() -> io::Result<String> {
    let mut line = String::new();
    if io::stdin().lock().read_line(&mut line)? == 0 {
        return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the terminal gave no answer"));
    }
    Ok(line.trim_end_matches(['\n', '\r']).to_owned())
}

/// The first line of standard input, for a secret that a program passes through a pipe.
pub fn secret_from_stdin(what: &'static str) -> Result<Secret, SettingsError> {
    let path = || "standard input".into();
    let line = ec_daemon::os::files::read_first_line(&mut io::stdin().lock());
    let line = line.map_err(|source| SettingsError::Read { path: path(), source })?;
    if line.is_empty() { Err(SettingsError::EmptySecret { path: path(), what }) } else { Ok(Secret::new(line)) }
}

/// Turns the terminal's echo off until it is dropped.
struct EchoOff {
    before: termios::Termios,
}

impl EchoOff {
    fn begin() -> io::Result<EchoOff> {
        let before = termios::tcgetattr(io::stdin())?;
        let mut without = before.clone();
        without.local_flags.remove(LocalFlags::ECHO);
        termios::tcsetattr(io::stdin(), SetArg::TCSAFLUSH, &without)?;
        Ok(EchoOff { before })
    }
}

impl Drop for EchoOff {
    fn drop(&mut self) {
        let _ = termios::tcsetattr(io::stdin(), SetArg::TCSAFLUSH, &self.before);
    }
}

/// A terminal for tests, with scripted answers.
#[derive(Default)]
pub struct ScriptedTerminal {
    /// The answers, in order.
    pub answers: std::collections::VecDeque<String>,
    /// The prompts that were shown.
    pub prompts: std::rc::Rc<std::cell::RefCell<Vec<String>>>,
}

impl Terminal for ScriptedTerminal {
    fn ask(&mut self, question: &str) -> io::Result<String> {
        self.prompts.borrow_mut().push(question.to_owned());
        self.answers.pop_front().ok_or_else(|| io::Error::new(io::ErrorKind::UnexpectedEof, "no answer is left"))
    }

    fn ask_secret(&mut self, question: &str) -> io::Result<String> {
        self.ask(question)
    }

    fn edit(&mut self, initial: &str) -> io::Result<String> {
        self.ask(initial)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unclear_answer_prompts_again() {
        let mut terminal =
            ScriptedTerminal { answers: ["maybe".to_owned(), "YES".to_owned()].into(), ..Default::default() };
        assert!(yes_or_no(&mut terminal, "Add it?", false).unwrap());
        assert_eq!(terminal.prompts.borrow().len(), 2);
        assert!(yes_or_no(&mut terminal, "And now?", false).is_err());
    }
}
