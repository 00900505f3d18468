//! Renders Markdown from the settings, which is untrusted: whoever may write `options` must not
//! gain the session of whoever reads a page.

use maud::{Markup, PreEscaped, html};
use pulldown_cmark::{CodeBlockKind, Event, HeadingLevel, LinkType, Options, Parser, Tag, TagEnd};

/// The prefixes that a link's destination may have, apart from a path on this node.
const LINK_PREFIXES: [&str; 3] = ["https://", "http://", "mailto:"];

/// Renders Markdown. Raw HTML stays text, and an image or an unsafe link is reduced to its text.
pub(crate) fn render_untrusted_markdown(text: &str) -> Markup {
    // Whether each open link is rendered. An autolink can be nested in another link.
    let mut links = Vec::new();
    let options = Options::ENABLE_TABLES | Options::ENABLE_STRIKETHROUGH;
    let events = Parser::new_ext(text, options).filter_map(|event| match event {
        Event::Html(text) | Event::InlineHtml(text) => Some(Event::Text(text)),
        Event::Start(Tag::HtmlBlock) => Some(Event::Start(Tag::Paragraph)),
        Event::End(TagEnd::HtmlBlock) => Some(Event::End(TagEnd::Paragraph)),
        Event::Start(Tag::Image { .. }) | Event::End(TagEnd::Image) => None,
        Event::Start(Tag::Link { link_type, ref dest_url, .. }) => {
            let is_safe = link_type == LinkType::Email || is_safe_destination(dest_url);
            links.push(is_safe);
            is_safe.then_some(event)
        }
        Event::End(TagEnd::Link) => links.pop()?.then_some(event),
        Event::Start(Tag::CodeBlock(_)) => {
            Some(Event::Start(Tag::CodeBlock(CodeBlockKind::Indented)))
        }
        // Column alignment needs inline styles, which the content security policy forbids.
        Event::Start(Tag::Table(_)) => Some(Event::Start(Tag::Table(Vec::new()))),
        Event::Start(Tag::Heading { level, id, classes, attrs }) => {
            Some(Event::Start(Tag::Heading { level: demote(level), id, classes, attrs }))
        }
        Event::End(TagEnd::Heading(level)) => Some(Event::End(TagEnd::Heading(demote(level)))),
        other => Some(other),
    });
    html! { div.prose { (render_events(events)) } }
}

/// Renders parsed Markdown that has no raw HTML. Code blocks and tables scroll sideways in a narrow
/// window, so they take the keyboard focus (WCAG 2.2, success criterion 2.1.1).
pub(crate) fn render_events<'a>(events: impl Iterator<Item = Event<'a>>) -> Markup {
    let mut rendered = String::new();
    pulldown_cmark::html::push_html(&mut rendered, events);
    // Text is escaped, so only tags match.
    let focusable = rendered
        .replace("<pre>", r#"<pre tabindex="0">"#)
        .replace("<table>", r#"<table tabindex="0">"#);
    PreEscaped(focusable)
}

/// Moves a heading below those of the page and of its panel.
fn demote(level: HeadingLevel) -> HeadingLevel {
    HeadingLevel::try_from(level as usize + 2).unwrap_or(HeadingLevel::H6)
}

fn is_safe_destination(url: &str) -> bool {
    let url = url.to_ascii_lowercase();
    url.starts_with('/') || LINK_PREFIXES.iter().any(|prefix| url.starts_with(prefix))
}
