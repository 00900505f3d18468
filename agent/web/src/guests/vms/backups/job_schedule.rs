//! The fields of a backup job's form for its schedule and its retention.
//!
//! A schedule that no preset can express is edited as text.

use maud::{Markup, html};
use peerage_api::guests::backups::Retention;
use peerage_api::settings::GetDocument;

use crate::guests::vms::widgets::Widgets;
use crate::guests::vms::widgets::choices::Choices;
use crate::guests::vms::widgets::entries::{Entries, EntryError};
use crate::i18n::MessageCatalog;
use crate::view::View;
use crate::widgets::merge::FieldSet;

pub(super) const FIELDS: FieldSet = &["repeat", "time", "zone", "schedule"];

const CUSTOM: &str = "custom";
const UTC: &str = "UTC";

/// A choice of the list Schedule.
struct Preset {
    value: &'static str,
    /// The schedule without its zone. `TIME` stands for the time of day.
    pattern: &'static str,
    label: fn(&MessageCatalog) -> &'static str,
}

/// The stylesheet hides the time for the values that start with `every`.
const PRESETS: [Preset; 7] = [
    Preset { value: "daily", pattern: "TIME", label: |text| text.guest_pages.daily },
    Preset { value: "weekdays", pattern: "mon..fri TIME", label: |text| text.guest_pages.weekdays },
    Preset { value: "saturday", pattern: "sat TIME", label: |text| text.guest_pages.saturdays },
    Preset { value: "sunday", pattern: "sun TIME", label: |text| text.guest_pages.sundays },
    Preset { value: "monthly", pattern: "*-1 TIME", label: |text| text.guest_pages.monthly },
    Preset { value: "every-hour", pattern: "*:00", label: |text| text.guest_pages.hourly },
    Preset { value: "every-6h", pattern: "*/6:00", label: |text| text.guest_pages.six_hourly },
];

/// Returns whether a text is a time such as `02:30`, which is what a time input holds.
fn is_time_of_day(text: &str) -> bool {
    let is_below =
        |part: &str, limit: u8| part.len() == 2 && part.parse().is_ok_and(|n: u8| n < limit);
    text.split_once(':')
        .is_some_and(|(hours, minutes)| is_below(hours, 24) && is_below(minutes, 60))
}

/// Sets the fields from a job's schedule, which ends with its zone, and from its retention.
pub(super) fn fill(entries: &mut Entries, schedule: &str, retention: &str) {
    let (when, zone) = schedule.rsplit_once(' ').unwrap_or((schedule, UTC));
    let time = when.rsplit(' ').next().filter(|time| is_time_of_day(time));
    let pattern = match time {
        Some(time) => when.replace(time, "TIME"),
        None => when.to_owned(),
    };
    let preset = PRESETS.iter().find(|preset| preset.pattern == pattern);
    entries.set("repeat", preset.map_or(CUSTOM, |preset| preset.value));
    entries.set("time", time.unwrap_or("02:00"));
    entries.set("zone", zone);
    entries.set("schedule", schedule);

    let Retention(counts) = retention.parse().unwrap_or_default();
    for (rule, count) in Retention::RULES.into_iter().zip(counts).filter(|(_, count)| *count > 0) {
        entries.set(rule, count);
    }
}

pub(super) fn parse_schedule(view: &View, entries: &Entries) -> Result<String, EntryError> {
    let if_empty = view.messages().vms.enter_value;
    let Some(preset) = PRESETS.iter().find(|preset| preset.value == entries.raw("repeat")) else {
        return entries.require("schedule", if_empty);
    };
    let time = entries.raw("time");
    if preset.pattern.contains("TIME") && !is_time_of_day(time) {
        return Err(EntryError::at("time", if_empty));
    }
    let zone = entries.text("zone").unwrap_or_else(|| UTC.to_owned());
    Ok(format!("{} {zone}", preset.pattern.replace("TIME", time)))
}

pub(super) fn parse_retention(view: &View, entries: &Entries) -> Result<Retention, EntryError> {
    let mut retention = Retention::default();
    for (rule, count) in Retention::RULES.into_iter().zip(&mut retention.0) {
        let Ok(entered) = entries.parse(rule) else {
            return Err(EntryError::at(rule, view.messages().vms.enter_number));
        };
        *count = entered.unwrap_or(0);
    }
    Ok(retention)
}

/// Returns the time zone in the cluster's settings, or UTC.
pub(super) async fn cluster_zone(view: &View) -> String {
    let document =
        view.call(GetDocument { path: "time".to_owned(), ..GetDocument::default() }).await;
    let fields = document.map(|document| document.make().fields).unwrap_or_default();
    fields.get("zone").and_then(serde_json::Value::as_str).unwrap_or(UTC).to_owned()
}

pub(super) fn render_schedule(widgets: &Widgets<'_>, cluster_zone: &str) -> Markup {
    let messages = widgets.view.messages();
    let labels = &messages.guest_pages;
    let mut repeats = Choices::default();
    for preset in &PRESETS {
        repeats = repeats.option(preset.value, (preset.label)(messages));
    }
    let mut zones = [UTC, cluster_zone, widgets.entries.raw("zone")].map(str::to_owned).to_vec();
    zones.retain(|zone| !zone.is_empty());
    zones.sort();
    zones.dedup();
    html! {
        (widgets.field("repeat", messages.vm_backups.schedule).select(&repeats.option(CUSTOM, labels.custom)))
        div.parts.unless-custom {
            div.if-timed { (widgets.field("time", messages.vm_backups.time).typed_input("time")) }
            (widgets.field("zone", labels.time_zone).select(&Choices::from_names(&zones)))
        }
        div.if-custom {
            (widgets.field("schedule", labels.custom_schedule).help(messages.vm_backups.schedule_help).input())
        }
    }
}

/// Returns the labels of [`Retention::RULES`].
fn rule_labels(view: &View) -> [&'static str; 6] {
    let labels = &view.messages().guest_pages;
    [
        labels.keep_last,
        labels.keep_hourly,
        labels.keep_daily,
        labels.keep_weekly,
        labels.keep_monthly,
        labels.keep_yearly,
    ]
}

pub(super) fn render_retention(widgets: &Widgets<'_>) -> Markup {
    let labels = &widgets.view.messages().guest_pages;
    html! {
        div.field.wide { fieldset {
            legend { (labels.keep) }
            div.parts {
                @for (rule, label) in Retention::RULES.into_iter().zip(rule_labels(widgets.view)) {
                    (widgets.field(rule, label).typed_input("number"))
                }
            }
            p.help { (labels.keep_help) }
        } }
    }
}

/// Describes a job's retention with the labels of the form.
pub(super) fn describe_retention(view: &View, retention: &str) -> String {
    let Ok(Retention(counts)) = retention.parse() else { return retention.to_owned() };
    let rules = rule_labels(view).into_iter().zip(counts).filter(|(_, count)| *count > 0);
    let rules = Vec::from_iter(rules.map(|(label, count)| format!("{label}\u{a0}{count}")));
    if rules.is_empty() {
        return view.messages().guest_pages.keeps_all.to_owned();
    }
    rules.join(view.messages().forms.separator)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_schedule_that_a_preset_reproduces_selects_it() {
        for (schedule, repeat, time) in [
            ("21:30 UTC", "daily", "21:30"),
            ("mon..fri 01:00 Europe/Berlin", "weekdays", "01:00"),
            ("*/6:00 UTC", "every-6h", "02:00"),
            ("mon,wed 01:00 UTC", CUSTOM, "01:00"),
            ("2:30 UTC", CUSTOM, "02:00"),
        ] {
            let mut entries = Entries::default();
            fill(&mut entries, schedule, "keep-all");
            assert_eq!((entries.raw("repeat"), entries.raw("time")), (repeat, time), "{schedule}");
        }
    }
}
