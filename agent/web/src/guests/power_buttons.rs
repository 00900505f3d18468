//! The power buttons on a guest's page. They post to that page.

use maud::{Markup, html};
use peerage_api::guests::{Action, Guest, GuestDetail, PowerRequirement};
use peerage_api::migration::{IN_DOUBT_STATUS, MIGRATING_STATUS};
use peerage_api::vms::TEMPLATE_STATUS;

use super::components::action_label;
use super::power_runner;
use crate::layout::Confirmation;
use crate::state::guest_url;
use crate::view::View;

/// Returns whether the guest's current state allows an action.
fn is_possible(guest: &Guest, action: Action) -> bool {
    let requirement = action.requirement(guest.engine, guest.kind, guest.state);
    if requirement != PowerRequirement::Engine || guest.engine_state == TEMPLATE_STATUS {
        return false;
    }
    let is_migrating = [MIGRATING_STATUS, IN_DOUBT_STATUS].contains(&guest.engine_state.as_str());
    action == Action::Kill || !is_migrating
}

pub(super) fn render_power_buttons(view: &View, detail: &GuestDetail) -> Markup {
    let can_resume = is_possible(&detail.guest, Action::Resume);
    let pause_or_resume = if can_resume { Action::Resume } else { Action::Pause };
    let actions = [Action::Start, Action::Stop, Action::Restart, pause_or_resume, Action::Kill];
    html! {
        div.acts #power {
            @for action in actions { (render_power_button(view, detail, action)) }
        }
    }
}

/// Renders the button of an action, which is disabled if the action is impossible now. Stop,
/// Restart and Kill ask for confirmation first.
fn render_power_button(view: &View, detail: &GuestDetail, action: Action) -> Markup {
    let GuestDetail { guest, effects, .. } = detail;
    let labels = &view.messages().guests;
    let label = action_label(view, action);
    if !is_possible(guest, action) {
        return html! { button.btn type="button" disabled aria-disabled="true" { (label) } };
    }

    let url = guest_url(guest);
    let inputs = html! {
        input type="hidden" name="operation" value=(power_runner::new_operation_id());
        input type="hidden" name="action" value=(action);
    };
    let consequence = match action {
        Action::Stop => Some(labels.stop_means),
        Action::Restart => Some(labels.restart_means),
        Action::Kill => Some(labels.kill_means),
        _ => None,
    };
    let Some(consequence) = consequence else {
        return html! {
            form method="post" action=(url) data-key=(action) {
                (inputs)
                button.btn #(action) { (label) }
            }
        };
    };

    let id = format!("confirm-{action}");
    let title = (labels.confirm)(label, &guest.name);
    let body = html! {
        p { (consequence(&guest.name, &guest.node)) }
        @if let Some(effect) = effects.get(action.as_str()) {
            p.soft { (view.render_message(effect)) }
        }
        (inputs)
    };
    let is_destructive = action == Action::Kill;
    let dialog =
        Confirmation { id: &id, title: &title, action: &url, body, button: label, is_destructive };
    html! {
        button.btn.danger[is_destructive] #(action) popovertarget=(id) { (label) }
        (dialog.render(view))
    }
}
