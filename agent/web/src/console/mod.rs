//! The Console page of a guest, and the Shell page of a node. `assets/console.js` runs them.

mod libraries;

use axum::Router;
use axum::extract::{Form, Path};
use axum::response::{Html, IntoResponse as _, Redirect, Response};
use axum::routing::{get, post};
use maud::{Markup, html};
use peerage_api::consoles::{
    ConsoleKind, GuestConsole, ListConsoles, UnsupportedError, console_error,
};
use peerage_api::guests::{Engine, GetGuest, Guest, State};
use peerage_api::{ApiError, ROOT};
use peerage_model::access::{Resource, Right, Verb};
use peerage_server::api::{Agent, ApiResult, authorize};
use peerage_server::http::{ConsolePage, require_caller};

use self::libraries::Library;
use super::assets::CONSOLE_SCRIPT;
use super::page::with_inline_code;
use super::state::guest_url;
use super::view::View;

pub(super) fn routes() -> Router<Agent> {
    Router::new()
        .route("/guests/{node}/{engine}/{key}/console", get(show_guest_console))
        .route("/nodes/{node}/shell", get(show_node_shell))
        .route("/console-error", post(render_console_error))
        .route(libraries::ROUTE, get(libraries::serve_file))
}

async fn show_guest_console(
    view: View,
    Path((node, engine, key)): Path<(String, Engine, String)>,
) -> Response {
    let guest = match view.call(GetGuest { node, engine, key }).await {
        Ok(detail) => detail.guest,
        Err(error) => return view.render_error_page(&error),
    };
    if let Err(error) = require(&view, Verb::GUEST_CONSOLE.on(guest.resource())) {
        return view.render_error_page(&error);
    }
    let labels = &view.messages().console;
    let url = format!("{}/console", guest_url(&guest));
    let offered = ConsoleKind::offered_by(guest.engine, guest.kind);
    let url_of = |kind: ConsoleKind| format!("{url}?kind={}", kind.as_str());
    let chosen =
        offered.iter().find(|kind| view.query_value("kind").is_some_and(|it| it == kind.as_str()));
    let panel = match (chosen, offered) {
        (_, []) => view.render_error(&console_error(UnsupportedError::Engine(engine))),
        (Some(kind), _) | (None, [kind]) => render_console(&view, *kind, &url[1..]).await,
        (None, [first, ..]) => {
            let kind = first_available(&view, &guest).await.unwrap_or(*first);
            return Redirect::to(&url_of(kind)).into_response();
        }
    };
    // The script connects again when this changes, as after a start.
    let run = (guest.state == State::Running).then(|| guest.since.as_deref().unwrap_or("running"));
    let content = html! {
        header.head #console-head data-run=[run] {
            div { h1 { (labels.console) } ul.facts { li { (guest.name) } li { (guest.node) } } }
        }
        @if offered.len() > 1 {
            nav.tabs #console-kinds aria-label=(labels.console) {
                @for kind in offered {
                    a href=(url_of(*kind)) aria-current=[(chosen == Some(kind)).then_some("page")] { (kind_label(&view, *kind)) }
                }
            }
        }
        (panel)
    };
    with_console_policy(view.render_guest_layout(&guest, &content))
}

async fn show_node_shell(view: View, Path(node): Path<String>) -> Response {
    let permitted = require(&view, Verb::NODE_SHELL.on(Resource::Node(&node)));
    let node = match permitted.and_then(|()| view.find_node(&node)) {
        Ok(node) => node,
        Err(error) => return view.render_error_page(&error),
    };
    let labels = &view.messages().console;
    let panel =
        render_console(&view, ConsoleKind::Shell, &format!("hosts/{}/shell", node.id)).await;
    let content = html! {
        header.head #console-head { div { h1 { (labels.shell) } ul.facts { li { "root@" (node.name) } } } }
        (panel)
    };
    with_console_policy(view.page_with_sidebar(labels.shell, "consoles", Some(&node.id), &content))
}

/// Renders an error that the script has received, in the user's language.
async fn render_console_error(view: View, Form(error): Form<ApiError>) -> Html<String> {
    Html(view.render_error(&error).into_string())
}

fn require(view: &View, right: Right<'_>) -> ApiResult<()> {
    authorize(
        &view.agent.sign_in().rights().policy(),
        &*require_caller(&view.request_context)?,
        right,
    )
}

fn with_console_policy(mut page: Response) -> Response {
    page.extensions_mut().insert(ConsolePage);
    page
}

/// Returns the first console for which the guest has a device. Opening a console reports any error.
async fn first_available(view: &View, guest: &Guest) -> Option<ConsoleKind> {
    let request =
        ListConsoles { node: guest.node_id.clone(), engine: guest.engine, key: guest.key.clone() };
    let consoles: Vec<GuestConsole> = view.call(request).await.ok()?;
    let is_offered = |kind: &ConsoleKind| kind.check_offered(guest.engine, guest.kind).is_ok();
    consoles.iter().filter(|it| it.unavailable.is_none()).map(|it| it.console).find(is_offered)
}

fn kind_label(view: &View, kind: ConsoleKind) -> &'static str {
    let labels = &view.messages().console;
    match kind {
        ConsoleKind::Screen => labels.screen,
        ConsoleKind::Serial => labels.serial,
        ConsoleKind::Shell => labels.shell,
    }
}

/// Renders a console whose WebSocket is at this path of the API.
async fn render_console(view: &View, kind: ConsoleKind, path: &str) -> Markup {
    let labels = &view.messages().console;
    let library = Library::for_console(kind);
    let Some(urls) = library.entry_urls(&view.agent).await else {
        return render_missing_library(view, library);
    };
    let button = |action: &str, label: &str| html! { button.btn type="button" data-action=(action) disabled { (label) } };
    html! {
        section.panel #console data-keep data-kind=(kind.as_str()) data-url={ (ROOT) (path) } data-library=(urls[0]) aria-label=(kind_label(view, kind)) {
            @for url in &urls[1..] { link rel="stylesheet" href=(url); }
            script type="module" src=(CONSOLE_SCRIPT.path()) {}
            p.body.no-js { (with_inline_code(labels.needs_script)) }
            div.tools.js-only {
                span #console-status role="status" data-connecting=(labels.connecting) data-connected=(labels.connected)
                    data-retrying=(labels.retrying) data-closed=(labels.closed) data-exited=(labels.exited)
                    data-in-use=(labels.in_use) data-unloaded=(labels.unloaded) data-idle=(labels.idle) {}
                button.btn.primary type="button" data-action="connect" hidden { (labels.connect) }
                button.btn type="button" data-action="force" hidden { (labels.take_over) }
                @if kind == ConsoleKind::Screen {
                    label.check { input #console-scale type="checkbox" checked; span { (labels.scale) } }
                    (button("ctrl-alt-del", "Ctrl-Alt-Del"))
                }
                (button("paste", labels.paste))
                (button("fullscreen", labels.full_screen))
                (button("disconnect", labels.disconnect))
            }
            div #console-error {}
            div.js-only #console-display {}
            p.foot.small.soft.js-only {
                @if kind == ConsoleKind::Serial { (labels.serial_help) " " }
                (labels.leave_help)
            }
            (render_paste_dialog(view, kind))
        }
    }
}

fn render_paste_dialog(view: &View, kind: ConsoleKind) -> Markup {
    let labels = &view.messages().console;
    html! {
        dialog.slim #console-paste aria-label=(labels.paste) {
            form method="dialog" {
                div.body.field {
                    label for="console-text" { (labels.paste_text) }
                    textarea #console-text rows="5" spellcheck="false" autocomplete="off" data-invalid=(labels.ascii_only) {}
                    @if kind == ConsoleKind::Screen { p.help { (labels.paste_help) } }
                }
                div.foot {
                    button.btn formnovalidate { (labels.cancel) }
                    button.btn.primary value="send" { (labels.send) }
                }
            }
        }
    }
}

fn render_missing_library(view: &View, library: &Library) -> Markup {
    let labels = &view.messages().console;
    html! {
        div.notice.warned #console-missing {
            i.g.slow aria-hidden="true" {}
            div {
                p { b { ((labels.missing)(library.title, &view.agent.names().0)) } }
                p { (labels.install) }
                p { code.break { (libraries::install_command(view.agent.console_library_dir())) } }
                p { (with_inline_code(labels.other_ways)) }
            }
        }
    }
}
