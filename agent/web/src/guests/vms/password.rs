//! The page that sets the password of an account in a VM, through its guest agent.

use axum::extract::Form;
use axum::response::Response;
use maud::html;
use peerage_access_proto::Privilege;
use peerage_api::guests::guest_agent::{SetGuestPassword, uses_guest_agent};
use peerage_api::guests::{Guest, State};

use super::widgets::Widgets;
use super::widgets::entries::{Entries, EntryError, with_rejection_status};
use crate::guests::guest_view::GuestView;
use crate::page::render_field;
use crate::state::guest_url;
use crate::view::View;

pub(super) fn may_set_password(view: &View, guest: &Guest) -> bool {
    uses_guest_agent(guest.engine)
        && guest.state == State::Running
        && view.is_allowed(Privilege::GuestAgent.on(guest.resource()))
}

pub(super) async fn show_form(page: GuestView) -> Response {
    render_form(&page, &Entries::default(), None)
}

pub(super) async fn set_password(page: GuestView, Form(entries): Form<Entries>) -> Response {
    let GuestView { view, guest } = &page;
    let user = entries.raw("user").trim();
    if entries.raw("new") != entries.raw("repeated") {
        let error = EntryError::at("repeated", view.messages().cluster.passwords_differ);
        return render_form(&page, &entries, Some(&error));
    }
    let request = SetGuestPassword {
        node: guest.node_id.clone(),
        engine: guest.engine,
        key: guest.key.clone(),
        user: user.to_owned(),
        password: entries.raw("new").to_owned(),
    };
    if let Err(error) = view.call(request).await {
        return render_form(&page, &entries, Some(&error.into()));
    }
    let text = (view.messages().console.password_is_set)(user);
    view.render_guest_layout(
        guest,
        &html! { div.notice #password-set role="status" { p.break { (text) } } },
    )
}

fn render_form(page: &GuestView, entries: &Entries, error: Option<&EntryError>) -> Response {
    let GuestView { view, guest } = page;
    let messages = view.messages();
    let labels = &messages.console;
    let passwords =
        [("new", messages.account.new_password), ("repeated", messages.cluster.repeat_password)];
    let form = Widgets::render_form(view, entries, error, |widgets| {
        html! {
            form.panel.form #set-password method="post" action=(view.current_path()) {
                header { h2 { (labels.reset_password) } }
                div.body.fields {
                    p { (labels.password_needs_agent) }
                    (widgets.field("user", labels.account).help(labels.account_help).input())
                    @for (name, label) in passwords {
                        (render_field(name, label, "", &html! {
                            input id=(name) name=(name) type="password" required autocomplete="new-password";
                        }))
                    }
                }
                div.foot {
                    button.btn.primary { (labels.reset_password) }
                    a.btn href=(guest_url(guest)) { (messages.shell.cancel) }
                }
            }
        }
    });
    let content = html! { div.stack.page-narrow { (form) } };
    with_rejection_status(error, view.render_guest_layout(guest, &content))
}
