//! The description and status of a consumer.

use std::sync::Arc;

use peerage_crdt::Stamp;

use super::snapshot::Fields;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ConsumerStatus {
    /// A change is waiting to be applied.
    Pending,
    /// A change is being applied.
    Running,
    /// All changes up to the one with this stamp are applied.
    Done(Option<Stamp>),
    /// There is nothing to do, or root has not enabled the feature on this host. In the latter case
    /// the message says how to enable it.
    Off(Option<String>),
    /// The last run failed and will be retried.
    Failed(Arc<str>),
}

/// The settings document that defines a hook, template, storage or metrics target. It is empty for
/// a built-in section, which root enables on each host.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct ConsumerDescription {
    pub(super) stamp: Option<Stamp>,
    pub(super) fields: Fields,
    /// The reason why the consumer cannot be used, regardless of its fields.
    pub(super) rejection: Option<String>,
}
