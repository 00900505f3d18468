//! When a CA is left alone, because it has asked for that (`Retry-After`, RFC 8555, section 6.6).
//!
//! The pause that an order met stands in the record of its certificate, and holds the orders of the account and its
//! questions for windows. The pause that another request met stands in `@cert-pause/ACCOUNT`, and holds only requests of
//! the same kind: a CA that never tells its windows must not keep certificates from being renewed.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{Fleet, HOUR_MS, digest};
use crate::replica::{Document, Edit, Path};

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

    fn of(&self, errand: Errand) -> Option<&Pause> {
        match errand {
            Errand::Account => self.account.as_ref(),
            Errand::Window => self.window.as_ref(),
        }
    }
}

impl Fleet {
    /// For how long an errand of an account still waits, and the CA's words; `None` where it may go.
    pub fn pause_of(&self, account: &str, errand: Errand) -> Option<(Duration, &str)> {
        let ca = digest(&self.catalog.account(account).ok()?.directory);
        let own = self.catalog.pauses.get(account).and_then(|pauses| pauses.of(errand));
        let own = own.filter(|pause| pause.ca == ca && self.is_credible(pause.at_ms));
        let own = own.map(|it| (it.at_ms + it.wait_ms.min(PAUSE_MAX_MS), it.words.as_str()));
        // A key that may be stolen is replaced also while orders pause.
        let of_orders = self.pause_of_orders(account).filter(|_| errand == Errand::Window);
        let (until_ms, words) = own.max(of_orders).filter(|(until, _)| *until > self.now_ms)?;
        Some((Duration::from_millis(until_ms - self.now_ms), words))
    }

    /// The edit that tells all nodes that the CA has answered an errand with these words, and wants them to wait.
    pub fn pausing(
        &self,
        account: &str,
        errand: Errand,
        wait: Duration,
        words: &str,
    ) -> Option<(Path, Edit)> {
        let pause = Pause {
            ca: digest(&self.catalog.account(account).ok()?.directory),
            at_ms: self.now_ms,
            wait_ms: u64::try_from(wait.as_millis()).unwrap_or(u64::MAX),
            words: words.chars().take(WORDS_MAX).collect(),
        };
        let set = [(errand.field().parse().ok()?, json!(pause))].into();
        Some((format!("{PAUSES}{account}").parse().ok()?, Edit { set, ..Edit::default() }))
    }
}
