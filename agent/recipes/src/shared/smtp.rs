//! Talks SMTP up to `RCPT`, which makes a mail server open its tables and call its filters. No mail is sent.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpStream};

use agent_machine::error::{Error, Result, fail};

use super::probe::connect;

/// The reply of a server whose spool is full. That has a finding of its own, and must not fail `health`.
const NO_SPACE: &str = "452 4.3.1";

/// `host` is the server's own name. With `is_strict`, the server must have space for a mail, and must be ready to begin
/// TLS if it offers that.
pub(crate) fn talk(address: SocketAddr, host: &str, is_strict: bool) -> Result {
    let stream = connect(address).map_err(|error| Error::silent(address, error))?;
    let mut session = Session { address, stream: BufReader::new(stream), is_strict };
    let mut offers_tls = false;
    for command in
        [String::new(), format!("EHLO {host}"), "MAIL FROM:<>".into(), format!("RCPT TO:<postmaster@{host}>")]
    {
        let reply = session.ask(&command)?;
        offers_tls |= reply.lines().any(|line| line.get(4..) == Some("STARTTLS"));
        if reply.starts_with("421") || reply.starts_with("521") {
            // The server has closed the connection.
            return Ok(());
        }
        if !reply.starts_with('2') {
            break;
        }
    }
    if is_strict && offers_tls {
        session.ask("RSET")?;
        return session.ask("STARTTLS").map(drop);
    }
    let _ = session.exchange("QUIT");
    Ok(())
}

/// Returns the reply if a server offers TLS, and cannot begin it.
pub(crate) fn tls_refusal(address: SocketAddr) -> io::Result<Option<String>> {
    let mut session = Session { address, stream: BufReader::new(connect(address)?), is_strict: false };
    if !session.exchange("")?.starts_with('2') || !session.exchange("EHLO localhost")?.contains("STARTTLS") {
        let _ = session.exchange("QUIT");
        return Ok(None);
    }
    let reply = session.exchange("STARTTLS")?;
    Ok(reply.starts_with("454").then(|| reply.trim_end().to_owned()))
}

struct Session {
    address: SocketAddr,
    stream: BufReader<TcpStream>,
    is_strict: bool,
}

impl Session {
    /// The reply to a command, or the greeting for an empty one.
    fn ask(&mut self, command: &str) -> Result<String> {
        let reply = self.exchange(command).map_err(|error| Error::silent(self.address, error))?;
        if is_fault(command, &reply) && (self.is_strict || !reply.starts_with(NO_SPACE)) {
            let asked = if command.is_empty() { "a connection" } else { command };
            return fail(format!("{} fails {asked} with: {}", self.address, reply.trim_end()));
        }
        Ok(reply)
    }

    fn exchange(&mut self, command: &str) -> io::Result<String> {
        if !command.is_empty() {
            self.stream.get_mut().write_all(format!("{command}\r\n").as_bytes())?;
        }
        let mut reply = String::new();
        loop {
            let mut line = Vec::new();
            if self.stream.read_until(b'\n', &mut line)? == 0 {
                return Err(io::Error::other("the connection was closed"));
            }
            reply.push_str(&String::from_utf8_lossy(&line));
            if line.get(3) != Some(&b'-') {
                return Ok(reply);
            }
        }
    }
}

/// True if the server reports a problem of its own (RFC 3463), and not a policy such as greylisting.
fn is_fault(command: &str, reply: &str) -> bool {
    let text = reply.get(4..).unwrap_or_default();
    // postscreen defers new clients with 4.3.2.
    let is_of_system = text.starts_with("4.3.") && !text.starts_with("4.3.2");
    let is_of_filter = reply.starts_with("451") && !command.starts_with("RCPT");
    // Exim has no enhanced codes.
    let says_so = text.contains("local problem") || text.starts_with("Unexpected failure");
    reply.starts_with('4') && (is_of_system || is_of_filter || says_so)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policies_are_no_faults() {
        for (command, reply, expected) in [
            ("RCPT", "451 4.3.0 <a@b>: Temporary lookup failure", true),
            ("RCPT", "451 4.3.5 Server configuration error", true),
            ("RCPT", "451 Temporary local problem - please try later", true),
            ("MAIL", "451 4.7.1 Service unavailable - try again later", true),
            ("STARTTLS", "454 4.7.0 TLS not available due to local problem", true),
            ("RCPT", "451 4.7.1 Greylisted", false),
            ("RCPT", "454 4.7.1 <a@b>: Relay access denied", false),
            ("RCPT", "450 4.3.2 Service currently unavailable", false),
            ("MAIL", "530 5.7.0 Must issue a STARTTLS command first", false),
            ("", "421 4.7.0 mx Error: too many connections", false),
        ] {
            assert_eq!(is_fault(command, reply), expected, "{reply}");
        }
    }
}
