//! Renders the agent's messages in the user's language: errors, notices and events.

use maud::{Markup, html};
use peerage_api::ApiError;
use peerage_api::cluster::node::Notice;
use peerage_api::monitor::events::Event;
use peerage_settings::Section;

use super::i18n::Language;
use super::view::View;
use crate::widgets::value::truncate;

/// Maximum number of characters shown of a message, which can come from another node.
const CHARS_MAX: usize = 4_000;

/// Maximum number of names in a list.
const NAMES_MAX: usize = 8;

/// First words of API messages that are safe to capitalize, since they are not names.
const CAPITALIZABLE_WORDS: &[&str] = &[
    "a",
    "add",
    "all",
    "an",
    "another",
    "as",
    "ask",
    "bring",
    "cannot",
    "change",
    "check",
    "choose",
    "copy",
    "correct",
    "create",
    "either",
    "enable",
    "enter",
    "exclude",
    "expected",
    "first",
    "fix",
    "for",
    "have",
    "if",
    "import",
    "install",
    "it",
    "its",
    "join",
    "look",
    "make",
    "most",
    "no",
    "none",
    "not",
    "nothing",
    "omit",
    "once",
    "only",
    "open",
    "pass",
    "permission",
    "read",
    "register",
    "remove",
    "rename",
    "run",
    "see",
    "select",
    "send",
    "set",
    "sign",
    "specify",
    "start",
    "synchronize",
    "that",
    "the",
    "there",
    "these",
    "this",
    "to",
    "too",
    "try",
    "two",
    "unknown",
    "until",
    "upgrade",
    "use",
    "wait",
    "when",
    "write",
    "writing",
    "you",
    "your",
];

impl View {
    /// Translates a message or a word, for use as plain text.
    pub(super) fn translate(&self, english: &str) -> String {
        self.language.translate(english).text
    }

    /// Lists the first names, and counts the others.
    pub(super) fn list_names(&self, names: &[&str]) -> String {
        let labels = &self.messages().forms;
        let (listed, others) = names.split_at(names.len().min(NAMES_MAX));
        let more = if others.is_empty() { String::new() } else { (labels.and_more)(others.len()) };
        listed.join(labels.separator) + &more
    }

    /// Renders a message without changing its punctuation.
    pub(super) fn render_phrase(&self, english: &str) -> Markup {
        let translation = self.language.translate(english);
        let text = self.with_labels(&translation.text, english);
        self.render_translation(&text, english, translation.has_english)
    }

    /// Renders a message as a sentence.
    pub(super) fn render_message(&self, english: &str) -> Markup {
        let mut translation = self.language.translate(english);
        translation.text = self.with_labels(&translation.text, english);
        let sentence = match self.language {
            _ if english.is_empty() => String::new(),
            Language::Chinese if !translation.text.is_ascii() => {
                let text = translation.text.trim_end_matches(['。', '.']);
                if text.ends_with('？') { text.to_owned() } else { format!("{text}。") }
            }
            _ => to_sentence(&translation.text),
        };
        self.render_translation(&sentence, &to_sentence(english), translation.has_english)
    }

    /// Renders text in which backticks mark code, with RFC 3339 times in the browser's zone.
    /// `original` is the English message, and `has_english` says that some of it is untranslated.
    fn render_translation(&self, text: &str, original: &str, has_english: bool) -> Markup {
        let reworded = self.with_guest_kind(truncate(text, CHARS_MAX), original);
        let parts = Vec::from_iter(reworded.split('`'));
        let rendered = html! {
            @for pair in parts.chunks(2) {
                @let prose = self.with_names(pair[0]);
                @match pair.get(1) {
                    Some(code) => (self.render_with_code(&prose, code, original)),
                    None => (self.render_with_times(&prose)),
                }
            }
        };
        if !has_english {
            return rendered;
        }
        html! { span lang=[(text == original).then_some("en")] data-untranslated { (rendered) } }
    }

    /// Renders the message of an event, with labels in place of the names of changed fields.
    pub(super) fn render_event_text(&self, event: &Event) -> Markup {
        let section = event.data["path"].as_str().and_then(Section::of);
        let fields = event.data["fields"].as_array().into_iter().flatten();
        let names = Vec::from_iter(fields.filter_map(|field| field.as_str()));
        let Some(section) = section.filter(|_| !names.is_empty()) else {
            return self.render_phrase(&event.message);
        };
        let labels = names.iter().map(|name| {
            section.field_label(None, name).map_or(*name, |label| self.language.pick(label))
        });
        let labels = Vec::from_iter(labels).join(self.messages().forms.separator);
        let listed_names = format!(": {} ", names.join(", "));
        self.render_phrase(&event.message.replacen(&listed_names, &format!(": {labels} "), 1))
    }

    /// Renders an API error and its hint.
    pub(super) fn render_error(&self, error: &ApiError) -> Markup {
        html! {
            div.notice.bad role="alert" {
                i.g.fail aria-hidden="true" {}
                div {
                    p { b { (self.render_message(&error.message)) } }
                    @if let Some(hint) = &error.hint { p { (self.render_message(hint)) } }
                }
            }
        }
    }

    /// Renders a node's notices as list items.
    pub(super) fn render_notice_items(&self, notices: &[Notice]) -> Markup {
        html! {
            @for notice in notices {
                li {
                    i.g.warn aria-hidden="true" {}
                    div {
                        p.say { (self.render_message(&notice.message)) }
                        @if let Some(hint) = &notice.hint { p { (self.render_message(hint)) } }
                    }
                }
            }
        }
    }
}

/// Capitalizes a message unless it starts with a name, and adds a full stop.
fn to_sentence(message: &str) -> String {
    let first = message.split([' ', ',']).next().unwrap_or_default();
    let mut sentence = message.to_owned();
    if CAPITALIZABLE_WORDS.contains(&first)
        && let Some(letter) = sentence.get_mut(..1)
    {
        letter.make_ascii_uppercase();
    }
    if !sentence.ends_with(['.', '!', '?', ':']) {
        sentence.push('.');
    }
    sentence
}
