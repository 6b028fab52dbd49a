//! The list of servers for clients that ask for it, so that none depends on the server that it was configured with.

use ec_wire::MAX_LISTED_SERVERS;
use http::HeaderValue;

use super::App;

impl App {
    /// The members' addresses, those of voters first. A single server has nothing to add to what its clients know.
    pub(crate) fn server_list(&self) -> Option<HeaderValue> {
        let mut addresses = self.core.member_addresses();
        if addresses.len() < 2 {
            return None;
        }
        addresses.truncate(MAX_LISTED_SERVERS);
        HeaderValue::from_str(&addresses.join(",")).ok()
    }
}
