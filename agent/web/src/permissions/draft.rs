//! What the forms about rights send, and how one that was refused comes back: open, with all that was typed
//! but passwords, and with the reason.

use std::sync::atomic::{AtomicBool, Ordering};

use maud::{Markup, html};
use peerage_api::{ApiError, ErrorCode, Span};
use peerage_server::api::Answer;
use serde::Deserialize;

use super::place::Place;
use crate::page::{field, wrong};

/// The fields of a form, as they were sent.
#[derive(Debug, Default, Deserialize)]
#[serde(transparent)]
pub(crate) struct Filled(Vec<(String, String)>);

impl Filled {
    /// What was typed into a field; empty where there was none of this name.
    pub(super) fn text(&self, name: &str) -> &str {
        self.all(name).next().unwrap_or_default()
    }

    /// The same without blanks around it; `None` where nothing was typed.
    pub(super) fn given(&self, name: &str) -> Option<String> {
        Some(self.text(name).trim().to_owned()).filter(|text| !text.is_empty())
    }

    /// What was chosen of several.
    pub(super) fn all(&self, name: &str) -> impl Iterator<Item = &str> {
        self.0.iter().filter(move |field| field.0 == name).map(|field| field.1.as_str())
    }

    /// The same as texts of their own.
    pub(super) fn chosen(&self, name: &str) -> Vec<String> {
        self.all(name).map(str::to_owned).collect()
    }

    /// A text that was changed in the form; `None` where it is what stood there when the page was made, so that
    /// a change by somebody else meanwhile stays.
    pub(super) fn changed(&self, name: &str) -> Option<String> {
        let text = self.text(name).trim();
        (text != self.text(&was(name))).then(|| text.to_owned())
    }

    /// A span of time; `None` where nothing was typed.
    pub(super) fn span(&self, name: &str) -> Answer<Option<Span>> {
        let wrong = |error| ApiError::new(ErrorCode::BadRequest, format!("{error}"));
        self.given(name).map(|text| text.parse().map_err(wrong)).transpose()
    }

    /// The page that the form stands on.
    pub(super) fn place(&self) -> Place {
        Place::read(self.text("from"))
    }
}

/// The field that tells what stood in another one when the page was made.
pub(super) fn was(name: &str) -> String {
    format!("was-{name}")
}

/// A form that was refused.
pub(super) struct Refused {
    /// Which form.
    pub(super) what: String,
    pub(super) filled: Filled,
    pub(super) error: ApiError,
    /// Whether a form of the page has told the reason.
    is_told: AtomicBool,
}

impl Refused {
    pub(super) fn new(what: String, filled: Filled, error: ApiError) -> Self {
        Self { what, filled, error, is_told: AtomicBool::new(false) }
    }

    /// The reason, as a form tells it.
    fn told(&self) -> Markup {
        self.is_told.store(true, Ordering::Relaxed);
        wrong(&self.error)
    }
}

/// A field for one line of text.
#[derive(Default)]
pub(super) struct Line<'a> {
    /// What stands in it at first.
    pub(super) now: &'a str,
    /// What could stand in it.
    pub(super) example: &'a str,
    pub(super) help: &'a str,
    pub(super) is_required: bool,
    /// The id of the list to choose from.
    pub(super) list: Option<&'a str>,
}

/// A form as a page shows it: new, or come back.
pub(super) struct Draft<'a> {
    what: &'a str,
    place: &'a Place,
    refused: Option<&'a Refused>,
}

impl<'a> Draft<'a> {
    pub(super) fn new(what: &'a str, place: &'a Place, refused: Option<&'a Refused>) -> Self {
        Self { what, place, refused: refused.filter(|refused| refused.what == what) }
    }

    /// What was typed into a field, or else what stands there at first.
    pub(super) fn text(&self, name: &str, now: &'a str) -> &'a str {
        self.refused.map_or(now, |refused| refused.filled.text(name))
    }

    /// Whether one of several things is chosen.
    pub(super) fn has(&self, name: &str, value: &str, now: bool) -> bool {
        self.refused.map_or(now, |refused| refused.filled.all(name).any(|one| one == value))
    }

    /// The id of a field, for its label.
    pub(super) fn id(&self, name: &str) -> String {
        format!("{}-{name}", self.what)
    }

    pub(super) fn line(&self, name: &str, label: &str, line: &Line<'a>) -> Markup {
        let id = self.id(name);
        let input = html! {
            @if !line.now.is_empty() {
                input type="hidden" name=(was(name)) value=(self.text(&was(name), line.now));
            }
            input.mono id=(id) name=(name) value=(self.text(name, line.now)) placeholder=(line.example)
                required[line.is_required] list=[line.list] spellcheck="false" autocomplete="off";
        };
        field(&id, label, line.help, &input)
    }

    /// A field for a password, which never comes back. `kind` tells a browser which password is meant.
    pub(super) fn password(&self, name: &str, label: &str, help: &str, kind: &str) -> Markup {
        let (id, is_required) = (self.id(name), self.what == "password");
        let input = html! {
            input id=(id) name=(name) type="password" required[is_required] autocomplete=(kind);
        };
        field(&id, label, help, &input)
    }

    /// One of several things, each with its value and its name. `none` stands there until one is chosen.
    pub(super) fn select<'b>(
        &self,
        name: &str,
        label: &str,
        none: &str,
        choices: impl IntoIterator<Item = (&'b str, &'b str)>,
    ) -> Markup {
        let id = self.id(name);
        let select = html! {
            select id=(id) name=(name) required {
                option value="" { (none) }
                @for (value, shown) in choices {
                    option value=(value) data-key=(value) selected[self.has(name, value, false)] { (shown) }
                }
            }
        };
        field(&id, label, "", &select)
    }

    /// Boxes to tick, each with its value and its name. `is_on` tells which are ticked at first.
    pub(super) fn boxes<'b>(
        &self,
        name: &str,
        label: &str,
        choices: impl IntoIterator<Item = (&'b str, &'b str)>,
        is_on: impl Fn(&str) -> bool,
    ) -> Markup {
        html! {
            fieldset.field.wide {
                legend.label { (label) }
                div.count {
                    @for (value, shown) in choices {
                        label.check data-key=(value) {
                            input type="checkbox" name=(name) value=(value)
                                checked[self.has(name, value, is_on(value))];
                            span { (shown) }
                        }
                    }
                }
            }
        }
    }

    /// The form, folded until somebody opens it or it comes back.
    pub(super) fn folded(&self, summary: &str, fields: &Markup, button: &str) -> Markup {
        html! {
            details open[self.refused.is_some()] data-key=(self.what) {
                summary.foot { (summary) }
                (self.form(fields, button))
            }
        }
    }

    /// The form, with the reason if it was refused.
    pub(super) fn form(&self, fields: &Markup, button: &str) -> Markup {
        html! {
            form.body method="post" action={ "/permissions/" (self.what) } {
                (self.place.field())
                @if let Some(refused) = self.refused { (refused.told()) }
                div.fields.two { (fields) }
                button.btn { (button) }
            }
        }
    }
}

/// Why something was refused, where no form of the page has told it: one with a mere button, or one that the
/// reader may not use any more. It is asked for when the forms are made.
pub(super) fn aside(refused: Option<&Refused>) -> Markup {
    let untold = refused.filter(|refused| !refused.is_told.load(Ordering::Relaxed));
    html! { @if let Some(refused) = untold { (wrong(&refused.error)) } }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_form_comes_back_open_with_what_was_typed_but_no_password() {
        let typed = [("name", "ada <b>"), ("password", "hunter2"), ("groups", "g1")];
        let typed = typed.map(|(name, text)| (name.to_owned(), text.to_owned()));
        let error = ApiError::new(ErrorCode::BadRequest, "bad name");
        let refused = Refused::new("user".to_owned(), Filled(typed.into()), error);
        let shown = |what| {
            let draft = Draft::new(what, &Place::All, Some(&refused));
            let fields = html! {
                (draft.line("name", "Name", &Line::default()))
                (draft.password("password", "Password", "", "new-password"))
                (draft.boxes("groups", "Groups", [("g1", "ops"), ("g2", "dev")], |_| false))
            };
            draft.folded("Add", &fields, "Add").into_string()
        };
        let (back, other) = (shown("user"), shown("group"));
        assert!(back.contains("<details open") && back.contains("bad name"), "{back}");
        assert!(back.contains("ada &lt;b&gt;") && !back.contains("hunter2"), "{back}");
        assert_eq!(back.matches(" checked").count(), 1, "{back}");
        assert!(!other.contains("<details open") && !other.contains("ada"), "{other}");
    }
}
