//! The Pools pages: the list, and one pool with its guests and permissions.

use axum::Router;
use axum::extract::Path;
use axum::response::Response;
use axum::routing::get;
use maud::{Markup, html};
use peerage_access_proto::{Privilege, Resource};
use peerage_api::access::pools::{GetPool, ListPools, POOLS_PATH, Pool, PoolGuest, pool_path};
use peerage_api::guests::{Guest, ListGuests};
use peerage_api::text::url_encoded;
use peerage_server::api::Agent;

use super::forms::{PageForms, RejectedForm, render_unshown_error};
use super::return_to::PermissionsPage;
use super::{choices, grants, pool_actions, pool_quota};
use crate::icons::Icon;
use crate::menu::Page;
use crate::page::{try_page, with_error_status};
use crate::state::guest_state_class;
use crate::view::View;
use crate::widgets::input::Input;
use crate::widgets::layout::Confirmation;
use crate::widgets::pool_tree::{member_url, pool_url};
use crate::widgets::table::{Column, SortKey};

pub(crate) fn routes() -> Router<Agent> {
    Router::new().route(Page::Pools.path(), get(show_pools)).route("/pools/{pool}", get(show_pool))
}

async fn show_pools(view: View) -> Response {
    render_pool_list(&view, None).await
}

async fn show_pool(view: View, Path(pool): Path<String>) -> Response {
    render_pool_page(&view, &pool, None).await
}

/// Returns the paths whose permissions reach a guest through its pool.
pub(super) fn paths_reaching(view: &View, guest: &Guest) -> Vec<String> {
    let Ok(node) = guest.node_id.parse() else { return Vec::new() };
    let access = view.agent.sign_in().rights().policy().access;
    let pools = access.pools_of(node, guest.engine, &guest.key).maybe;
    let mut paths: Vec<_> = pools.iter().map(|id| pool_path(&access.pools().name_of(id))).collect();
    if !paths.is_empty() {
        paths.push(POOLS_PATH.to_owned());
    }
    paths
}

fn has_privilege(view: &View, privilege: Privilege, path: &str) -> bool {
    view.is_allowed(privilege.on(Resource::Path(path)))
}

pub(super) async fn render_pool_list(view: &View, rejected: Option<&RejectedForm>) -> Response {
    let labels = &view.messages().pools;
    let permissions = &view.messages().permissions;
    let mut pools = try_page!(view, view.try_visible_items(ListPools {}).await);
    view.sort_rows(&mut pools, |pool, column| {
        (column == "pool").then(|| SortKey::text(&pool.name))
    });

    let forms = PageForms { page: &PermissionsPage::Pools, rejected };
    let form = forms.form(view, pool_actions::ADD);
    let panel = html! {
        section.panel #pools aria-label=(labels.pools) {
            @if pools.is_empty() {
                div.body { p.soft { (labels.none) } }
            } @else {
                (render_pool_table(view, &pools))
            }
            @if has_privilege(view, Privilege::PoolModify, POOLS_PATH) {
                @let fields = html! {
                    (form.render_input(Input::new("name", permissions.name, "").placeholder("dev").required()))
                    (form.render_input(Input::new("comment", permissions.comment, "")))
                };
                (form.render_collapsible_form(labels.add_pool, &fields, permissions.add_it))
            }
        }
    };
    let content = html! { div.stack { (render_unshown_error(view, rejected)) (panel) } };
    let facts = html! { li { (labels.intro) } };
    let page = view.render_section_page(Page::Pools, &facts, &Markup::default(), &content);
    with_error_status(rejected.map(|rejected| &rejected.error), page)
}

fn render_pool_table(view: &View, pools: &[Pool]) -> Markup {
    let labels = &view.messages().permissions;
    let guests = view.messages().guests.guests;
    let columns = [
        Column::new("pool", labels.name),
        Column::new("", guests),
        Column::new("", labels.comment),
    ];
    html! {
        table.cards {
            thead { tr { (view.render_headings(&columns)) } }
            tbody {
                @for pool in pools {
                    tr data-key=(pool.id) {
                        td.lead-c { a href=(pool_url(&pool.id)) { b { (pool.name) } } }
                        td data-th=(guests) { (pool.guests.len()) }
                        td.break data-th=(labels.comment) {
                            (pool.comment.as_deref().unwrap_or_default())
                        }
                    }
                }
            }
        }
    }
}

/// Renders the page of the pool with this ID or name.
pub(super) async fn render_pool_page(
    view: &View,
    id_or_name: &str,
    rejected: Option<&RejectedForm>,
) -> Response {
    let pool = try_page!(view, view.call(GetPool { pool: id_or_name.to_owned() }).await);
    let page = PermissionsPage::Pool(pool.id.clone());
    let forms = PageForms { page: &page, rejected };
    let path = pool_path(&pool.name);
    let may_modify = has_privilege(view, Privilege::PoolModify, &path);

    // The panels are rendered first, so that an error is not repeated above the form that shows it.
    let panels = html! {
        (render_guests_panel(view, forms, &pool).await)
        (pool_quota::render_panel(view, forms, &pool))
        @if has_privilege(view, Privilege::AccessAudit, &path) {
            (render_grants_panel(view, forms, &path).await)
        }
        @if may_modify { (render_details_form(view, forms, &pool)) }
    };
    let content = html! {
        p.crumb { a href=(Page::Pools.path()) { (Page::Pools.label(view.language)) } }
        header.head {
            div {
                h1.break { (pool.name) }
                ul.facts {
                    li { ((view.messages().guests.count)(pool.guests.len())) }
                    li { code.break { (path) } }
                    @if let Some(comment) = &pool.comment { li.break { (comment) } }
                }
            }
            div.acts {
                @if may_modify { (render_remove_button(view, &page, &pool)) }
                @if has_privilege(view, Privilege::GuestCreate, &path) {
                    a.btn.primary href={ "/guests/new?pool=" (url_encoded(&pool.name, false)) } {
                        (Icon::PLUS) (view.messages().vms.create_vm)
                    }
                }
            }
        }
        div.stack { (render_unshown_error(view, rejected)) (panels) }
    };
    let response = view.page_with_sidebar(&pool.name, Page::Pools.guide_topic(), None, &content);
    with_error_status(rejected.map(|rejected| &rejected.error), response)
}

async fn render_guests_panel(view: &View, forms: PageForms<'_>, pool: &Pool) -> Markup {
    let labels = &view.messages().pools;
    let guests = &view.messages().guests;
    let may_modify = has_privilege(view, Privilege::PoolModify, &pool_path(&pool.name));
    let candidates = if may_modify { list_candidates(view, pool).await } else { Vec::new() };
    let columns = [
        Column::new("", guests.guest),
        Column::new("", guests.state),
        Column::new("", guests.node),
        Column::actions(view),
    ];
    let form = forms.form(view, pool_actions::ADD_GUEST);
    let permissions = &view.messages().permissions;
    html! {
        section.panel #pool-guests {
            header {
                h2 { (guests.guests) }
                @if !pool.guests.is_empty() {
                    a href={ "/guests?q=pool:" (url_encoded(&pool.name, false)) } { (labels.in_list) }
                }
            }
            @if pool.guests.is_empty() {
                div.body { p.soft { (labels.no_guests) } }
            } @else {
                table.cards {
                    thead { tr { (view.render_headings(&columns)) } }
                    tbody {
                        @for guest in &pool.guests {
                            (render_guest_row(view, may_modify.then_some(forms.page), guest))
                        }
                    }
                }
            }
            @if !candidates.is_empty() {
                @let options = candidates.iter().map(|(value, label)| (&**value, &**label));
                @let fields = html! {
                    div {
                        (form.render_select("id", guests.guest, permissions.choose, options))
                        p.help { (labels.add_guest_help) }
                    }
                };
                (form.render_collapsible_form(labels.add_guest, &fields, permissions.add_it))
            }
        }
    }
}

/// Renders a member. `editable_page` is the page to return to, if the user may change the pool.
fn render_guest_row(
    view: &View,
    editable_page: Option<&PermissionsPage>,
    guest: &PoolGuest,
) -> Markup {
    let labels = &view.messages().pools;
    let guests = &view.messages().guests;
    let id = format!("{}/{}/{}", guest.node_id, guest.engine, guest.key);
    html! {
        tr data-key=(id) {
            td.lead-c.break {
                @match &guest.name {
                    Some(name) => a href=(member_url(guest)) { b { (name) } },
                    None => b { (guest.key) },
                }
                span.sub2 { (guest.engine) }
            }
            td data-th=(guests.state) {
                @if guest.name.is_some() {
                    span.s.(guest_state_class(guest.state)) { (view.guest_state_label(guest.state)) }
                } @else {
                    span.soft { (labels.not_listed) }
                }
                @if guest.conflict { span.sub2 { span.s.warn { (labels.conflict) } } }
            }
            td data-th=(guests.node) { (guest.node) }
            td.do {
                @if let Some(page) = editable_page {
                    @if guest.conflict {
                        (page.render_action_button(pool_actions::ADD_GUEST, &id, labels.keep))
                    }
                    (page.render_action_button(pool_actions::REMOVE_GUEST, &id, labels.take_out))
                }
            }
        }
    }
}

/// Returns the form value and the label of each guest that the user may put into `pool`.
async fn list_candidates(view: &View, pool: &Pool) -> Vec<(String, String)> {
    let access = view.agent.sign_in().rights().policy().access;
    let mut candidates = Vec::new();
    for guest in view.visible_items(ListGuests::default()).await {
        let Ok(node) = guest.node_id.parse() else { continue };
        let pools = access.pools_of(node, guest.engine, &guest.key).maybe;
        if pools.iter().any(|id| id.to_string() == pool.id)
            || !view.is_allowed(Privilege::PoolModify.on(guest.resource()))
        {
            continue;
        }
        let label = match pools.iter().find_map(|id| access.pools().get(id)) {
            Some(other) => (view.messages().pools.in_pool)(&guest.full_name(), &other.name.shown),
            None => guest.full_name(),
        };
        candidates.push((format!("{}/{}/{}", guest.node_id, guest.engine, guest.key), label));
    }
    candidates
}

async fn render_grants_panel(view: &View, forms: PageForms<'_>, path: &str) -> Markup {
    let mut grants = view.visible_grants().await;
    grants.retain(|grant| {
        let is_inherited = grant.propagate && grant.path == POOLS_PATH;
        grant.path == path || is_inherited
    });
    html! {
        (grants::render_grants_panel(view, forms, &grants, path).await)
        (choices::render_path_suggestions(view).await)
    }
}

fn render_details_form(view: &View, forms: PageForms<'_>, pool: &Pool) -> Markup {
    let labels = &view.messages().permissions;
    let form = forms.form(view, pool_actions::SET);
    let fields = form.render_name_and_comment(&pool.name, pool.comment.as_deref());
    html! {
        section.panel {
            (form.render_collapsible_form(view.messages().pools.details, &fields, labels.save))
        }
    }
}

fn render_remove_button(view: &View, page: &PermissionsPage, pool: &Pool) -> Markup {
    let labels = &view.messages().pools;
    let confirmation = Confirmation {
        id: pool_actions::REMOVE,
        title: &(labels.remove_title)(&pool.name),
        action: &format!("/permissions/{}", pool_actions::REMOVE),
        body: html! { p { (labels.remove_means) } (page.render_hidden_return_field()) },
        button: view.messages().lists.remove,
        is_destructive: true,
    };
    html! {
        button.btn popovertarget=(confirmation.id) { (view.messages().permissions.remove) }
        (confirmation.render(view))
    }
}
