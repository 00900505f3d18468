//! Renders member and guest states as an icon, a label and a colour. Also renders the status strip,
//! a row with one coloured mark per member.

use maud::{Markup, html};
use peerage_api::guests::{Guest, State};
use peerage_api::members::{Member, MemberState};
use peerage_api::text::url_encoded;

use super::view::View;

impl View {
    /// Returns the localized label of a member state. An unknown state from a newer version is
    /// returned verbatim.
    pub(super) fn state_label<'s>(&self, state: &'s MemberState) -> &'s str {
        let words = &self.messages().state;
        match state {
            MemberState::Alive => words.alive,
            MemberState::Suspect => words.suspect,
            MemberState::Down => words.down,
            MemberState::Left => words.left,
            MemberState::Removed => words.removed,
            MemberState::Other(word) => word,
        }
    }

    /// Returns the localized label of a guest state.
    pub(super) fn guest_state_label(&self, state: State) -> &'static str {
        let words = &self.messages().guests;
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

    /// Renders a state with its icon.
    pub(super) fn state(&self, state: &MemberState) -> Markup {
        html! { span.s.(class(state)) data-mark { (self.state_label(state)) } }
    }

    /// Describes how a member is reached.
    pub(super) fn path_of(&self, member: &Member) -> String {
        let words = &self.messages().state;
        match member.path.strip_prefix("via ") {
            Some(other) => (words.via)(other),
            None if member.is_self => words.itself.to_owned(),
            None if member.path == "direct" => words.direct.to_owned(),
            None if member.state == MemberState::Alive => words.unmeasured.to_owned(),
            None => String::new(),
        }
    }

    /// Renders a row with one mark per member, coloured by its state, in the order of the sidebar
    /// tree.
    pub(super) fn status_strip(&self) -> Markup {
        let alive =
            self.current_members().filter(|member| member.state == MemberState::Alive).count();
        let output = (self.messages().state.roll)(alive, self.current_members().count());
        html! {
            div.roll.big role="img" aria-label=(output) {
                @for member in self.current_members() {
                    @if member.state == MemberState::Alive { i {} } @else { i.(class(&member.state)) {} }
                }
            }
        }
    }
}

/// Returns the CSS class of a member state. A state from a newer version is styled as unknown.
pub(super) fn class(state: &MemberState) -> &str {
    match state {
        MemberState::Other(_) => "stale",
        known => known.as_str(),
    }
}

/// Returns the CSS class of a guest state.
pub(super) fn guest_class(state: State) -> &'static str {
    match state {
        State::Starting | State::Stopping => "turning",
        State::Unknown => "stale",
        state => state.as_str(),
    }
}

/// Returns the URL path of a guest's page.
pub(super) fn page_of_guest(guest: &Guest) -> String {
    format!("/guests/{}/{}/{}", guest.node_id, guest.engine, url_encoded(&guest.key, false))
}

/// Renders the icon of a state.
pub(super) fn glyph(state: &MemberState) -> Markup {
    html! { i.g.(class(state)) aria-hidden="true" {} }
}
