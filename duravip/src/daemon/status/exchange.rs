//! Sends [status queries](StatusQuery) to other members, and answers theirs.

use std::net::SocketAddr;

use duravip_core::{Member, MemberId};
use ec_wire::sync::locked;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

use super::control::{ControlService, REPLY_TIMEOUT, blocking};
use crate::daemon::engine;
use crate::daemon::health::connect;
use crate::daemon::inbox::{Input, Snapshot};
use crate::daemon::status::{self, StatusQuery};
use crate::sys;

/// Limit of a reply after decompression: one about 10,240 addresses with long names has a tenth of this.
const MAX_REPLY_BYTES: usize = 64 << 20;
/// Queries for which this member connects concurrently, each with dozens of sockets. Further ones get no result.
const MAX_CONNECTING: usize = 4;

impl ControlService {
    /// Answers the queries of other daemons until the event loop ends.
    pub async fn answer_queries(self, mut queries: mpsc::Receiver<engine::PeerQuery>) {
        let mut connecting = JoinSet::new();
        while let Some((from, number, query)) = queries.recv().await {
            while connecting.try_join_next().is_some() {}
            let Ok(query) = postcard::from_bytes::<StatusQuery>(&query) else { continue };
            let reply = match query {
                StatusQuery::Endpoints => self.config.borrow().endpoints(),
                StatusQuery::Vouchers => json!(locked(&self.checks).vouchers()),
                StatusQuery::Connect(_) if connecting.len() >= MAX_CONNECTING => Value::Null,
                StatusQuery::Connect(endpoints) => {
                    connecting.spawn(self.clone().connect_for(from, number, endpoints));
                    continue;
                }
                StatusQuery::Survivor => {
                    let Ok(snapshot) = self.snapshot().await else { return };
                    json!(self.as_survivor(&snapshot))
                }
                query => {
                    let Ok(Snapshot { member, .. }) = self.snapshot().await else { return };
                    let evaluate = || status::evaluate(&member, sys::now(), &query);
                    if status::leads(&member) { blocking(evaluate) } else { Value::Null }
                }
            };
            self.reply(from, number, &reply);
        }
    }

    async fn connect_for(self, owner: MemberId, number: u64, endpoints: Vec<SocketAddr>) {
        let config = self.config.borrow().clone();
        let mut connections = connect::try_all(endpoints, &config).await;
        // The failure of a member that is cut off says nothing about the owner.
        if connections.values().any(|result| *result != connect::Connection::Accepted) {
            let Ok(snapshot) = self.snapshot().await else { return };
            let report = snapshot.member.report();
            connections.retain(|to, result| *result == connect::Connection::Accepted || !report.is_cut_off(to.ip()));
        }
        self.reply(owner, number, &json!(connections));
    }

    /// Compresses here: a reply about 10,240 addresses has megabytes, which would delay the event loop's heartbeats.
    fn reply(&self, to: MemberId, number: u64, reply: &Value) {
        let compressed = blocking(|| lz4_flex::block::compress_prepend_size(reply.to_string().as_bytes()));
        self.inbox.send(Input::Reply(to, number, compressed));
    }

    /// The leader that this member knows.
    pub(in crate::daemon) async fn leader(&self) -> Option<MemberId> {
        let Snapshot { member, .. } = self.snapshot().await.ok()?;
        Some(member.leadership()?.leader)
    }

    /// The leader's reply; `None` if there is no leader or no reply.
    pub(super) async fn query_leader<T: DeserializeOwned>(&self, member: &Member, query: &StatusQuery) -> Option<T> {
        if status::leads(member) {
            return blocking(|| Option::deserialize(status::evaluate(member, sys::now(), query)).ok()?);
        }
        self.query(member.leadership()?.leader, query).await
    }

    /// The reply of another member; `None` if it has none.
    pub(in crate::daemon) async fn query<T: DeserializeOwned>(
        &self,
        member: MemberId,
        query: &StatusQuery,
    ) -> Option<T> {
        let query = postcard::to_vec(query).ok()?;
        let (sender, receiver) = oneshot::channel();
        self.inbox.send(Input::Query(member, query, sender));
        let reply = tokio::time::timeout(REPLY_TIMEOUT, receiver).await.ok()?.ok()?;
        let size = reply.first_chunk().map_or(0, |size| u32::from_le_bytes(*size) as usize);
        if size > MAX_REPLY_BYTES {
            return None;
        }
        let read = || {
            let reply = lz4_flex::block::decompress_size_prepended(&reply).ok()?;
            serde_json::from_slice::<Option<T>>(&reply).ok()?
        };
        blocking(read)
    }
}
