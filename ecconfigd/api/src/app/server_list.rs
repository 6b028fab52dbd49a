//! The list of servers for clients that ask for it, so that none depends on the server that it was configured with.

use cluster::api::MAX_LISTED_SERVERS;
use http::HeaderValue;

use super::App;

impl App {
    /// The members' addresses, those of voters first. Empty if there is no other server to turn to.
    pub(crate) fn server_list(&self) -> Option<HeaderValue> {
        let mut addresses = self.core.member_addresses();
        addresses.truncate(if addresses.len() > 1 { MAX_LISTED_SERVERS } else { 0 });
        HeaderValue::from_str(&addresses.join(",")).ok()
    }
}
