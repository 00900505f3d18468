//! The migrations that are running or in doubt, and the operator's decision about the latter.

use axum::extract::Form;
use axum::response::{IntoResponse as _, Redirect, Response};
use maud::{Markup, html};
use peerage_access_proto::Privilege;
use peerage_api::ApiError;
use peerage_api::guests::migration::{ListMigrations, Migration, Resolution, ResolveMigration};
use peerage_api::guests::vms::vm_resource;

use crate::page::{MIGRATIONS_PATH, render_warning, with_error_status};
use crate::state::render_node_link;
use crate::view::View;
use crate::widgets::layout::Confirmation;

pub(super) async fn show_migrations(view: View) -> Response {
    render_page(&view, None).await
}

pub(super) async fn resolve_migration(
    view: View,
    Form(request): Form<ResolveMigration>,
) -> Response {
    match view.call(request).await {
        Ok(_) => Redirect::to(MIGRATIONS_PATH).into_response(),
        Err(error) => render_page(&view, Some(&error)).await,
    }
}

async fn render_page(view: &View, error: Option<&ApiError>) -> Response {
    let list = match view.call(ListMigrations {}).await {
        Ok(list) => list,
        Err(error) => return view.render_error_page(&error),
    };
    let labels = &view.messages().migration;
    let content = html! {
        header.head { h1 { (labels.migrations) } }
        div.stack data-live[!list.migrations.is_empty()] {
            @if let Some(error) = error { (view.render_error(error)) }
            @if !list.missing.is_empty() {
                (render_warning(html! { p { ((labels.missing)(&list.missing.join(", "))) } }))
            }
            @if list.migrations.is_empty() { section.panel { div.nil { p { (labels.none) } } } }
            @for migration in &list.migrations { (render_migration(view, migration)) }
        }
    };
    with_error_status(error, view.page_with_sidebar(labels.migrations, "migration", None, &content))
}

fn render_migration(view: &View, migration: &Migration) -> Markup {
    let labels = &view.messages().migration;
    let Migration { id, node, node_id, peer, uuid, name, .. } = migration;
    let may_resolve = [Privilege::GuestMigrate, Privilege::GuestModify]
        .iter()
        .all(|privilege| view.is_allowed(privilege.on(vm_resource(node_id, uuid))));
    html! {
        section.panel data-key={ (node_id) "/" (id) } {
            header.ruled {
                h2.break {
                    (name) (view.messages().guests.on_node) (render_node_link(node_id, node))
                }
                @if migration.in_doubt {
                    span.s.warn { (labels.in_doubt) }
                } @else {
                    span.s.turning { (labels.in_progress) }
                }
            }
            div.body {
                p.break { (view.render_message(&migration.message)) }
                @if migration.resolvable { p.soft { ((labels.advice)(peer)) } }
            }
            @if migration.resolvable && may_resolve {
                (render_resolution_buttons(view, migration))
            }
        }
    }
}

/// Renders the buttons Keep and Discard of a migration in doubt, each with its confirmation.
fn render_resolution_buttons(view: &View, migration: &Migration) -> Markup {
    let labels = &view.messages().migration;
    let Migration { id, node, node_id, peer, uuid, .. } = migration;
    let choices = [
        (Resolution::Keep, "keep", labels.keep, (labels.keep_means)(node, peer)),
        (Resolution::Discard, "discard", labels.discard, (labels.discard_means)(node)),
    ];
    html! {
        div.foot {
            @for (resolution, value, label, consequence) in choices {
                @let dialog = format!("{value}-{id}-{node_id}");
                @let body = html! {
                    p { (consequence) }
                    input type="hidden" name="node" value=(node_id);
                    input type="hidden" name="uuid" value=(uuid);
                    input type="hidden" name="resolution" value=(value);
                };
                button.btn.danger[resolution == Resolution::Discard] popovertarget=(dialog) {
                    (label)
                }
                @let confirmation = Confirmation {
                    id: &dialog,
                    title: label,
                    action: MIGRATIONS_PATH,
                    body,
                    button: label,
                    is_destructive: true,
                };
                (confirmation.render(view))
            }
        }
    }
}
