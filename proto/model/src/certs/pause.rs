//! When a CA is left alone, because it has asked for that (`Retry-After`, RFC 8555, section 6.6).
//!
//! The pause that an order met stands in the record of its certificate, and holds the orders of the account and its
//! questions for windows. The pause that another request met stands in `@cert-pause/ACCOUNT`, and holds only requests of
//! the same kind: a CA that never tells its windows must not keep certificates from being renewed.

use std::time::Duration;

use peerage_crdt::{Document, Edit, Path};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{HOUR_MS, digest};

/// What the paths of the records of pauses begin with.
pub(super) const PAUSES: &str = "@cert-pause/";

/// How long one answer of the CA pauses other requests at most. It may be about one name alone.
pub(super) const PAUSE_MAX_MS: u64 = 3 * HOUR_MS;

/// How much of the CA's words is kept, in characters.
const WORDS_MAX: usize = 500;

/// A kind of request that nodes send by themselves, and that is no part of an order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Errand {
    /// To register an account, or to finish its rollover.
    Account,
    /// To ask when a certificate is to be renewed.
    Window,
}

impl Errand {
    /// The edit that records a pause for this errand of an account, which begins at this time.
    pub(super) fn pausing(
        self,
        (account, directory): (&str, &str),
        at_ms: u64,
        wait: Duration,
        words: &str,
    ) -> Option<(Path, Edit)> {
        let wait_ms = u64::try_from(wait.as_millis()).unwrap_or(u64::MAX);
        let words = words.chars().take(WORDS_MAX).collect();
        let pause = Pause { ca: digest(&directory), at_ms, wait_ms, words };
        let set = [(self.field().parse().ok()?, json!(pause))].into();
        Some((format!("{PAUSES}{account}").parse().ok()?, Edit { set, ..Edit::default() }))
    }

    fn field(self) -> &'static str {
        match self {
            Self::Account => "account",
            Self::Window => "window",
        }
    }
}

/// The latest pauses of one account.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Pauses {
    account: Option<Pause>,
    window: Option<Pause>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Pause {
    /// The hash of the CA's directory. The name of an account may go to another CA.
    ca: u64,
    at_ms: u64,
    wait_ms: u64,
    words: String,
}

impl Pauses {
    pub(super) fn read(document: &Document) -> Self {
        let of = |errand: Errand| Pause::deserialize(document.value(errand.field())?).ok();
        Self { account: of(Errand::Account), window: of(Errand::Window) }
    }

    /// The latest pause of an errand at the CA with this directory: when it began, when it ends, and the CA's words.
    pub(super) fn of(&self, errand: Errand, directory: &str) -> Option<(u64, u64, &str)> {
        let pause = match errand {
            Errand::Account => &self.account,
            Errand::Window => &self.window,
        };
        let Pause { at_ms, wait_ms, words, .. } =
            pause.as_ref().filter(|pause| pause.ca == digest(&directory))?;
        Some((*at_ms, at_ms.saturating_add((*wait_ms).min(PAUSE_MAX_MS)), words))
    }
}
