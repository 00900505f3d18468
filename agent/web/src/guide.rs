//! The user guide in the web UI. It needs no sign-in, because it reveals nothing about this node.

use axum::extract::Path;
use axum::response::Response;
use maud::{Markup, html};
use peerage_api::{ApiError, ErrorCode};
use peerage_guide::{TOPICS, TOPICS_ZH_HANT, Topic};
use pulldown_cmark::{CodeBlockKind, Event, Options, Parser, Tag};

use super::i18n::Language;
use super::markdown::render_events;
use super::page::{Width, with_inline_code};
use super::view::View;

/// Shows the table of contents.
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

/// Shows one topic.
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
    let translated = TOPICS_ZH_HANT
        .iter()
        .find(|candidate| candidate.name == topic.name && view.language == Language::Chinese);
    translated.copied().unwrap_or(topic)
}

/// Returns the `lang` attribute of a topic, unless it is in the language of the page.
fn language_of(topic: Topic) -> Option<&'static str> {
    (!TOPICS_ZH_HANT.contains(&topic)).then_some("en")
}

/// Renders Markdown as HTML. The text is trusted, but raw HTML in it is dropped anyway.
fn render_markdown(text: &str) -> Markup {
    let events = Parser::new_ext(text, Options::ENABLE_TABLES).filter_map(|event| match event {
        Event::Html(_) | Event::InlineHtml(_) => None,
        // Drop the info string of a code fence. In the guide it only marks the examples that the
        // tests run.
        Event::Start(Tag::CodeBlock(CodeBlockKind::Fenced(_))) => {
            Some(Event::Start(Tag::CodeBlock(CodeBlockKind::Indented)))
        }
        // Strip `.md` from links between topics. They point to Markdown files so that they also
        // work in the repository.
        Event::Start(Tag::Link { link_type, dest_url, title, id }) if !dest_url.contains(':') => {
            let dest_url = dest_url.trim_start_matches("../").replacen(".md", "", 1).into();
            Some(Event::Start(Tag::Link { link_type, dest_url, title, id }))
        }
        other => Some(other),
    });
    render_events(events)
}
