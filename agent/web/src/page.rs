//! The layout and components that all pages share: the HTML document, the top bar, panels and form
//! fields.

use axum::http::StatusCode;
use axum::response::{Html, IntoResponse, Redirect, Response};
use maud::{DOCTYPE, Markup, html};
use peerage_access_proto::Requirement;
use peerage_api::guests::Phase;
use peerage_api::{ApiError, ErrorCode};
use peerage_guide::{TOPICS, Topic};
use peerage_types::notice::NoticeTopic;

use super::assets::{ICON, SCRIPT, STYLE};
use super::i18n::Language;
use super::icons::{Icon, render_logo};
use super::menu::Page;
use super::view::{LANGUAGE, THEME, Theme, View};

/// The page of the migrations, to which a banner links.
pub(crate) const MIGRATIONS_PATH: &str = "/guests/migrations";

/// The page with the problems of VMs, to which a banner links.
pub(crate) const VM_HEALTH_PATH: &str = "/guests/health";

/// Maximum number of nodes listed in the maintenance banner.
const BANNER_NODES_MAX: usize = 8;

/// Unwraps an `ApiResult`, or returns the error's page from the calling function, as `?` would.
macro_rules! try_page {
    ($view:expr, $result:expr) => {
        match $result {
            Ok(value) => value,
            Err(error) => return $view.render_error_page(&error),
        }
    };
}
pub(crate) use try_page;

/// The width of a page without a sidebar.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Width {
    /// A wide page, for tables and panels side by side.
    Wide,
    /// A narrow page, for a single form.
    Narrow,
}

impl Width {
    fn css_class(self) -> &'static str {
        match self {
            Self::Wide => "solo",
            Self::Narrow => "solo narrow",
        }
    }
}

impl View {
    /// Renders a page without a sidebar.
    pub(super) fn render_page(&self, title: &str, width: Width, content: &Markup) -> Response {
        let body =
            html! { (self.render_top_bar(None)) main #main { (self.render_banners()) (content) } };
        self.render_html_document(title, width.css_class(), &body)
    }

    /// Returns whether the page updates live. A response to a form does not, because it can contain
    /// a secret that is shown only once. Pages without cluster state do not either.
    fn is_live(&self) -> bool {
        let is_static =
            ["/guide", "/api", "/account"].iter().any(|path| self.current_url.starts_with(path));
        let can_refetch = !self.is_form_response || self.refresh_url.get().is_some();
        can_refetch && !is_static && !self.is_still && self.request_context.who.is_ok()
    }

    /// Renders a complete HTML document.
    pub(super) fn render_html_document(&self, title: &str, class: &str, body: &Markup) -> Response {
        let (node, _) = self.agent.names();
        let labels = &self.messages().shell;
        let header_url = self.live_header_url();
        // A page that is not live as a whole can still update its guest header.
        let revision = (self.is_live() || header_url.is_some()).then_some(&self.revision);
        let source = header_url.as_ref().or(self.refresh_url.get());
        let markup = html! {
            (DOCTYPE)
            html lang=(self.language.tag()) data-source=[source] data-theme=[self.theme.map(Theme::as_str)]
                data-units=(labels.units) data-edition=[revision]
                data-part=[header_url.as_ref().map(|_| "guest-head")]
            {
                head {
                    meta charset="utf-8";
                    meta name="viewport" content="width=device-width, initial-scale=1";
                    title { (title) " · " (node) " · peerage" }
                    link rel="icon" href=(ICON.path());
                    link rel="stylesheet" href=(STYLE.path());
                    script type="module" src=(SCRIPT.path()) {}
                }
                body class=(class) {
                    a.skip href="#main" { (labels.skip) }
                    (body)
                }
            }
        };
        Html(markup.into_string()).into_response()
    }

    /// Renders the top bar. `guide` is the topic of the guide that explains the page.
    pub(super) fn render_top_bar(&self, guide: Option<&str>) -> Markup {
        let topic = guide.unwrap_or(TOPICS[0].name);
        debug_assert!(Topic::named(topic).is_some(), "the guide has no topic {topic}");
        let (node, datacenter) = self.agent.names();
        let labels = &self.messages().shell;
        let is_signed_in_to_cluster = datacenter.is_some() && self.request_context.who.is_ok();
        let connected_node = html! {
            i.g.alive aria-hidden="true" {}
            span { small { (labels.connected_to) } " " (node) }
        };
        html! {
            header.bar {
                @if guide.is_some() {
                    button.icon.menu popovertarget="tree" aria-label=(labels.show_tree) {}
                }
                a.brand href="/" {
                    (render_logo())
                    span { (datacenter.as_deref().unwrap_or("peerage")) }
                }
                @if is_signed_in_to_cluster {
                    form.find role="search" action="/find" {
                        input type="search" name="q" placeholder=(labels.find) aria-label=(labels.find);
                        kbd.js-only aria-hidden="true" { "/" }
                    }
                    // Without JavaScript, offer a reload link.
                    @if self.is_live() {
                        span.live #live {
                            @if !self.is_form_response { a.no-js href=(self.current_url) { (labels.reload) } }
                            span.s.alive.js-only data-old=(labels.old) { (labels.live) }
                        }
                    }
                    a.seat href={ "/nodes/" (self.agent.id()) } { (connected_node) }
                } @else {
                    span.seat.push { (connected_node) }
                }
                a.icon href={ "/guide/" (topic) } title=(labels.about_this)
                    aria-label=(labels.about_this) { "?" }
                (self.render_user_menu())
            }
        }
    }

    /// Renders the banners for impersonation and for nodes in maintenance. Also renders hidden
    /// templates that the script shows when the connection or the session is lost.
    pub(super) fn render_banners(&self) -> Markup {
        let (node, _) = self.agent.names();
        let labels = &self.messages().shell;
        // The banner for a lost connection offers to continue on another node.
        let mut peers = self.current_members().filter(|member| !member.is_self);
        let fallback = peers.find_map(|member| Some((member, member.web.as_ref()?)));
        html! {
            @if let (Some(_), Ok(user)) = (&self.impersonator, &self.request_context.who) {
                div.banner {
                    p { b { ((labels.as_other)(&user.to_string())) } }
                    form.acts method="post" action="/impersonate" {
                        input type="hidden" name="user" value="";
                        button.btn { (labels.own_view) }
                    }
                }
            }
            (self.render_maintenance_banner())
            (self.render_migration_banner())
            (self.render_vm_health_banner())
            (self.render_failover_banner())
            template #lost {
                div.banner role="alert" {
                    p {
                        b { ((labels.lost)(&node)) time data-silent {} (labels.lost_rest) } " "
                        span.soft { (labels.lost_kept) }
                    }
                    @if let Some((member, web)) = fallback {
                        span.acts { a.btn.primary href={ (web.trim_end_matches('/')) (self.current_url) } { ((labels.go_on)(&member.name)) } }
                    }
                }
            }
            template #signed-out {
                div.banner role="alert" {
                    p { b { (labels.signed_out) } }
                    span.acts { a.btn.primary href="/sign-in" target="_blank" { (labels.sign_in) } }
                }
            }
        }
    }

    /// Renders the banner of the nodes on which a migration is in doubt.
    fn render_migration_banner(&self) -> Markup {
        let labels = &self.messages().migration;
        let names = self.members_with_notice(NoticeTopic::Migration);
        html! {
            @if !names.is_empty() {
                div.banner #migration-in-doubt role="status" {
                    p { b { ((labels.banner)(&names.join(", "))) } }
                    @if self.current_path() != MIGRATIONS_PATH { span.acts { a.btn href=(MIGRATIONS_PATH) { (labels.see_why) } } }
                }
            }
        }
    }

    /// Renders the banner of the nodes on which a VM has a problem.
    fn render_vm_health_banner(&self) -> Markup {
        let labels = &self.messages().vm_health;
        let names = shorten_names(self.members_with_notice(NoticeTopic::VmHealth));
        html! {
            @if !names.is_empty() && self.current_path() != VM_HEALTH_PATH {
                div.banner #vm-health role="status" {
                    p { b { ((labels.banner)(&names)) } }
                    span.acts { a.btn href=(VM_HEALTH_PATH) { (labels.title) } }
                }
            }
        }
    }

    /// Renders the banner of the nodes on which failover is disarmed, or has a problem.
    fn render_failover_banner(&self) -> Markup {
        let labels = &self.messages().failover;
        let names = shorten_names(self.members_with_notice(NoticeTopic::Failover));
        let path = Page::Failover.path();
        html! {
            @if !names.is_empty() && self.current_path() != path && self.can_open(Page::Failover) {
                div.banner #failover role="status" {
                    p { b { ((labels.banner)(&names)) } }
                    span.acts { a.btn href=(path) { (labels.title) } }
                }
            }
        }
    }

    /// Renders the banner of the nodes in maintenance, with details if it concerns a single node.
    fn render_maintenance_banner(&self) -> Markup {
        let labels = &self.messages().guests;
        let nodes = self.current_members().filter(|member| member.maintenance.is_some());
        let nodes = Vec::from_iter(nodes);
        let names = shorten_names(nodes.iter().map(|node| node.name.clone()).collect());
        let detailed =
            nodes.iter().find(|node| nodes.len() == 1 || self.current_url.contains(&node.id));
        html! {
            @if !nodes.is_empty() {
                div.banner.calm #maintenance {
                    p {
                        a href="/nodes?q=state:maintenance" { b { ((labels.in_maintenance)(&names)) } }
                        @if let Some(maintenance) = detailed.and_then(|node| node.maintenance.as_ref()) {
                            " " (match maintenance.phase {
                                Phase::Marked => labels.marked,
                                Phase::Draining => labels.draining,
                                Phase::Drained => labels.drained,
                                Phase::Resuming => labels.resuming,
                                Phase::Incomplete => labels.incomplete,
                            })
                            " " span.soft { (maintenance.by) @if !maintenance.reason.is_empty() { ": " (maintenance.reason) } }
                        }
                    }
                }
            }
        }
    }

    fn render_user_menu(&self) -> Markup {
        let labels = &self.messages().shell;
        let who = self.caller();
        html! {
            details.pop.who {
                summary.btn.quiet {
                    @match who { Some(caller) => (caller), None => (self.language.name()) }
                }
                div {
                    @if who.is_some() {
                        a.on-phone href="/find" { (labels.find) }
                        a href="/account" { (labels.account) }
                        a href="/api" { (labels.programs) }
                    }
                    a href="/guide" { (labels.guide) }
                    // Hide the preferences in a response to a form. Changing one reloads the page,
                    // which would lose content such as a secret that is shown only once.
                    @if !self.is_form_response {
                        form method="post" action="/preferences" {
                            input type="hidden" name="to" value=(self.current_url);
                            p.small.soft { (labels.language) }
                            @for language in Language::ALL {
                                (render_preference(LANGUAGE, language.tag(), language.name(), language == self.language))
                            }
                            p.small.soft { (labels.theme) }
                            (render_preference(THEME, "", labels.as_system, self.theme.is_none()))
                            (render_preference(THEME, "light", labels.light, self.theme == Some(Theme::Light)))
                            (render_preference(THEME, "dark", labels.dark, self.theme == Some(Theme::Dark)))
                        }
                    }
                    @if who.is_some() {
                        form method="post" action="/sign-out" { button { (labels.sign_out) } }
                    }
                }
            }
        }
    }

    /// Renders an error page in place of the requested page.
    pub(super) fn render_error_page(&self, error: &ApiError) -> Response {
        let labels = &self.messages().shell;
        let content = html! {
            header.head { h1 { (labels.not_shown) } }
            div.stack.page-narrow {
                (self.render_error(error))
                div.acts {
                    @if self.current_url != "/" { a.btn href="/" { (labels.summary) } }
                    @if self.request_context.who.is_ok() { a.btn href="/account" { (labels.account) } }
                }
            }
        };
        let (_, datacenter) = self.agent.names();
        let page = match datacenter.is_some() && self.request_context.who.is_ok() {
            true => self.page_with_sidebar(labels.not_shown, "troubleshooting", None, &content),
            false => self.render_page(labels.not_shown, Width::Narrow, &content),
        };
        with_error_status(Some(error), page)
    }

    /// Renders the error page for an object that does not exist.
    pub(super) fn render_not_found(&self, message: &str) -> Response {
        self.render_error_page(&ApiError::new(ErrorCode::NotFound, message))
    }

    /// Renders a notice that explains why the user lacks a privilege, to be shown instead of a
    /// form. Returns `None` if the user has the privilege.
    pub(super) fn render_denied_notice(&self, requirement: Requirement<'_>) -> Option<Markup> {
        let reason = self.denial_reason(requirement)?;
        Some(html! {
            div.why {
                p { (self.messages().shell.may_not) }
                p { (self.render_message(&reason)) }
            }
        })
    }

    /// Renders a button that copies the text of the element with this ID. Without JavaScript it is
    /// hidden.
    pub(super) fn render_copy_button(&self, element_id: &str) -> Markup {
        let labels = &self.messages().shell;
        html! {
            button.btn.js-only type="button" data-copy=(element_id) data-done=(labels.copied) {
                (Icon::COPY) (labels.copy)
            }
        }
    }
}

/// Joins at most [`BANNER_NODES_MAX`] names.
fn shorten_names(mut names: Vec<String>) -> String {
    if names.len() > BANNER_NODES_MAX {
        names.truncate(BANNER_NODES_MAX);
        names.push("…".to_owned());
    }
    names.join(", ")
}

fn render_preference(name: &str, value: &str, text: &str, is_current: bool) -> Markup {
    html! {
        button name=(name) value=(value) aria-pressed=(is_current) { (text) }
    }
}

/// Sets a page's HTTP status to that of the error, if there is one.
pub(super) fn with_error_status(error: Option<&ApiError>, mut page: Response) -> Response {
    let status = error.and_then(|error| StatusCode::from_u16(error.code.http_status()).ok());
    if let Some(status) = status {
        *page.status_mut() = status;
    }
    page
}

/// Redirects to the start page. Handles a GET of a POST-only path, which happens when the sign-in
/// page returns the user to such a path.
pub(super) async fn redirect_home() -> Redirect {
    Redirect::to("/")
}

/// Renders a notice with a warning sign.
pub(super) fn render_warning(content: Markup) -> Markup {
    html! { div.notice.warned { i.g.warn aria-hidden="true" {} div { (content) } } }
}

/// Renders a localized validation error.
pub(super) fn render_validation_error(message: &str) -> Markup {
    html! {
        div.notice.bad role="alert" {
            i.g.fail aria-hidden="true" {}
            div { p { b { (message) } } }
        }
    }
}

/// Renders text in which backticks mark inline code.
pub(super) fn with_inline_code(text: &str) -> Markup {
    html! {
        @for (index, part) in text.split('`').enumerate() {
            @if index % 2 == 0 { (part) } @else { (render_code(part)) }
        }
    }
}

/// Renders a piece of code. The command that prints a topic of the guide becomes a link to it.
pub(super) fn render_code(code: &str) -> Markup {
    match code.strip_prefix("peerage guide ").and_then(peerage_guide::Topic::named) {
        Some(topic) => html! { a.in-text href={ "/guide/" (topic.name) } { (topic.title()) } },
        None => html! { code { (code) } },
    }
}

/// Returns the first eight characters of an ID.
pub(super) fn short_id(id: &str) -> &str {
    id.get(..8).unwrap_or(id)
}

/// Renders a panel with a heading.
pub(super) fn render_panel(heading: &str, body: &Markup) -> Markup {
    html! { section.panel { header { h2 { (heading) } } div.body { (body) } } }
}

/// Renders a labelled form field. `help` may be empty.
pub(super) fn render_field(id: &str, label: &str, help: &str, control: &Markup) -> Markup {
    html! {
        div.field {
            label for=(id) { (label) }
            (control)
            @if !help.is_empty() { p.help { (with_inline_code(help)) } }
        }
    }
}

/// Renders a checkbox with a label and a help text.
pub(super) fn render_checkbox(name: &str, label: &str, help: &str, is_on: bool) -> Markup {
    html! {
        label.check {
            input type="checkbox" name=(name) value="true" checked[is_on];
            span { (label) span.help { (help) } }
        }
    }
}
