//! Notices: active alerts about this node that need an operator, such as a full disk, clock skew or
//! loss of connectivity.
//!
//! The code that detects a condition sets it here, as often as it likes, and clears it when it is
//! resolved. The notice then appears in `status`, produces an event when it begins and ends, and is
//! gossiped to all nodes as node metadata. It is logged once, and repeated failures are logged as a
//! count at growing intervals. The logic is in `peerage_types::notice`.

mod descriptors;
mod disk;
#[cfg(any(test, feature = "test-util"))]
pub mod testing;

use std::sync::Arc;

use peerage_host::clock::Clock;
use peerage_types::notice::{Board, NoticeKind, Said, State};
use peerage_types::time::HowLong;
use serde_json::json;
use tokio::sync::watch;
use tracing::{error, info, warn};

use crate::feed::Feed;
use crate::feed::Happening;

pub use descriptors::watch_descriptors;
pub use disk::watch_disk;

/// A handle for reading and setting the active notices. Cheap to clone.
#[derive(Clone)]
pub struct Notices {
    board: watch::Sender<Board>,
    happenings: Feed<Happening>,
    clock: Clock,
    name: Arc<dyn Fn() -> String + Send + Sync>,
}

impl Notices {
    /// Creates an empty set of notices. `name` returns the current name of this node.
    pub fn new(
        happenings: Feed<Happening>,
        clock: Clock,
        name: impl Fn() -> String + Send + Sync + 'static,
    ) -> Self {
        Self { board: watch::Sender::default(), happenings, clock, name: Arc::new(name) }
    }

    /// Sets the notice of this kind, or clears it with `None`. Call it whenever the state may have
    /// changed; an unchanged state is not reported again.
    pub fn set(&self, kind: NoticeKind, state: Option<State>) {
        let now = self.clock.now();
        self.take(kind, |board| board.set(kind, state, now));
    }

    /// Like [`Notices::set`], but logs nothing and emits no event. For conditions that have their
    /// own event kind.
    pub fn show(&self, kind: NoticeKind, state: Option<State>) {
        let now = self.clock.now();
        self.board.send_modify(|board| drop(board.set(kind, state, now)));
    }

    /// Records an occurrence of a failure and activates its notice. Occurrences are counted.
    pub fn again(&self, kind: NoticeKind, state: State) {
        let now = self.clock.now();
        self.take(kind, |board| board.again(kind, state, now));
    }

    /// Logs and emits an event that an active notice now affects one more item.
    pub fn spreads(&self, kind: NoticeKind, words: String) {
        warn!("{words}");
        self.tell(kind, words, "begins");
    }

    /// Removes notices whose subject no longer exists. The event says that the notice ended, not
    /// that the problem was fixed.
    pub fn forget(&self, kinds: &[NoticeKind]) {
        let mut stood = Vec::new();
        self.board.send_if_modified(|board| {
            stood = board.forget(kinds);
            !stood.is_empty()
        });
        for kind in stood {
            self.tell(kind, "this notice no longer applies".to_owned(), "ends");
        }
    }

    /// Returns a watch on the active notices.
    pub fn board(&self) -> watch::Receiver<Board> {
        self.board.subscribe()
    }

    fn take(&self, kind: NoticeKind, change: impl FnOnce(&mut Board) -> Option<Said>) {
        let mut said = None;
        self.board.send_if_modified(|board| {
            let before = board.clone();
            said = change(board);
            *board != before
        });
        match said {
            None => {}
            Some(Said::Begins { message, hint }) => {
                let words = format!("{message}; {hint}");
                if kind.is_grave() {
                    error!("{words}")
                } else {
                    warn!("{words}")
                }
                self.tell(kind, words, "begins");
            }
            Some(Said::Again { message, times, lasted }) => {
                warn!("{message} ({times} times in {})", HowLong(lasted));
            }
            Some(Said::Ends { times, lasted }) => {
                let lasted = HowLong(lasted);
                let times = if times > 1 { format!(", {times} times") } else { String::new() };
                info!("{} (it lasted {lasted}{times})", kind.over());
                self.tell(kind, kind.over().to_owned(), "ends");
            }
        }
    }

    fn tell(&self, kind: NoticeKind, message: String, notice: &str) {
        let happening = Happening::here(kind.word(), &(self.name)(), message);
        let happening = Happening { data: json!({ "notice": notice }), ..happening };
        self.happenings.tell(happening, self.clock.now().wall_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::testing::{notices, told};
    use super::*;

    #[tokio::test]
    async fn a_state_is_told_when_it_begins_and_when_it_ends_and_shows_in_between() {
        let (notices, happenings) = notices();
        let full = || State::new("the disk is full", "free some space");
        notices.again(NoticeKind::Disk, full());
        notices.again(NoticeKind::Disk, full());
        let shown = notices.board().borrow().clone();
        let shown: Vec<_> = shown.standing().map(|(k, n)| (k, n.times)).collect();
        assert_eq!(shown, [(NoticeKind::Disk, 2)]);
        notices.set(NoticeKind::Disk, None);
        notices.set(NoticeKind::Disk, None);
        assert_eq!(notices.board().borrow().standing().count(), 0);
        let expected =
            ["disk the disk is full; free some space", "disk writing to the disk works again"];
        assert_eq!(told(&happenings).await, expected);
    }
}
