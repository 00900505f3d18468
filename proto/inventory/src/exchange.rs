//! The guest RPC between nodes: one request and one response on a [`Guests`](StreamKind::Guests)
//! stream.

use peerage_cluster::wire::StreamKind;
use peerage_crdt::Dot;
use peerage_types::codec::{self, DecodeError};
use peerage_types::id::NodeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::guest::{GuestKey, sanitize_text};
use super::inventory::{Delta, Inventory, SignedInventory};

/// Maximum number of load samples per guest.
pub const SAMPLES_MAX: usize = 40;

/// Maximum number of recent events reported per guest.
pub const HISTORY_MAX: usize = 20;

/// Maximum length of an event message, in bytes.
const MESSAGE_BYTES_MAX: usize = 600;

/// A guest RPC request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GuestRpcRequest {
    /// Requests the peer's inventory. With `waits` it is a long poll, which returns on a change or
    /// after half a minute. Repeating it acts as a subscription.
    Look {
        /// The digest of the inventory that the requester has.
        digest: Option<u64>,
        /// The sequence number of the load sample that the requester has.
        sample: u64,
        /// Whether to wait for a change.
        waits: bool,
    },
    /// Requests the history of one of the peer's guests.
    Detail(GuestKey),
    /// Asks the peer to store a copy of a node's guest inventory.
    Keep {
        /// The inventory of the requester, or of a dead node.
        inventory: Box<SignedInventory>,
        /// Milliseconds since the node that the inventory describes last confirmed it.
        age_ms: u64,
    },
    /// Asks whether the peer still stores a copy of an inventory. If the sender is the node that
    /// the inventory describes, this also confirms that the copy is current.
    Renew {
        /// The inventory's node.
        node: NodeId,
        /// The inventory's digest.
        digest: u64,
    },
    /// Requests the stored copy of a node's inventory.
    Recall(NodeId),
    /// Asks the peer to answer only once it is up to date.
    CatchUp {
        /// The changes of the settings that it waits for.
        changes: Vec<Dot>,
        /// The nodes whose inventories it fetches again.
        nodes: Vec<NodeId>,
    },
}

/// A guest RPC response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GuestRpcResponse {
    /// The response to [`GuestRpcRequest::Look`].
    Seen {
        /// The digest of the current inventory.
        digest: u64,
        /// The update from the requester's inventory to the current one.
        update: Update,
        /// The sequence number of the latest load sample.
        sample: u64,
        /// The loads, in guest order, or `None` if the requester already has them.
        loads: Option<Vec<Load>>,
    },
    /// The response to [`GuestRpcRequest::Detail`].
    Detail(Detail),
    /// The response to [`GuestRpcRequest::Keep`] and [`GuestRpcRequest::Renew`]: whether that inventory, or a
    /// later one, is stored.
    Keeps(bool),
    /// The response to [`GuestRpcRequest::Recall`]: the inventory, and the milliseconds since its node
    /// last confirmed it.
    Recalled(Option<(Box<SignedInventory>, u64)>),
    /// The response to [`GuestRpcRequest::CatchUp`]: the last changes that the peer has written.
    CaughtUp(Vec<Dot>),
}

/// An update to an inventory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Update {
    /// The inventory is unchanged.
    Same,
    /// An incremental update.
    Delta(Delta),
    /// A full replacement.
    Whole(Inventory),
}

/// A guest's resource usage: CPU in tenths of a percent of one processor, and memory in KiB.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Load(pub Option<u32>, pub Option<u64>);

impl Load {
    /// Returns the CPU usage, in percent of one processor.
    pub fn cpu_percent(self) -> Option<f64> {
        self.0.map(|tenths| f64::from(tenths) / 10.0)
    }

    /// Returns the memory usage, in bytes.
    pub fn memory_bytes(self) -> Option<u64> {
        self.1.map(|kib| kib.saturating_mul(1024))
    }
}

/// The recent history of one guest.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Detail {
    /// The load samples, oldest first.
    pub samples: Vec<Load>,
    /// The events, newest first.
    pub history: Vec<Moment>,
}

/// An event in a guest's history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Moment {
    /// The time, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// A description of the event.
    pub message: String,
}

impl Detail {
    /// Truncates the lists and messages to their limits.
    #[must_use]
    pub fn bounded(mut self) -> Self {
        self.samples.truncate(SAMPLES_MAX);
        self.history.truncate(HISTORY_MAX);
        for event in &mut self.history {
            sanitize_text(&mut event.message, MESSAGE_BYTES_MAX);
        }
        self
    }
}

impl GuestRpcRequest {
    /// Encodes the request.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Decodes a request.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode(bytes, StreamKind::Guests.frame_bytes_max())
    }
}

impl GuestRpcResponse {
    /// Encodes the response.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Decodes a response.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode(bytes, StreamKind::Guests.frame_bytes_max())
    }
}
