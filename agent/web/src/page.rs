//! The layout and components that all pages share: the HTML document, the top bar, panels and form
//! fields.

use axum::http::StatusCode;
use axum::response::{Html, IntoResponse, Response};
use maud::{DOCTYPE, Markup, html};
use peerage_api::ApiError;
use peerage_api::guests::Phase;
use peerage_api::node::Notice;
use peerage_guide::TOPICS;
use peerage_model::access::Right;

use super::assets::{ICON, SCRIPT, STYLE};
use super::crest::{SPRITE, crest, drawing};
use super::view::{LANGUAGE, THEME, Theme, View};
use super::words::Language;

/// Maximum number of nodes listed in the maintenance banner.
const NAMED_MAX: usize = 8;

/// The width of a page without a sidebar.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Width {
    /// For tables and panels side by side.
    Wide,
    /// For one form.
    Narrow,
}

impl Width {
    fn class(self) -> &'static str {
        match self {
            Self::Wide => "solo",
            Self::Narrow => "solo narrow",
        }
    }
}

impl View {
    /// Renders a page without a sidebar.
    pub(super) fn page(&self, title: &str, width: Width, content: &Markup) -> Response {
        let body = html! { (self.bar(None)) main #main { (self.banners()) (content) } };
        self.document(title, width.class(), &body)
    }

    /// Returns whether the page updates live. Responses to forms do not, because they may contain a
    /// secret that is shown only once. Neither do pages without cluster state.
    fn follows(&self) -> bool {
        let is_still =
            ["/guide", "/api", "/account"].iter().any(|still| self.here.starts_with(still));
        !self.is_answer && !is_still && self.asking.who.is_ok()
    }

    /// Renders a complete HTML document.
    pub(super) fn document(&self, title: &str, class: &str, body: &Markup) -> Response {
        let (node, words) = (self.agent.names().0, &self.words().shell);
        let edition = self.follows().then_some(&self.edition);
        let markup = html! {
            (DOCTYPE)
            html lang=(self.language.tag()) data-theme=[self.theme.map(Theme::word)]
                data-units=(words.units) data-edition=[edition]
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
                    svg.sprite aria-hidden="true" { (SPRITE) }
                    a.skip href="#main" { (words.skip) }
                    (body)
                }
            }
        };
        Html(markup.into_string()).into_response()
    }

    /// Renders the top bar. `guide` is the topic of the guide that explains the page.
    pub(super) fn bar(&self, guide: Option<&str>) -> Markup {
        let ((node, datacenter), words) = (self.agent.names(), &self.words().shell);
        let is_member = datacenter.is_some() && self.asking.who.is_ok();
        let seat = html! {
            (crest(&self.agent.id(), false))
            span { small { (if is_member { words.seen_from } else { words.this_is }) } " " (node) }
        };
        html! {
            header.bar {
                @if guide.is_some() {
                    button.icon.menu popovertarget="tree" aria-label=(words.show_tree) {}
                }
                a.brand href="/" {
                    (drawing("mark", "mark"))
                    span { (datacenter.as_deref().unwrap_or("peerage")) }
                }
                @if is_member {
                    form.find role="search" action="/find" {
                        input type="search" name="q" placeholder=(words.find) aria-label=(words.find);
                        kbd.js-only aria-hidden="true" { "/" }
                    }
                    // Without JavaScript, offer a reload link.
                    @if self.follows() {
                        span.live #live {
                            a.no-js href=(self.here) { (words.reload) }
                            span.s.alive.js-only data-old=(words.old) { (words.live) }
                        }
                    }
                    a.seat href={ "/nodes/" (self.agent.id()) } { (seat) }
                } @else {
                    span.seat.push { (seat) }
                }
                a.icon href={ "/guide/" (guide.unwrap_or(TOPICS[0].name)) } title=(words.about_this)
                    aria-label=(words.about_this) { "?" }
                (self.menu())
            }
        }
    }

    /// Renders the banners for impersonation and for nodes in maintenance, and the script's
    /// templates for a lost connection or session.
    pub(super) fn banners(&self) -> Markup {
        let (node, words) = (self.agent.names().0, &self.words().shell);
        let others = self.current().filter(|member| !member.is_self);
        let mut others = others.filter_map(|member| Some((member, member.web.as_ref()?)));
        html! {
            @if let (Some(_), Ok(user)) = (&self.really, &self.asking.who) {
                div.banner {
                    p { b { ((words.as_other)(&user.to_string())) } }
                    form.acts method="post" action="/eyes" {
                        input type="hidden" name="user" value="";
                        button.btn { (words.own_view) }
                    }
                }
            }
            (self.maintenances())
            template #lost {
                div.banner role="alert" {
                    p {
                        b { ((words.lost)(&node)) time data-silent {} (words.lost_rest) } " "
                        span.soft { (words.lost_kept) }
                    }
                    @if let Some((member, web)) = others.next() {
                        span.acts { a.btn.primary href={ (web.trim_end_matches('/')) (self.here) } { ((words.go_on)(&member.name)) } }
                    }
                }
            }
            template #signed-out {
                div.banner role="alert" {
                    p { b { (words.signed_out) } }
                    span.acts { a.btn.primary href="/sign-in" target="_blank" { (words.sign_in) } }
                }
            }
        }
    }

    /// Renders the banner of the nodes in maintenance, with details if it concerns a single node.
    fn maintenances(&self) -> Markup {
        let words = &self.words().guests;
        let all: Vec<_> =
            self.current().filter_map(|it| Some((it, it.maintenance.as_ref()?))).collect();
        let names: Vec<&str> =
            all.iter().take(NAMED_MAX).map(|(member, _)| &*member.name).collect();
        let names = names.join(", ") + if all.len() > NAMED_MAX { ", …" } else { "" };
        let alone = all.iter().find(|(member, _)| all.len() == 1 || self.here.contains(&member.id));
        html! {
            @if !all.is_empty() {
                div.banner.calm #maintenance {
                    p {
                        a href="/nodes?q=state:maintenance" { b { ((words.in_maintenance)(&names)) } }
                        @if let Some((_, maintenance)) = alone {
                            " " (match maintenance.phase {
                                Phase::Marked => words.marked,
                                Phase::Draining => words.draining,
                                Phase::Drained => words.drained,
                                Phase::Resuming => words.resuming,
                                Phase::Incomplete => words.incomplete,
                            })
                            " " span.soft { (maintenance.by) @if !maintenance.reason.is_empty() { ": " (maintenance.reason) } }
                        }
                    }
                }
            }
        }
    }

    /// Renders the user menu.
    fn menu(&self) -> Markup {
        let words = &self.words().shell;
        let who = self.asking.who.as_ref().ok();
        let choice = |name: &str, value: &str, text: &str, is_now: bool| {
            html! {
                button name=(name) value=(value) aria-pressed=(is_now) { (text) }
            }
        };
        html! {
            details.pop.who {
                summary.btn.quiet {
                    @match who { Some(caller) => (caller), None => (self.language.name()) }
                }
                div {
                    @if who.is_some() {
                        a.on-phone href="/find" { (words.find) }
                        a href="/account" { (words.account) }
                        a href="/api" { (words.programs) }
                    }
                    a href="/guide" { (words.guide) }
                    // Changing a preference reloads the page, which would lose the response to a
                    // form, such as a secret that is shown only once.
                    @if !self.is_answer {
                    form method="post" action="/look" {
                        input type="hidden" name="to" value=(self.here);
                        p.small.soft { (words.language) }
                        @for language in Language::ALL {
                            (choice(LANGUAGE, language.tag(), language.name(), language == self.language))
                        }
                        p.small.soft { (words.theme) }
                        (choice(THEME, "", words.as_system, self.theme.is_none()))
                        (choice(THEME, "light", words.light, self.theme == Some(Theme::Light)))
                        (choice(THEME, "dark", words.dark, self.theme == Some(Theme::Dark)))
                    }
                    }
                    @if who.is_some() {
                        form method="post" action="/sign-out" { button { (words.sign_out) } }
                    }
                }
            }
        }
    }

    /// Renders an error page in place of the requested page.
    pub(super) fn failed(&self, error: &ApiError) -> Response {
        let words = &self.words().shell;
        let content = html! {
            header.head { h1 { (words.not_shown) } }
            div.stack.page-narrow {
                (wrong(error))
                div.acts {
                    @if self.here != "/" { a.btn href="/" { (words.summary) } }
                    @if self.asking.who.is_ok() { a.btn href="/account" { (words.account) } }
                }
            }
        };
        answering(Some(error), self.page(words.not_shown, Width::Narrow, &content))
    }

    /// Renders why the user lacks a privilege, in place of a form. Returns `None` if the user has
    /// it.
    pub(super) fn may_not(&self, right: Right<'_>) -> Option<Markup> {
        let reason = self.why_not(right)?;
        Some(html! {
            div.why {
                p { (self.words().shell.may_not) }
                p lang="en" { (sentence(&reason)) }
            }
        })
    }

    /// Renders a button that copies the text of the element with this ID. Without JavaScript it is
    /// hidden.
    pub(super) fn copying(&self, what: &str) -> Markup {
        let words = &self.words().shell;
        html! {
            button.btn.js-only type="button" data-copy=(what) data-done=(words.copied) {
                (drawing("copy", "")) (words.copy)
            }
        }
    }
}

/// Sets a page's HTTP status to that of the error, if there is one.
pub(super) fn answering(error: Option<&ApiError>, mut page: Response) -> Response {
    let status = error.and_then(|error| StatusCode::from_u16(error.code.http_status()).ok());
    if let Some(status) = status {
        *page.status_mut() = status;
    }
    page
}

/// Renders an API error and its hint, marked as English.
pub(super) fn wrong(error: &ApiError) -> Markup {
    html! {
        div.notice.bad role="alert" {
            i.g.fail aria-hidden="true" {}
            div lang="en" {
                p { b { (coded(&sentence(&error.message))) } }
                @if let Some(hint) = &error.hint { p { (coded(&sentence(hint))) } }
            }
        }
    }
}

/// Renders a localized validation error.
pub(super) fn amiss(message: &str) -> Markup {
    html! {
        div.notice.bad role="alert" {
            i.g.fail aria-hidden="true" {}
            div { p { b { (message) } } }
        }
    }
}

/// First words of API messages that are safe to capitalize, since they are not names.
const FIRST_WORDS: [&str; 24] = [
    "a", "all", "an", "another", "as", "check", "choose", "either", "if", "it", "its", "look",
    "make", "no", "nothing", "only", "open", "set", "that", "the", "there", "this", "wait", "you",
];

/// Formats an API message as a sentence: capitalizes it unless it starts with a name, and adds a
/// full stop.
pub(super) fn sentence(message: &str) -> String {
    let first = message.split([' ', ',']).next().unwrap_or_default();
    let mut sentence = message.to_owned();
    if FIRST_WORDS.contains(&first)
        && let Some(letter) = sentence.get_mut(..1)
    {
        letter.make_ascii_uppercase();
    }
    if !sentence.ends_with(['.', '!', '?', ':']) {
        sentence.push('.');
    }
    sentence
}

/// Renders text in which backticks mark inline code.
pub(super) fn coded(text: &str) -> Markup {
    html! {
        @for (index, part) in text.split('`').enumerate() {
            @if index % 2 == 0 { (part) } @else { code { (part) } }
        }
    }
}

/// Renders a node's notices as list items.
pub(super) fn notices(notices: &[Notice]) -> Markup {
    html! {
        @for notice in notices {
            li {
                i.g.warn aria-hidden="true" {}
                div lang="en" {
                    p.say { (coded(&sentence(&notice.message))) }
                    @if let Some(hint) = &notice.hint { p { (coded(&sentence(hint))) } }
                }
            }
        }
    }
}

/// Returns the first eight characters of an ID.
pub(super) fn short(id: &str) -> &str {
    id.get(..8).unwrap_or(id)
}

/// Renders a panel with a heading.
pub(super) fn panel(heading: &str, body: &Markup) -> Markup {
    html! { section.panel { header { h2 { (heading) } } div.body { (body) } } }
}

/// Renders a labelled form field. `help` may be empty.
pub(super) fn field(id: &str, label: &str, help: &str, control: &Markup) -> Markup {
    html! {
        div.field {
            label for=(id) { (label) }
            (control)
            @if !help.is_empty() { p.help { (coded(help)) } }
        }
    }
}

/// Renders a checkbox with a label and a help text.
pub(super) fn check(name: &str, label: &str, help: &str, is_on: bool) -> Markup {
    html! {
        label.check {
            input type="checkbox" name=(name) value="true" checked[is_on];
            span { (label) span.help { (help) } }
        }
    }
}
