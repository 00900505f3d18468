//! Renders member and guest states as an icon, a label and a colour.

use maud::{Markup, html};
use peerage_api::cluster::members::{Member, MemberState, relay_in};
use peerage_api::guests::migration::MIGRATING_STATUS;
use peerage_api::guests::vms::TEMPLATE_STATUS;
use peerage_api::guests::{Guest, Kind, State};
use peerage_api::text::url_encoded;

use super::icons::Icon;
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

    /// Returns the icon and the label of what a guest is.
    pub(super) fn guest_kind(&self, guest: &Guest) -> (Icon, &'static str) {
        match guest.kind {
            _ if is_template(guest) => (Icon::TEMPLATE, self.messages().vms.template),
            Kind::Vm => (Icon::GUESTS, self.messages().guests.vm),
            Kind::Container => (Icon::CONTAINER, self.messages().guests.container),
        }
    }

    /// Returns why nothing can be done with a guest, if its node is down.
    pub(super) fn offline_reason(&self, guest: &Guest) -> Option<String> {
        let node = self.permitted_nodes().iter().find(|node| node.id == guest.node_id)?;
        (node.state == MemberState::Down).then(|| (self.messages().guests.node_is_down)(&node.name))
    }

    /// Renders a state with its icon.
    pub(super) fn render_member_state(&self, state: &MemberState) -> Markup {
        html! { span.s.(member_state_class(state)) data-mark { (self.state_label(state)) } }
    }

    /// Describes how a member is reached.
    pub(super) fn describe_network_path(&self, member: &Member) -> String {
        let labels = &self.messages().state;
        match relay_in(&member.path) {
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

pub(super) fn is_template(guest: &Guest) -> bool {
    guest.engine_state == TEMPLATE_STATUS
}

/// Returns the guests of which a list shows another copy. During a migration both nodes list the
/// VM, and it is shown only where it runs.
pub(super) fn migration_duplicates<'g>(guests: impl Iterator<Item = &'g Guest>) -> Vec<&'g Guest> {
    let mut copies = Vec::from_iter(guests.filter(|guest| guest.engine_state == MIGRATING_STATUS));
    // Among the copies of a VM, the running one sorts first and is kept.
    copies.sort_by_key(|guest| (&guest.key, guest.state != State::Running));
    let later_copies = copies.windows(2).filter(|pair| pair[0].key == pair[1].key);
    later_copies.map(|pair| pair[1]).collect()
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
