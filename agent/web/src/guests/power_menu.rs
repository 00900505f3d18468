//! The power menu of a guest. Its entries post to the guest's page, which runs them.

use std::time::Duration;

use maud::{Markup, html};
use peerage_access_proto::Privilege;
use peerage_api::ApiResult;
use peerage_api::guests::engine_actions::{self, ActionSpec, ENGINE_ACTIONS, EngineAction as _};
use peerage_api::guests::migration::{IN_DOUBT_STATUS, MIGRATING_STATUS};
use peerage_api::guests::{Action, Guest, PowerRequirement};
use serde::Deserialize;

use super::components::action_label;
use super::power_runner::{new_operation_id, run_on_one_guest};
use crate::state::{guest_url, is_template};
use crate::view::View;
use crate::widgets::input::bad_request;
use crate::widgets::layout::Confirmation;

/// How long the page waits for an action. After that, it shows the action's task.
const ACTION_WAIT: Duration = Duration::from_secs(3);

/// An entry of the menu.
#[derive(Clone, Copy)]
pub(super) enum PowerItem {
    Power(Action),
    Engine(&'static ActionSpec),
}

#[derive(Deserialize)]
pub(super) struct PowerForm {
    action: String,
    /// A random ID, which makes resubmitting the form idempotent.
    operation: String,
    /// The page to return to.
    pub(super) back: Option<String>,
}

/// Where entries are rendered.
pub(super) struct Placement<'p> {
    /// Precedes the IDs of the elements, since a page can show an entry in several places.
    pub(super) id_prefix: &'p str,
    /// The page to return to.
    pub(super) back: &'p str,
}

/// Returns all entries, in the order of the menu.
fn all_items() -> Vec<PowerItem> {
    let orderly = [Action::Start, Action::Resume, Action::Stop, Action::Restart, Action::Pause];
    let mut items = Vec::from(orderly.map(PowerItem::Power));
    items.extend(ENGINE_ACTIONS.iter().copied().map(PowerItem::Engine));
    items.push(PowerItem::Power(Action::Kill));
    items
}

/// Returns the entries that the user can apply to the guest now.
pub(super) fn possible_items(view: &View, guest: &Guest) -> Vec<PowerItem> {
    if view.offline_reason(guest).is_some() {
        return Vec::new();
    }
    let mut items = all_items();
    items.retain(|item| view.is_allowed(item.privilege().on(guest.resource())));
    items.retain(|item| item.is_possible(guest));
    items
}

/// Runs the entry that the form names. Returns the task that the page is to follow.
pub(super) async fn run_item(
    view: &View,
    guest: &Guest,
    form: &PowerForm,
) -> ApiResult<Option<String>> {
    if let Some(action) = Action::ALL.into_iter().find(|action| action.as_str() == form.action) {
        return run_on_one_guest(view, action, guest, &form.operation, ACTION_WAIT).await;
    }

    macro_rules! run_if_named {
        ($($request:ident),*) => {$(
            if form.action == engine_actions::$request::SPEC.name {
                let accepted = view.call(engine_actions::$request::for_guest(guest)).await?;
                return Ok(Some(accepted.task));
            }
        )*};
    }
    peerage_api::engine_actions!(run_if_named);
    Err(bad_request("there is no such action"))
}

fn is_action_possible(guest: &Guest, action: Action) -> bool {
    let requirement = action.requirement(guest.engine, guest.kind, guest.state);
    if requirement != PowerRequirement::Engine || is_template(guest) {
        return false;
    }
    let is_migrating = [MIGRATING_STATUS, IN_DOUBT_STATUS].contains(&guest.engine_state.as_str());
    action == Action::Kill || !is_migrating
}

impl PowerItem {
    /// Returns the value of the form's field `action`, which is also the ID of the button.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Power(action) => action.as_str(),
            Self::Engine(action) => action.name,
        }
    }

    /// Returns whether the header shows it as a button beside the menu.
    pub(super) fn is_primary(self) -> bool {
        matches!(self, Self::Power(Action::Start | Action::Resume))
    }

    fn is_destructive(self) -> bool {
        matches!(self, Self::Power(Action::Kill) | Self::Engine(_))
    }

    fn needs_confirmation(self) -> bool {
        !matches!(self, Self::Power(Action::Start | Action::Resume | Action::Pause))
    }

    fn privilege(self) -> Privilege {
        match self {
            Self::Power(_) => Privilege::GuestPower,
            Self::Engine(action) => action.privilege,
        }
    }

    fn is_possible(self, guest: &Guest) -> bool {
        match self {
            Self::Power(action) => is_action_possible(guest, action),
            // Like a restart, it needs a guest that runs.
            Self::Engine(action) => {
                (action.is_offered)(guest.engine, guest.kind)
                    && is_action_possible(guest, Action::Restart)
            }
        }
    }

    fn label(self, view: &View) -> &'static str {
        match self {
            Self::Power(action) => action_label(view, action),
            Self::Engine(action) => view.language.pick(action.label),
        }
    }

    /// Says what the entry does, if it needs confirmation.
    fn consequence(self, view: &View, Guest { name, node, .. }: &Guest) -> Option<String> {
        let labels = &view.messages().guests;
        match self {
            Self::Power(Action::Start | Action::Resume | Action::Pause) => None,
            Self::Power(Action::Stop) => Some((labels.stop_means)(name, node)),
            Self::Power(Action::Restart) => Some((labels.restart_means)(name, node)),
            Self::Power(Action::Kill) => Some((labels.kill_means)(name, node)),
            // The guest's name comes last, because it could contain a placeholder.
            Self::Engine(action) => {
                let sentence = view.language.pick(action.consequence);
                Some(sentence.replace("{node}", node).replace("{guest}", name))
            }
        }
    }

    /// Renders the button, which submits or opens what [`render_form`](Self::render_form) renders.
    pub(super) fn render_button(self, view: &View, place: &Placement<'_>, class: &str) -> Markup {
        let form_id = self.form_id(place);
        let has_dialog = self.needs_confirmation();
        html! {
            button.(class).danger[self.is_destructive()] id={ (place.id_prefix) (self.name()) }
                popovertarget=[has_dialog.then_some(&form_id)] form=[(!has_dialog).then_some(&form_id)]
            {
                (self.label(view))
            }
        }
    }

    /// Renders the hidden form or the dialog. It must be outside the menu, which hides its contents
    /// when it closes.
    pub(super) fn render_form(self, view: &View, guest: &Guest, place: &Placement<'_>) -> Markup {
        let id = self.form_id(place);
        let url = guest_url(guest);
        let inputs = html! {
            input type="hidden" name="operation" value=(new_operation_id());
            input type="hidden" name="action" value=(self.name());
            input type="hidden" name="back" value=(place.back);
        };
        let Some(consequence) = self.consequence(view, guest) else {
            return html! { form id=(id) method="post" action=(url) hidden { (inputs) } };
        };

        let label = self.label(view);
        let effect = view.guest_context.get().and_then(|context| context.effects.get(self.name()));
        let body = html! {
            p { (consequence) }
            @if let Some(effect) = effect { p.soft { (view.render_message(effect)) } }
            (inputs)
        };
        let dialog = Confirmation {
            id: &id,
            title: &(view.messages().guests.confirm)(label, &guest.name),
            action: &url,
            body,
            button: label,
            is_destructive: self.is_destructive(),
        };
        dialog.render(view)
    }

    fn form_id(self, place: &Placement<'_>) -> String {
        format!("{}confirm-{}", place.id_prefix, self.name())
    }
}
