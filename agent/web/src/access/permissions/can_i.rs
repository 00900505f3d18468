//! The Effective Permissions panel: checks whether a user has a privilege on a path.

use maud::{Markup, html};
use peerage_api::ApiResult;
use peerage_api::access::{CanUser, Verdict};
use serde::Deserialize;

use super::choices::{PATHS, RIGHTS, USERS};
use crate::impersonate::resolve_user_id;
use crate::view::View;

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct PermissionCheckQuery {
    user: String,
    right: String,
    path: String,
}

/// Normalizes a path so that it starts with a slash. Empty input stays empty.
pub(super) fn normalize_path(input: &str) -> String {
    match input.trim() {
        "" => String::new(),
        input => format!("/{}", input.trim_start_matches('/')),
    }
}

/// Renders the form, and the result if a check was requested.
pub(super) async fn render_permission_check_panel(
    view: &View,
    query: &PermissionCheckQuery,
) -> Markup {
    let labels = &view.messages().permissions;
    let typed = query.user.trim();
    // The field's suggestions have the form `user:NAME`.
    let user = typed.strip_prefix("user:").unwrap_or(typed).to_owned();
    let verdict = if user.is_empty() {
        None
    } else {
        let user = user.clone();
        let right = query.right.trim().to_owned();
        Some(view.call(CanUser { user, right, path: normalize_path(&query.path) }).await)
    };
    let policy = view.agent.sign_in().rights().policy();
    let caller = view.caller();
    let impersonation_id = caller.and_then(|caller| resolve_user_id(&policy, caller, &user));
    let inputs = [
        ("user", labels.who, &query.user, "ada", USERS),
        ("right", labels.does, &query.right, "settings.modify", RIGHTS),
        ("path", labels.to_what, &query.path, "/settings/storage", PATHS),
    ];
    html! {
        section.panel {
            header { h2 { (labels.can) } }
            div.body {
                form.tools.ask {
                    @for (name, label, value, example, list) in inputs {
                        label.field {
                            span.label { (label) }
                            input.mono name=(name) value=(value) placeholder=(example) required list=(list)
                                spellcheck="false" autocomplete="off";
                        }
                    }
                    button.btn { (labels.ask) }
                }
                @if let Some(verdict) = &verdict { (render_verdict(view, verdict)) }
                @if let Some(id) = impersonation_id {
                    form method="post" action="/impersonate" {
                        input type="hidden" name="user" value=(id);
                        button.btn { ((labels.as_user)(&user)) }
                    }
                }
            }
        }
    }
}

fn render_verdict(view: &View, verdict: &ApiResult<Verdict>) -> Markup {
    let labels = &view.messages().permissions;
    let verdict = match verdict {
        Ok(verdict) => verdict,
        Err(error) => return view.render_error(error),
    };
    html! {
        div.notice.(if verdict.allowed { "good" } else { "bad" }) role="status" {
            i.g.(if verdict.allowed { "pass" } else { "refuses" }) aria-hidden="true" {}
            div {
                p {
                    b { (if verdict.allowed { labels.yes } else { labels.no }) } " "
                    span { (view.render_phrase(&verdict.reason)) }
                }
                @if let Some(hint) = &verdict.hint { p.small { (view.render_phrase(hint)) } }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn path_is_accepted_with_or_without_leading_slash() {
        for (input, expected) in
            [("settings/dns", "/settings/dns"), (" /nodes ", "/nodes"), ("/", "/"), ("", "")]
        {
            assert_eq!(super::normalize_path(input), expected);
        }
    }
}
