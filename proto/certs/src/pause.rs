//! Backoff requested by a CA (`Retry-After`, RFC 8555, section 6.6).
//!
//! A pause returned for an order is stored in that certificate's record, and blocks the account's
//! orders and renewal-window queries. A pause returned for another request is stored in
//! `@cert-pause/ACCOUNT` and blocks only requests of the same kind, so that a CA that never serves
//! renewal windows cannot block renewals.

use std::time::Duration;

use peerage_crdt::{Document, Edit, Path};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{HOUR_MS, digest};

/// Path prefix of pause records.
pub(super) const PAUSES: &str = "@cert-pause/";

/// Maximum time for which one `Retry-After` response pauses an account's other requests, in
/// milliseconds. The pause is capped because the CA might have meant it for a single name only.
pub(super) const PAUSE_MAX_MS: u64 = 3 * HOUR_MS;

/// Maximum stored length of the CA's message, in characters.
const MESSAGE_CHARS_MAX: usize = 500;

/// A kind of background request to a CA that is not part of an order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CaRequestKind {
    /// Registering an account, or finishing its key rollover.
    Account,
    /// Querying a certificate's renewal window.
    Window,
}

impl CaRequestKind {
    /// Returns the edit that records a backoff requested by the CA at `directory`: requests of this
    /// kind for `account` are paused for `wait`, starting at `at_ms`.
    pub(super) fn edit_recording_pause(
        self,
        account: &str,
        directory: &str,
        at_ms: u64,
        wait: Duration,
        message: &str,
    ) -> Option<(Path, Edit)> {
        let wait_ms = u64::try_from(wait.as_millis()).unwrap_or(u64::MAX);
        let message = message.chars().take(MESSAGE_CHARS_MAX).collect();
        let pause = Pause { ca: digest(&directory), at_ms, wait_ms, words: message };
        let set = [(self.field_name().parse().ok()?, json!(pause))].into();
        Some((format!("{PAUSES}{account}").parse().ok()?, Edit { set, ..Edit::default() }))
    }

    fn field_name(self) -> &'static str {
        match self {
            Self::Account => "account",
            Self::Window => "window",
        }
    }
}

/// The latest backoff that the CA requested for one account, for each kind of request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Pauses {
    account: Option<Pause>,
    window: Option<Pause>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Pause {
    /// The hash of the CA's directory URL, because the account name may be reused for another CA.
    ca: u64,
    pub(super) at_ms: u64,
    wait_ms: u64,
    /// The CA's message.
    pub(super) words: String,
}

impl Pause {
    pub(super) fn until_ms(&self) -> u64 {
        self.at_ms.saturating_add(self.wait_ms.min(PAUSE_MAX_MS))
    }
}

impl Pauses {
    pub(super) fn from_document(document: &Document) -> Self {
        let [account, window] = [CaRequestKind::Account, CaRequestKind::Window]
            .map(|kind| Pause::deserialize(document.value(kind.field_name())?).ok());
        Self { account, window }
    }

    /// Returns the latest pause of a request kind at this CA.
    pub(super) fn latest_pause(&self, kind: CaRequestKind, directory: &str) -> Option<&Pause> {
        let pause = match kind {
            CaRequestKind::Account => &self.account,
            CaRequestKind::Window => &self.window,
        };
        pause.as_ref().filter(|pause| pause.ca == digest(&directory))
    }
}
