//! What all consumers of a Data Center's settings stand on.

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
    /// Templates are rendered one at a time, since each may take much memory.
    pub(super) rendering: Mutex<()>,
    /// Told when a consumer stands another way.
    pub(super) changed: Notify,
}
