//! What the handler of a duplex operation returns.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use peerage_api::ApiError;
use peerage_api::duplex::{Control, Duplex};
use peerage_console::{MessageSocket, Traffic};
use peerage_types::id::NodeId;

use super::ReplyShape;

impl ReplyShape for Duplex {
    type Reply = DuplexReply;
}

/// A session that starts once the connection is upgraded. Until then, nothing has happened.
pub struct DuplexReply {
    /// The ID and name of the node to which the session is forwarded.
    pub(crate) forwarded_to: Option<(NodeId, String)>,
    pub(crate) traffic: Traffic,
    /// Runs the session, and returns its last message.
    pub(crate) run: Box<dyn FnOnce(DuplexClient) -> BoxFuture<'static, Option<Control>> + Send>,
}

/// The client of a session.
pub(crate) struct DuplexClient {
    pub(crate) socket: Arc<MessageSocket>,
    /// Resolves when the client's credential has ended, or the agent stops.
    pub(crate) interrupted: BoxFuture<'static, ApiError>,
    /// Restarts the idle timeout of the client's web session.
    pub(crate) record_activity: Box<dyn Fn() + Send + Sync>,
}
