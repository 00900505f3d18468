//! The guests that a form of the Guests page has selected for a bulk action.

use std::collections::BTreeSet;

use maud::{Markup, html};
use peerage_api::access::pools::PooledGuest;
use peerage_api::guests::{Guest, ListGuests};
use peerage_api::target::Target;
use serde::Deserialize;

use super::components::guest_form_value;
use super::power_runner::new_operation_id;
use crate::page::render_validation_error;
use crate::view::View;

/// Maximum number of guests per bulk action.
pub(super) const GUESTS_MAX: usize = 500;

/// The fields of the form, in which `guest` repeats.
#[derive(Deserialize)]
#[serde(transparent)]
pub(super) struct SelectionForm(Vec<(String, String)>);

impl SelectionForm {
    /// Returns the value of the first field with this name, or an empty string.
    pub(super) fn value(&self, name: &str) -> &str {
        self.0.iter().find(|(key, _)| key == name).map_or("", |(_, value)| value)
    }

    /// Returns the ID that only the form of a preview has.
    pub(super) fn operation(&self) -> Option<&str> {
        Some(self.value("operation")).filter(|operation| !operation.is_empty())
    }

    pub(super) fn ticked(&self) -> BTreeSet<&str> {
        self.0.iter().filter(|(name, _)| name == "guest").map(|(_, value)| value.as_str()).collect()
    }

    /// Fetches the selected guests.
    pub(super) async fn load_guests(&self, view: &View) -> Vec<Guest> {
        // A preview lists each guest explicitly. The filter is then ignored, so a guest that has
        // started to match it since is not affected.
        let selects_by_filter = !self.value("all").is_empty() && self.operation().is_none();
        let target = if selects_by_filter { Target::of_guests(self.value("q")).ok() } else { None };
        let ticked = self.ticked();
        let mut guests = view.visible_items(ListGuests::default()).await;
        let access = view.agent.sign_in().rights().policy().access;
        guests.retain(|guest| match &target {
            Some(target) => target.matches(&PooledGuest::new(guest, &access)),
            None => ticked.contains(guest_form_value(guest).as_str()),
        });
        guests
    }
}

/// The guests of a preview.
#[derive(Default)]
pub(super) struct Preview {
    pub(super) chosen: Vec<Guest>,
    /// The guests that the action leaves out, each with the reason.
    skipped: Vec<(Guest, Markup)>,
}

impl Preview {
    pub(super) fn new(
        guests: Vec<Guest>,
        reason_to_skip: impl Fn(&Guest) -> Option<Markup>,
    ) -> Self {
        let mut preview = Self::default();
        for guest in guests {
            match reason_to_skip(&guest) {
                Some(why) => preview.skipped.push((guest, why)),
                None => preview.chosen.push(guest),
            }
        }
        preview
    }

    pub(super) fn is_ready(&self) -> bool {
        (1..=GUESTS_MAX).contains(&self.chosen.len())
    }

    /// Renders the error if too many guests are selected, or none.
    pub(super) fn render_error(&self, view: &View) -> Markup {
        let labels = &view.messages().guests;
        html! {
            @if self.chosen.len() > GUESTS_MAX {
                (render_validation_error(&(labels.too_many)(GUESTS_MAX)))
            } @else if self.chosen.is_empty() && self.skipped.is_empty() {
                (render_validation_error(labels.none_chosen))
            }
        }
    }

    /// Renders the hidden inputs that carry the selection on.
    pub(super) fn render_inputs(&self, filter: &str) -> Markup {
        html! {
            @for guest in &self.chosen {
                input type="hidden" name="guest" value=(guest_form_value(guest));
            }
            input type="hidden" name="q" value=(filter);
            input type="hidden" name="operation" value=(new_operation_id());
        }
    }

    pub(super) fn render_skipped(&self, view: &View) -> Markup {
        let labels = &view.messages().guests;
        html! {
            @if !self.skipped.is_empty() {
                section.panel #skipped {
                    header { h2 { (labels.left_out) } span.age { ((labels.count)(self.skipped.len())) } }
                    table.cards {
                        tbody {
                            @for (guest, why) in self.skipped.iter().take(GUESTS_MAX) {
                                tr { td.lead-c { (guest.full_name()) } td { (why) } }
                            }
                        }
                    }
                }
            }
        }
    }
}
