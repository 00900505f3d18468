//! Passes on what was committed: to the other members, and to those who follow changes on this
//! node.

use std::sync::Arc;

use peerage_cluster::roster::Roster;
use peerage_crdt::SignedChange;
use peerage_host::clock::Clock;
use peerage_model::access::Access;
use peerage_model::approval;
use tokio::sync::{Notify, watch};

use super::outbound::MeshOutbox;
use crate::feed::{Feed, Happening, Held, LAZY_BYTES_MAX};
use crate::replica::sync::Pusher;
use crate::replica::{Outlet, Views};

/// How many bytes of settings are pushed at once. More bytes would fill the queue of a peer that is
/// slower than the disk.
const PUSH_BYTES_MAX: usize = 1024 * 1024;

/// Up to how many changes that are told at once are events of their own; more are summed up.
const HAPPENINGS_MAX: usize = 256;

/// The outlet of a member's replica.
pub(super) struct Commits {
    pub(super) pusher: Pusher<MeshOutbox>,
    pub(super) changes: Feed<SignedChange>,
    pub(super) happenings: Feed<Happening>,
    pub(super) views: watch::Receiver<Views>,
    /// Notified when a commit is too large to be pushed to the other members.
    pub(super) large: Arc<Notify>,
    pub(super) clock: Clock,
}

impl Outlet for Commits {
    fn push(&mut self, changes: &[SignedChange], receipt: bool, floor: u64) {
        let settings = || changes.iter().filter(|change| !change.path.is_reserved());
        if settings().map(|change| change.size_bytes()).sum::<usize>() <= PUSH_BYTES_MAX {
            return self.pusher.push(changes, receipt, floor);
        }
        // Sessions bring the settings, each at the pace of its peer. Changes of members and other
        // reserved paths are pushed at once.
        let records = changes.iter().filter(|change| change.path.is_reserved());
        self.pusher.push(&records.cloned().collect::<Vec<_>>(), receipt, floor);
        self.large.notify_one();
    }

    fn tell(&mut self, changes: &[SignedChange]) {
        let at_ms = self.clock.now().wall_ms;
        let settings = || changes.iter().filter(|change| !change.path.is_reserved());
        let views = self.views.borrow();
        let rights = changes.iter().filter(|change| Access::reads(&change.path));
        let rights = rights.filter_map(|c| Happening::of_access(c, &views.access, &views.roster));
        self.happenings.tell_all(rights.collect::<Vec<_>>(), at_ms);
        // An explicit approval changes no document, so its consumers need a signal of their own.
        for change in changes {
            let Some(path) = approval::approved_by(change) else { continue };
            self.happenings.tell(Happening::of_approval(change, &path, &views.roster), at_ms);
            self.changes.tell(change.clone(), at_ms);
        }
        match settings().count() {
            0 => return,
            1..=HAPPENINGS_MAX => {
                let by_node = changes.chunk_by(|a, b| a.dot.writer.node == b.dot.writer.node);
                let happenings = by_node.flat_map(|changes| happenings(changes, &views.roster));
                self.happenings.hold_all(happenings, at_ms);
            }
            _ => {
                let sums = Happening::of_many_changes(settings(), &views.roster);
                self.happenings.tell_all(sums, at_ms);
            }
        }
        self.changes.tell_all(settings().cloned(), at_ms);
    }

    fn tell_ended(&mut self, trials: &[SignedChange]) {
        let (at_ms, views) = (self.clock.now().wall_ms, self.views.borrow());
        let ended = trials.iter().map(|trial| Happening::of_ended_trial(trial, &views.roster));
        self.happenings.tell_all(ended.collect::<Vec<_>>(), at_ms);
        self.changes.tell_all(trials.iter().cloned(), at_ms);
    }
}

/// The events of the settings among these changes, which one node wrote. On most nodes nobody reads them, so a
/// small change is put into words only for a reader.
fn happenings(changes: &[SignedChange], roster: &Roster) -> impl Iterator<Item = Held<Happening>> {
    let on: Arc<str> = roster.name_of(&changes[0].dot.writer.node).into();
    changes.iter().filter(|change| !change.path.is_reserved()).cloned().map(move |change| {
        let (is_small, on) = (change.size_bytes() <= LAZY_BYTES_MAX, on.clone());
        let make = move || Happening::of_change(&change, on.to_string());
        if is_small { Held::lazy(make) } else { Held::Made(make()) }
    })
}
