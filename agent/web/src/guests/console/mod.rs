//! The Console page of a guest, and the Shell page of a node. `assets/console.js` runs them.

mod libraries;

use axum::Router;
use axum::extract::{Form, Path};
use axum::response::{Html, IntoResponse as _, Redirect, Response};
use axum::routing::{get, post};
use maud::{Markup, html};
use peerage_access_proto::{Privilege, Requirement, Resource};
use peerage_api::guests::consoles::{
    ConsoleKind, GuestConsole, ListConsoles, UnsupportedError, console_error,
};
use peerage_api::guests::{Engine, Guest, State};
use peerage_api::{ApiError, ApiResult, ROOT};
use peerage_server::api::{Agent, authorize};
use peerage_server::http::{ConsolePage, require_caller};

use self::libraries::Library;
use super::guest_view::GuestView;
use crate::assets::CONSOLE_SCRIPT;
use crate::page::with_inline_code;
use crate::state::{guest_url, is_template};
use crate::view::View;
use crate::widgets::setup::{Need, notice_for_node};

pub(crate) fn routes() -> Router<Agent> {
    Router::new()
        .route("/guests/{node}/{engine}/{key}/console", get(show_guest_console))
        .route("/nodes/{node}/shell", get(show_node_shell))
        .route("/console-error", post(render_console_error))
        .route(libraries::ROUTE, get(libraries::serve_file))
}

async fn show_guest_console(GuestView { view, guest }: GuestView) -> Response {
    if let Err(error) = require(&view, Privilege::GuestConsole.on(guest.resource())) {
        return view.render_error_page(&error);
    }

    let labels = &view.messages().console;
    let url = format!("{}/console", guest_url(&guest));
    let offered = ConsoleKind::offered_by(guest.engine, guest.kind);
    let requested = view.query_value("kind");
    let chosen = offered.iter().find(|kind| requested.as_deref() == Some(kind.as_str()));

    // Below the API's root, the WebSocket has the same path as this page.
    let socket_path = &url[1..];
    let not_set_up = match guest.engine {
        Engine::Libvirt => notice_for_node(&view, Need::Consoles, &guest.node_id).await,
        _ => None,
    };
    let panel = if let Some(notice) = not_set_up {
        notice
    } else if offered.is_empty() {
        view.render_error(&console_error(UnsupportedError::Engine(guest.engine)))
    } else if let Some(kind) = chosen {
        render_console(&view, *kind, socket_path).await
    } else if let [only_kind] = offered {
        render_console(&view, *only_kind, socket_path).await
    } else {
        let kind = first_available(&view, &guest).await.unwrap_or(offered[0]);
        return Redirect::to(&format!("{url}?kind={}", kind.as_str())).into_response();
    };

    // Identifies the guest's current run. The script reconnects when it changes, as after a start.
    let run = match guest.state {
        State::Running => Some(guest.since.as_deref().unwrap_or("running")),
        _ => None,
    };
    let content = html! {
        div #console-head data-run=[run] {}
        @if offered.len() > 1 {
            nav.tabs #console-kinds aria-label=(labels.console) {
                @for kind in offered {
                    a href={ (url) "?kind=" (kind.as_str()) } aria-current=[(chosen == Some(kind)).then_some("page")] {
                        (kind_label(&view, *kind))
                    }
                }
            }
        }
        @if guest.state.is_off() { (render_off_notice(&view, &guest)) }
        (panel)
    };
    with_console_policy(view.render_guest_layout(&guest, &content))
}

/// Renders the notice that takes the place of the console's own error while the guest is off.
fn render_off_notice(view: &View, guest: &Guest) -> Markup {
    let labels = &view.messages().guest_pages;
    html! {
        div.notice #console-off {
            i.g.stopped aria-hidden="true" {}
            div.acts {
                @if is_template(guest) {
                    p { (labels.template_has_no_console) }
                } @else {
                    p.break { ((labels.not_running)(&guest.name)) }
                    (view.render_start_button(guest))
                }
            }
        }
    }
}

async fn show_node_shell(view: View, Path(node): Path<String>) -> Response {
    if let Err(error) = require(&view, Privilege::NodeShell.on(Resource::Node(&node))) {
        return view.render_error_page(&error);
    }
    let node = match view.find_node(&node) {
        Ok(node) => node,
        Err(error) => return view.render_error_page(&error),
    };
    let labels = &view.messages().console;
    let panel =
        render_console(&view, ConsoleKind::Shell, &format!("hosts/{}/shell", node.id)).await;
    let content = html! {
        header.head #console-head {
            div { h1 { (labels.shell) } ul.facts { li { "root@" (node.name) } } }
        }
        (panel)
    };
    with_console_policy(view.page_with_sidebar(labels.shell, "consoles", Some(&node.id), &content))
}

/// Renders an error that the script has received, in the user's language.
async fn render_console_error(view: View, Form(error): Form<ApiError>) -> Html<String> {
    Html(view.render_error(&error).into_string())
}

/// Fails unless the user meets `requirement`.
fn require(view: &View, requirement: Requirement<'_>) -> ApiResult<()> {
    let policy = view.agent.sign_in().rights().policy();
    let caller = require_caller(&view.request_context)?;
    authorize(&policy, &caller, requirement)
}

fn with_console_policy(mut page: Response) -> Response {
    page.extensions_mut().insert(ConsolePage);
    page
}

/// Returns the first console for which the guest has a device. Errors are ignored here, because
/// opening the console reports them.
async fn first_available(view: &View, guest: &Guest) -> Option<ConsoleKind> {
    let request =
        ListConsoles { node: guest.node_id.clone(), engine: guest.engine, key: guest.key.clone() };
    let consoles: Vec<GuestConsole> = view.call(request).await.ok()?;
    consoles
        .iter()
        .filter(|device| device.unavailable.is_none())
        .map(|device| device.console)
        .find(|kind| kind.check_offered(guest.engine, guest.kind).is_ok())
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
    let script_url = &urls[0];
    let stylesheet_urls = &urls[1..];
    html! {
        section.panel #console data-keep data-kind=(kind.as_str()) data-url={ (ROOT) (path) }
            data-library=(script_url) aria-label=(kind_label(view, kind))
        {
            @for url in stylesheet_urls { link rel="stylesheet" href=(url); }
            script type="module" src=(CONSOLE_SCRIPT.path()) {}
            p.body.no-js { (with_inline_code(labels.needs_script)) }
            (render_toolbar(view, kind))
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

/// Renders the status and the buttons. The `data-` attributes give the script its translated texts.
fn render_toolbar(view: &View, kind: ConsoleKind) -> Markup {
    let labels = &view.messages().console;
    html! {
        div.tools.js-only {
            span #console-status role="status"
                data-connecting=(labels.connecting) data-connected=(labels.connected)
                data-retrying=(labels.retrying) data-closed=(labels.closed)
                data-exited=(labels.exited) data-in-use=(labels.in_use)
                data-unloaded=(labels.unloaded) data-idle=(labels.idle) {}
            button.btn.primary type="button" data-action="connect" hidden { (labels.connect) }
            button.btn type="button" data-action="force" hidden { (labels.take_over) }
            @if kind == ConsoleKind::Screen {
                label.check {
                    input #console-scale type="checkbox" checked;
                    span { (labels.scale) }
                }
                (render_tool_button("ctrl-alt-del", "Ctrl-Alt-Del"))
                @let keyboard = view.messages().guest_pages.keyboard;
                (render_tool_button("keyboard", keyboard))
                // A phone shows its keyboard only while a text field has the focus.
                textarea.vh #console-keys tabindex="-1" aria-label=(keyboard) autocapitalize="off"
                    autocomplete="off" autocorrect="off" spellcheck="false" {}
            }
            (render_tool_button("paste", labels.paste))
            (render_tool_button("fullscreen", labels.full_screen))
            (render_tool_button("disconnect", labels.disconnect))
        }
    }
}

/// Renders a button that the script enables.
fn render_tool_button(action: &str, label: &str) -> Markup {
    html! { button.btn type="button" data-action=(action) disabled { (label) } }
}

fn render_paste_dialog(view: &View, kind: ConsoleKind) -> Markup {
    let labels = &view.messages().console;
    html! {
        dialog.slim #console-paste aria-label=(labels.paste) {
            form method="dialog" {
                div.body.field {
                    label for="console-text" { (labels.paste_text) }
                    textarea #console-text rows="5" spellcheck="false" autocomplete="off"
                        data-invalid=(labels.ascii_only) {}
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
