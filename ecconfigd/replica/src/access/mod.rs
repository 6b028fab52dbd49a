//! Who may do what: accounts, tokens, certificates, the audit log, and what waits for a review.

pub(crate) mod accounts;
pub mod audit;
pub(crate) mod authority;
pub(crate) mod clearance;
mod exposed;
pub(crate) mod join_tokens;
pub(crate) mod login_codes;
pub(crate) mod people;
pub(crate) mod review;

pub use self::accounts::Accounts;
pub use self::audit::Audit;
pub use self::authority::{Advanced, Authority};
pub use self::join_tokens::{JoinTokens, UnusedToken};
pub use self::login_codes::{CODE_LIFE, LoginCodes, WaitingLogin};
pub use self::people::People;
pub use self::review::{Remark, Review};
