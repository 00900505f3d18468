//! The states of members and guests as a shape, a word and a colour; and the roll, which has one tick for each.

use maud::{Markup, html};
use peerage_api::guests::{Guest, State};
use peerage_api::members::{Member, MemberState};
use peerage_api::text::url_encoded;

use super::view::View;

impl View {
    /// The word for a state, in the reader's language. One of a newer version is shown as it came.
    pub(super) fn state_word<'s>(&self, state: &'s MemberState) -> &'s str {
        let words = &self.words().state;
        match state {
            MemberState::Alive => words.alive,
            MemberState::Suspect => words.suspect,
            MemberState::Down => words.down,
            MemberState::Left => words.left,
            MemberState::Removed => words.removed,
            MemberState::Other(word) => word,
        }
    }

    /// The word for the state of a guest, in the reader's language.
    pub(super) fn guest_state_word(&self, state: State) -> &'static str {
        let words = &self.words().guests;
        match state {
            State::Running => words.running,
            State::Starting => words.starting,
            State::Stopping => words.stopping,
            State::Stopped => words.stopped,
            State::Paused => words.paused,
            State::Crashed => words.crashed,
            State::Unknown => words.unknown,
        }
    }

    /// A state, with its shape.
    pub(super) fn state(&self, state: &MemberState) -> Markup {
        html! { span.s.(class(state)) data-mark { (self.state_word(state)) } }
    }

    /// How a member is reached.
    pub(super) fn path_of(&self, member: &Member) -> String {
        let words = &self.words().state;
        match member.path.strip_prefix("via ") {
            Some(other) => (words.via)(other),
            None if member.is_self => words.itself.to_owned(),
            None if member.path == "direct" => words.direct.to_owned(),
            None if member.state == MemberState::Alive => words.unmeasured.to_owned(),
            None => String::new(),
        }
    }

    /// One tick for each member, in the order of the tree: who is alive.
    pub(super) fn roll(&self) -> Markup {
        let alive = self.current().filter(|member| member.state == MemberState::Alive).count();
        let said = (self.words().state.roll)(alive, self.current().count());
        html! {
            div.roll.big role="img" aria-label=(said) {
                @for member in self.current() {
                    @if member.state == MemberState::Alive { i {} } @else { i.(class(&member.state)) {} }
                }
            }
        }
    }
}

/// The class of a state in the stylesheet. One of a newer version is shown as unknown.
pub(super) fn class(state: &MemberState) -> &str {
    match state {
        MemberState::Other(_) => "stale",
        known => known.word(),
    }
}

/// The class of the state of a guest in the stylesheet.
pub(super) fn guest_class(state: State) -> &'static str {
    match state {
        State::Starting | State::Stopping => "turning",
        State::Unknown => "stale",
        state => state.word(),
    }
}

/// The path of the page of a guest.
pub(super) fn page_of_guest(guest: &Guest) -> String {
    format!("/guests/{}/{}/{}", guest.node_id, guest.engine, url_encoded(&guest.key, false))
}

/// The shape of a state, beside its word.
pub(super) fn glyph(state: &MemberState) -> Markup {
    html! { i.g.(class(state)) aria-hidden="true" {} }
}
