//! Renders member and guest states as an icon, a label and a colour.

use maud::{Markup, html};
use peerage_api::guests::{Guest, State};
use peerage_api::members::{Member, MemberState};
use peerage_api::text::url_encoded;
use peerage_types::released;

use super::view::View;

impl View {
    /// Returns the localized label of a member state. An unknown state from a newer version is
    /// returned verbatim.
    pub(super) fn state_label<'s>(&self, state: &'s MemberState) -> &'s str {
        let labels = &self.messages().state;
        match state {
            MemberState::Alive => labels.alive,
            MemberState::Suspect => labels.suspect,
            MemberState::Down => labels.down,
            MemberState::Left => labels.left,
            MemberState::Removed => labels.removed,
            MemberState::Other(word) => word,
        }
    }

    /// Returns the localized label of a guest state.
    pub(super) fn guest_state_label(&self, state: State) -> &'static str {
        let labels = &self.messages().guests;
        match state {
            State::Running => labels.running,
            State::Starting => labels.starting,
            State::Stopping => labels.stopping,
            State::Stopped => labels.stopped,
            State::Paused => labels.paused,
            State::Crashed => labels.crashed,
            State::Unknown => labels.unknown,
        }
    }

    /// Renders a state with its icon.
    pub(super) fn render_member_state(&self, state: &MemberState) -> Markup {
        html! { span.s.(member_state_class(state)) data-mark { (self.state_label(state)) } }
    }

    /// Describes how a member is reached.
    pub(super) fn describe_network_path(&self, member: &Member) -> String {
        let labels = &self.messages().state;
        match released::relay_in(&member.path) {
            Some(other) => (labels.via)(other),
            None if member.is_self => labels.itself.to_owned(),
            None if member.path == "direct" => labels.direct.to_owned(),
            None if member.state == MemberState::Alive => labels.unmeasured.to_owned(),
            None => String::new(),
        }
    }
}

/// Returns the CSS class of a member state. A state from a newer version is styled as unknown.
pub(super) fn member_state_class(state: &MemberState) -> &str {
    match state {
        MemberState::Other(_) => "stale",
        known => known.as_str(),
    }
}

/// Returns the CSS class of a guest state.
pub(super) fn guest_state_class(state: State) -> &'static str {
    match state {
        State::Starting | State::Stopping => "turning",
        State::Unknown => "stale",
        state => state.as_str(),
    }
}

/// Returns the URL path of a guest's page.
pub(super) fn guest_url(guest: &Guest) -> String {
    format!("/guests/{}/{}/{}", guest.node_id, guest.engine, url_encoded(&guest.key, false))
}

/// Renders the icon of a state.
pub(super) fn render_state_icon(state: &MemberState) -> Markup {
    html! { i.g.(member_state_class(state)) aria-hidden="true" {} }
}

/// Renders a node's name as a link to its page.
pub(super) fn render_node_link(id: &str, name: &str) -> Markup {
    html! { a.named href={ "/nodes/" (id) } { (name) } }
}
