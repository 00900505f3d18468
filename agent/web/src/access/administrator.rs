//! The offer to add an administrator with a password, which follows Create Cluster.

use axum::extract::Form;
use axum::response::{IntoResponse, Redirect, Response};
use maud::html;
use peerage_api::ApiResult;
use peerage_api::access::{AddGrant, AddUser, RemoveUser};
use serde::Deserialize;

use crate::menu::Page;
use crate::page::with_error_status;
use crate::view::View;
use crate::widgets::input::{FieldError, Input, bad_request};

pub(crate) const PATH: &str = "/add-administrator";

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct AdministratorForm {
    name: String,
    password: String,
    repeated: String,
}

pub(crate) async fn show_form(view: View) -> Response {
    let form = AdministratorForm { name: "admin".to_owned(), ..AdministratorForm::default() };
    render_form(&view, &form, None)
}

pub(crate) async fn add_administrator(view: View, Form(form): Form<AdministratorForm>) -> Response {
    if form.password != form.repeated {
        let error = bad_request(view.messages().cluster.passwords_differ);
        return render_form(&view, &form, Some(&FieldError::at("repeated", &error)));
    }
    match add_user_with_grant(&view, &form).await {
        Ok(()) => Redirect::to(Page::Cluster.path()).into_response(),
        Err(error) => {
            let inputs = [("password", "password"), ("name", "name")];
            render_form(&view, &form, Some(&FieldError::locate(&error, &inputs)))
        }
    }
}

async fn add_user_with_grant(view: &View, form: &AdministratorForm) -> ApiResult<()> {
    let name = form.name.trim().to_owned();
    let password = Some(form.password.clone());
    view.call(AddUser { name: name.clone(), password, ..AddUser::default() }).await?;

    let grant = AddGrant {
        to: format!("user:{name}"),
        role: "Administrator".to_owned(),
        path: "/".to_owned(),
        propagate: true,
        until: None,
        reason: None,
        forbid: false,
    };
    let granted = view.call(grant).await.map(drop);
    if granted.is_err() {
        // Leave no user behind whose name would block the next attempt.
        drop(view.call(RemoveUser { user: name }).await);
    }
    granted
}

fn render_form(view: &View, form: &AdministratorForm, error: Option<&FieldError<'_>>) -> Response {
    let labels = &view.messages().cluster;
    let users = &view.messages().permissions;
    let content = html! {
        header.head { div { h1 { (labels.add_administrator) } p.lead { (labels.why_administrator) } } }
        div.stack.page-narrow {
            (FieldError::render_general(view, error))
            form.panel method="post" action=(PATH) {
                div.body.fields {
                    (Input::new("name", labels.user_name, &form.name).required().render(view, error))
                    (Input::new("password", users.password, &form.password).help(users.password_help).secret().required().render(view, error))
                    (Input::new("repeated", labels.repeat_password, &form.repeated).secret().required().render(view, error))
                }
                div.foot {
                    button.btn.primary { (view.messages().forms.add) }
                    a.btn href=(Page::Cluster.path()) { (labels.skip) }
                }
            }
        }
    };
    let response = view.page_with_sidebar(labels.add_administrator, "permissions", None, &content);
    with_error_status(error.map(|failure| failure.error), response)
}
