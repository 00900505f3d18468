//! The context shared by all consumers of one cluster's settings.

use std::sync::Arc;

use peerage_helper::Hands;
use peerage_node::membership::Membership;
use tokio::sync::{Mutex, Notify};

use super::courier::Courier;
use super::mirror::Mirror;
use super::records::Records;

pub(super) struct Ground {
    pub(super) membership: Arc<Membership>,
    pub(super) hands: Hands,
    pub(super) courier: Courier,
    pub(super) records: Records,
    pub(super) mirror: Option<Mirror>,
    /// Serializes template rendering, because each render may use a lot of memory.
    pub(super) rendering: Mutex<()>,
    /// Signalled when a consumer's status changes.
    pub(super) changed: Notify,
}
