//! The power menu of a guest. Its entries post to the guest's page, which runs them.

use std::time::Duration;

use futures_util::future::BoxFuture;
use maud::{Markup, html};
use peerage_access_proto::Privilege;
use peerage_api::guests::migration::{IN_DOUBT_STATUS, MIGRATING_STATUS};
use peerage_api::guests::{Action, Guest, PowerRequirement, ResetGuest};
use peerage_api::{ApiError, ApiResult};
use serde::Deserialize;

use super::power_runner::{new_operation_id, run_on_one_guest};
use crate::i18n::MessageCatalog;
use crate::state::{guest_url, is_template};
use crate::view::View;
use crate::widgets::input::bad_request;
use crate::widgets::layout::Confirmation;

/// How long the page waits for an action. After that, it shows the action's task.
const ACTION_WAIT: Duration = Duration::from_secs(3);

/// The entries, in the order of the menu. Each needs `guest.power`.
static POWER_MENU: &[PowerItem] = &[
    PowerItem::new("start", ACTION, |text| text.guests.start).primary(),
    PowerItem::new("resume", ACTION, |text| text.guests.resume).primary(),
    PowerItem::new("stop", ACTION, |text| text.guests.stop).asks(|text| text.guests.stop_means),
    PowerItem::new("restart", ACTION, |text| text.guests.restart)
        .asks(|text| text.guests.restart_means),
    PowerItem::new("pause", ACTION, |text| text.guests.pause),
    PowerItem::new("reset", RESET, |text| text.guests.reset).warns(|text| text.guests.reset_means),
    PowerItem::new("kill", ACTION, |text| text.guests.kill).warns(|text| text.guests.kill_means),
];

/// Runs the [`Action`] that has the entry's name.
const ACTION: Runner = Runner { is_possible: is_action_possible, run: run_action };

const RESET: Runner = Runner { is_possible: is_reset_possible, run: run_reset };

/// The API operation behind entries of the menu.
struct Runner {
    /// Returns whether the entry with this name applies to the guest now.
    is_possible: fn(&Guest, &str) -> bool,
    /// Runs it, and returns the task that the page is to follow.
    run: for<'r> fn(&'r View, &'r Guest, &'r PowerForm) -> TaskFuture<'r>,
}

type TaskFuture<'r> = BoxFuture<'r, ApiResult<Option<String>>>;

/// Selects the sentence that says what an entry does, given the names of the guest and its node.
type Consequence = fn(&MessageCatalog) -> fn(&str, &str) -> String;

/// An entry of the menu.
pub(super) struct PowerItem {
    /// The value of the form's field `action`, and the ID of the button.
    pub(super) name: &'static str,
    runner: Runner,
    label: fn(&MessageCatalog) -> &'static str,
    /// With this, the entry asks for confirmation.
    consequence: Option<Consequence>,
    is_destructive: bool,
    /// Whether the header shows it as a button beside the menu.
    pub(super) is_primary: bool,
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

/// Returns the entries that the user can apply to the guest now.
pub(super) fn possible_items(view: &View, guest: &Guest) -> Vec<&'static PowerItem> {
    if view.denial_reason(Privilege::GuestPower.on(guest.resource())).is_some() {
        return Vec::new();
    }
    POWER_MENU.iter().filter(|item| (item.runner.is_possible)(guest, item.name)).collect()
}

/// Runs the entry that the form names. Returns the task that the page is to follow.
pub(super) async fn run_item(
    view: &View,
    guest: &Guest,
    form: &PowerForm,
) -> ApiResult<Option<String>> {
    let item = POWER_MENU.iter().find(|item| item.name == form.action);
    (item.ok_or_else(unknown_action_error)?.runner.run)(view, guest, form).await
}

fn unknown_action_error() -> ApiError {
    bad_request("there is no such action")
}

fn find_action(name: &str) -> Option<Action> {
    Action::ALL.into_iter().find(|action| action.as_str() == name)
}

fn is_action_possible(guest: &Guest, name: &str) -> bool {
    let Some(action) = find_action(name) else { return false };
    let requirement = action.requirement(guest.engine, guest.kind, guest.state);
    if requirement != PowerRequirement::Engine || is_template(guest) {
        return false;
    }
    let is_migrating = [MIGRATING_STATUS, IN_DOUBT_STATUS].contains(&guest.engine_state.as_str());
    action == Action::Kill || !is_migrating
}

fn run_action<'r>(view: &'r View, guest: &'r Guest, form: &'r PowerForm) -> TaskFuture<'r> {
    Box::pin(async move {
        let action = find_action(&form.action).ok_or_else(unknown_action_error)?;
        run_on_one_guest(view, action, guest, &form.operation, ACTION_WAIT).await
    })
}

fn is_reset_possible(guest: &Guest, _name: &str) -> bool {
    ResetGuest::is_offered(guest.engine, guest.kind) && is_action_possible(guest, "restart")
}

fn run_reset<'r>(view: &'r View, guest: &'r Guest, _: &'r PowerForm) -> TaskFuture<'r> {
    let request =
        ResetGuest { node: guest.node_id.clone(), engine: guest.engine, key: guest.key.clone() };
    Box::pin(async move { Ok(Some(view.call(request).await?.task)) })
}

impl PowerItem {
    const fn new(
        name: &'static str,
        runner: Runner,
        label: fn(&MessageCatalog) -> &'static str,
    ) -> Self {
        Self { name, runner, label, consequence: None, is_destructive: false, is_primary: false }
    }

    const fn primary(self) -> Self {
        Self { is_primary: true, ..self }
    }

    /// Makes the entry ask for confirmation.
    const fn asks(self, consequence: Consequence) -> Self {
        Self { consequence: Some(consequence), ..self }
    }

    /// Makes the entry ask for confirmation, and marks it as losing data.
    const fn warns(self, consequence: Consequence) -> Self {
        Self { is_destructive: true, ..self.asks(consequence) }
    }

    /// Renders the button, which submits or opens what [`render_form`](Self::render_form) renders.
    pub(super) fn render_button(&self, view: &View, place: &Placement<'_>, class: &str) -> Markup {
        let form_id = self.form_id(place);
        let asks = self.consequence.is_some();
        html! {
            button.(class).danger[self.is_destructive] id={ (place.id_prefix) (self.name) }
                popovertarget=[asks.then_some(&form_id)] form=[(!asks).then_some(&form_id)]
            {
                ((self.label)(view.messages()))
            }
        }
    }

    /// Renders the hidden form or the dialog. It must be outside the menu, which hides its contents
    /// when it closes.
    pub(super) fn render_form(&self, view: &View, guest: &Guest, place: &Placement<'_>) -> Markup {
        let id = self.form_id(place);
        let url = guest_url(guest);
        let inputs = html! {
            input type="hidden" name="operation" value=(new_operation_id());
            input type="hidden" name="action" value=(self.name);
            input type="hidden" name="back" value=(place.back);
        };
        let Some(consequence) = self.consequence else {
            return html! { form id=(id) method="post" action=(url) hidden { (inputs) } };
        };

        let label = (self.label)(view.messages());
        let effect = view.guest_context.get().and_then(|context| context.effects.get(self.name));
        let body = html! {
            p { (consequence(view.messages())(&guest.name, &guest.node)) }
            @if let Some(effect) = effect { p.soft { (view.render_message(effect)) } }
            (inputs)
        };
        let dialog = Confirmation {
            id: &id,
            title: &(view.messages().guests.confirm)(label, &guest.name),
            action: &url,
            body,
            button: label,
            is_destructive: self.is_destructive,
        };
        dialog.render(view)
    }

    fn form_id(&self, place: &Placement<'_>) -> String {
        format!("{}confirm-{}", place.id_prefix, self.name)
    }
}
