//! The user guide in the web UI. It needs no sign-in, because it reveals nothing about this node.

use std::collections::BTreeMap;

use axum::extract::Path;
use axum::response::Response;
use maud::{Markup, html};
use peerage_api::{ApiError, ErrorCode};
use peerage_guide::{TOPICS, TOPICS_ZH_HANT, Topic};
use pulldown_cmark::{CodeBlockKind, Event, Options, Parser, Tag, TagEnd};

use super::i18n::Language;
use super::page::{Width, with_inline_code};
use super::view::View;
use crate::widgets::markdown::render_events;

/// Starts the ID of a heading, which could otherwise equal one that a style or a script uses.
const ID_PREFIX: &str = "section-";

pub(super) async fn show_table_of_contents(view: View) -> Response {
    let title = view.messages().shell.guide;
    let content = html! {
        header.head { h1 { (title) } }
        div.stack {
            @if view.language != Language::English { p.soft { (view.messages().shell.guide_in_english) } }
            section.panel {
                dl.body.topics {
                    @for topic in TOPICS.iter().map(|topic| localized(&view, *topic)) {
                        dt lang=[language_of(topic)] { a href={ "/guide/" (topic.name) } { (topic.title()) } }
                        dd lang=[language_of(topic)] { (with_inline_code(topic.about())) }
                    }
                }
            }
        }
    };
    view.render_page(title, Width::Wide, &content)
}

pub(super) async fn show_topic(view: View, Path(name): Path<String>) -> Response {
    let Some(topic) = Topic::named(&name) else {
        let message = format!("the guide has no topic {name:?}");
        let error = ApiError::new(ErrorCode::NotFound, message);
        return view.render_error_page(&error.hint("/guide lists the topics"));
    };
    let topic = localized(&view, topic);
    let content = html! {
        div.guide {
            nav.sub aria-label=(view.messages().shell.guide) {
                @for other in TOPICS.iter().map(|other| localized(&view, *other)) {
                    a href={ "/guide/" (other.name) } lang=[language_of(other)]
                        aria-current=[(other == topic).then_some("page")] { (other.title()) }
                }
            }
            article lang=[language_of(topic)] { (render_markdown(topic.text)) }
        }
    };
    view.render_page(topic.title(), Width::Wide, &content)
}

/// Returns a topic in the user's language, if it is translated.
pub(super) fn localized(view: &View, topic: Topic) -> Topic {
    if view.language != Language::Chinese {
        return topic;
    }
    let translated = TOPICS_ZH_HANT.iter().find(|candidate| candidate.name == topic.name);
    translated.copied().unwrap_or(topic)
}

/// Returns the `lang` attribute of an English topic. A translated one is in the page's language.
fn language_of(topic: Topic) -> Option<&'static str> {
    (!TOPICS_ZH_HANT.contains(&topic)).then_some("en")
}

/// Renders Markdown as HTML. The text is trusted, but raw HTML in it is dropped anyway.
fn render_markdown(text: &str) -> Markup {
    let events: Vec<Event> = Parser::new_ext(text, Options::ENABLE_TABLES).collect();
    let mut ids = heading_ids(&events).into_iter();
    let events = events.into_iter().filter_map(|event| match event {
        Event::Html(_) | Event::InlineHtml(_) => None,
        Event::Start(Tag::Heading { level, classes, attrs, .. }) => {
            let id = ids.next().map(Into::into);
            Some(Event::Start(Tag::Heading { level, id, classes, attrs }))
        }
        // Drop the info string of a code fence. In the guide it only marks the examples that the
        // tests run.
        Event::Start(Tag::CodeBlock(CodeBlockKind::Fenced(_))) => {
            Some(Event::Start(Tag::CodeBlock(CodeBlockKind::Indented)))
        }
        // Strip `.md` from links between topics. They point to Markdown files so that they also
        // work in the repository.
        Event::Start(Tag::Link { link_type, dest_url, title, id }) if !dest_url.contains(':') => {
            let path = dest_url.trim_start_matches("../").replacen(".md", "", 1);
            let dest_url = path.replacen('#', &format!("#{ID_PREFIX}"), 1).into();
            Some(Event::Start(Tag::Link { link_type, dest_url, title, id }))
        }
        other => Some(other),
    });
    render_events(events)
}

/// Returns the ID of each heading. It ends with the anchor that GitHub gives that heading, so the same
/// links work in the repository.
fn heading_ids(events: &[Event]) -> Vec<String> {
    let mut ids = Vec::new();
    let mut counts = BTreeMap::<String, usize>::new();
    let mut heading = String::new();
    for event in events {
        match event {
            Event::Start(Tag::Heading { .. }) => heading.clear(),
            Event::Text(text) | Event::Code(text) => heading.push_str(text),
            Event::End(TagEnd::Heading(_)) => {
                let mut anchor = heading.to_lowercase().replace(' ', "-");
                anchor.retain(|letter| letter.is_alphanumeric() || "-_".contains(letter));
                let count = counts.entry(anchor.clone()).or_default();
                ids.push(match *count {
                    0 => format!("{ID_PREFIX}{anchor}"),
                    repetition => format!("{ID_PREFIX}{anchor}-{repetition}"),
                });
                *count += 1;
            }
            _ => {}
        }
    }
    ids
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Encodes what is not ASCII, as the renderer does in links. A browser decodes it again.
    fn percent_encode(text: &str) -> String {
        let encode = |byte: u8| {
            if byte.is_ascii() { char::from(byte).to_string() } else { format!("%{byte:02X}") }
        };
        text.bytes().map(encode).collect()
    }

    #[test]
    fn every_link_to_a_section_has_its_heading() {
        let render = |topic: &Topic| render_markdown(topic.text).into_string();
        let pages: BTreeMap<&str, String> =
            TOPICS.iter().map(|topic| (topic.name, render(topic))).collect();
        assert!(pages["setup"].contains(r#"<h3 id="section-nat">"#));

        let mut broken = Vec::new();
        for topic in TOPICS.iter().chain(TOPICS_ZH_HANT) {
            let html = render(topic);
            for rest in html.split(r#"<a href=""#).skip(1) {
                let link = rest.split('"').next().unwrap();
                let Some((name, id)) = link.split_once('#') else { continue };
                let target = if name.is_empty() { Some(&html) } else { pages.get(name) };
                let heading = format!(r#" id="{id}">"#);
                if target.is_some_and(|page| !percent_encode(page).contains(&heading)) {
                    broken.push(format!("{}: {link}", topic.name));
                }
            }
        }
        assert!(broken.is_empty(), "{broken:#?}");
    }
}
