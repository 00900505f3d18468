//! How a consumer is described, and how it stands.

use std::sync::Arc;

use peerage_crdt::Stamp;

use super::sheet::Fields;

/// How a consumer stands.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Standing {
    /// Something has changed, and it is given that soon.
    Due,
    /// It is being given something.
    AtWork,
    /// It has taken all up to this stamp.
    Done(Option<Stamp>),
    /// There is nothing for it to do, or root did not turn it on: then with how to do that.
    Off(Option<String>),
    /// It did not take what it was given last, and is given it again.
    Failed(Arc<str>),
}

/// How a consumer is described. A section has no description: root turns it on, on each host.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Description {
    pub(super) stamp: Option<Stamp>,
    pub(super) fields: Fields,
    /// Why it cannot be used, whatever its fields say.
    pub(super) refused: Option<String>,
}
