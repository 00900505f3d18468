//! The context shared by all consumers of one cluster's settings.

use std::sync::Arc;

use peerage_helper::HelperClient;
use peerage_node::membership::Membership;
use peerage_node::tasks::TaskLog;
use tokio::sync::{Mutex, Notify};

use super::checkpoint::CheckpointStore;
use super::delivery::TargetSender;
use super::file_group::{FileGroups, SecretCommands};
use super::mirror::Mirror;

pub(super) struct ApplyContext {
    pub(super) membership: Arc<Membership>,
    pub(super) helper: HelperClient,
    pub(super) tasks: TaskLog,
    pub(super) sender: TargetSender,
    pub(super) checkpoints: CheckpointStore,
    /// For each generated file, the attributes that any template has ever named.
    pub(super) named_attributes: CheckpointStore,
    pub(super) file_groups: FileGroups,
    pub(super) secret_commands: SecretCommands,
    pub(super) mirror: Option<Mirror>,
    /// Serializes template rendering, because each render can use a lot of memory.
    pub(super) rendering: Mutex<()>,
    /// Signalled when a consumer's status changes.
    pub(super) changed: Notify,
}
