//! What nodes ask each other about guests: one question and one answer on a stream of the kind
//! [`Guests`](StreamKind::Guests).

use peerage_cluster::wire::StreamKind;
use peerage_types::codec::{self, DecodeError};
use peerage_types::id::NodeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::guest::{GuestKey, tame};
use super::inventory::{Delta, Inventory, Signed};

/// How many samples of its load a guest has.
pub const SAMPLES_MAX: usize = 40;

/// How many of the latest events of a guest are told.
pub const HISTORY_MAX: usize = 20;

/// How long the words of an event may be, in bytes.
const MESSAGE_BYTES_MAX: usize = 600;

/// A question.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Question {
    /// What are your guests? With `waits`, the answer comes when there is news, or after half a minute. So a node that
    /// asks again and again has a subscription, which ends when it stops asking.
    Look {
        /// The digest of the inventory that the asking node has.
        digest: Option<u64>,
        /// The number of the loads that it has.
        sample: u64,
        /// Whether to wait for news.
        waits: bool,
    },
    /// What is the history of this guest of yours?
    Detail(GuestKey),
    /// Keep this inventory.
    Keep {
        /// The inventory, of the asking node or of a dead one.
        inventory: Box<Signed>,
        /// How many milliseconds ago its node last said that it holds.
        age_ms: u64,
    },
    /// Do you still keep this inventory? Asked by its own node, it also says that the inventory still holds.
    Renew {
        /// Whose.
        node: NodeId,
        /// Its digest.
        digest: u64,
    },
    /// Which inventory of this node do you keep?
    Recall(NodeId),
}

/// An answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    /// To [`Question::Look`].
    Seen {
        /// The digest of the inventory now.
        digest: u64,
        /// What makes that inventory of the one that the asking node has.
        update: Update,
        /// The number of the latest loads.
        sample: u64,
        /// The loads, in the order of the guests; `None` where the asking node has them.
        loads: Option<Vec<Load>>,
    },
    /// To [`Question::Detail`].
    Detail(Detail),
    /// To [`Question::Keep`] and [`Question::Renew`]: whether that inventory, or a later one, is kept.
    Keeps(bool),
    /// To [`Question::Recall`]: the inventory, and how many milliseconds ago its node last said that it holds.
    Recalled(Option<(Box<Signed>, u64)>),
}

/// How an inventory has changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Update {
    /// Not at all.
    Same,
    /// By this.
    Delta(Delta),
    /// It is this one now.
    Whole(Inventory),
}

/// What a guest uses of its host: processor time in tenths of a percent of one processor, and memory in KiB.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Load(pub Option<u32>, pub Option<u64>);

impl Load {
    /// The processor time, in percent of one processor.
    pub fn cpu_percent(self) -> Option<f64> {
        self.0.map(|tenths| f64::from(tenths) / 10.0)
    }

    /// The memory, in bytes.
    pub fn memory_bytes(self) -> Option<u64> {
        self.1.map(|kib| kib.saturating_mul(1024))
    }
}

/// The history of one guest, as far as its node remembers it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Detail {
    /// Its loads, the oldest first.
    pub samples: Vec<Load>,
    /// What happened to it, the latest first.
    pub history: Vec<Moment>,
}

/// Something that happened to a guest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Moment {
    /// When, in milliseconds since 1970.
    pub at_ms: u64,
    /// What.
    pub message: String,
}

impl Detail {
    /// The same within all bounds.
    #[must_use]
    pub fn bounded(mut self) -> Self {
        self.samples.truncate(SAMPLES_MAX);
        self.history.truncate(HISTORY_MAX);
        self.history.iter_mut().for_each(|moment| tame(&mut moment.message, MESSAGE_BYTES_MAX));
        self
    }
}

impl Question {
    /// The binary form.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Reads the binary form.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode(bytes, StreamKind::Guests.frame_bytes_max())
    }
}

impl Answer {
    /// The binary form.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Reads the binary form.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode(bytes, StreamKind::Guests.frame_bytes_max())
    }
}
