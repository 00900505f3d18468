//! Publishes membership events to the event feed.

use peerage_host::clock::Clock;

use crate::feed::{Feed, Happening};

/// The sink for membership events.
#[derive(Clone)]
pub struct Chronicle {
    happenings: Feed<Happening>,
    clock: Clock,
}

impl Chronicle {
    /// Creates a sink that timestamps events with `clock`.
    pub(super) fn new(happenings: Feed<Happening>, clock: Clock) -> Self {
        Self { happenings, clock }
    }

    /// Publishes an event with the current time.
    pub(super) fn tell(&self, happening: Happening) {
        self.happenings.tell(happening, self.clock.now().wall_ms);
    }

    /// Publishes an event about a member, as observed by this node.
    pub fn tell_of(&self, member: &str, kind: &'static str, message: String) {
        self.tell(Happening::here(kind, member, message));
    }
}
