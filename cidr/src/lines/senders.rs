//! Whose lines the ready patterns believe. Any local user can log a line under the tag `sshd`.

use config_documents::schema::cidr::Ready;

/// Who has handed a line to logd.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sender<'a> {
    /// The input cannot tell: a file, a pipe, the network, or a syslog daemon that relays the lines of all users.
    Unknown,
    Root,
    /// Another user, by name.
    User(&'a str),
}

/// A program that has ready patterns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Program {
    Sshd,
    Postfix,
    Dovecot,
    Exim,
    Nginx,
}

impl Program {
    pub fn of(ready: Ready) -> Self {
        match ready {
            Ready::Sshd | Ready::SshdKeys => Self::Sshd,
            Ready::Postfix | Ready::PostfixSasl | Ready::PostfixRejects | Ready::PostfixPostscreen => Self::Postfix,
            Ready::Dovecot => Self::Dovecot,
            Ready::Exim => Self::Exim,
            Ready::Nginx => Self::Nginx,
        }
    }

    /// False if the system has named a sender who is not this program.
    pub fn may_be(self, sender: Sender<'_>) -> bool {
        match sender {
            Sender::Unknown | Sender::Root => true,
            Sender::User(name) => self.users().contains(&name),
        }
    }

    /// The accounts that distributions create for the program.
    fn users(self) -> &'static [&'static str] {
        match self {
            Self::Sshd => &["sshd"],
            Self::Postfix => &["postfix"],
            Self::Dovecot => &["dovecot", "dovenull"],
            Self::Exim => &["Debian-exim", "exim"],
            Self::Nginx => &["www-data", "nginx", "http"],
        }
    }
}
