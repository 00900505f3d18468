//! Formats guests for display, and reports engines (such as Docker or libvirt) whose guests could
//! not be listed.

use peerage_api::guests::{Branch, Guest};
use peerage_api::{ByteSize, HumanDuration};

use crate::Console;
use crate::output::table::Table;
use crate::output::text::{UNKNOWN, or_unknown};

pub(super) fn guests_table<'g>(guests: impl IntoIterator<Item = &'g Guest>) -> Table {
    let headings = [
        "NODE",
        "NAME",
        "ENGINE",
        "KIND",
        "STATE",
        "SINCE",
        "CPU",
        "MEMORY",
        "ADDRESS",
        "TAGS",
        "MANAGED BY",
    ];
    let mut table = Table::new(&headings);
    for guest in guests {
        table.add_row([
            &guest.node,
            &guest.name,
            guest.engine.as_str(),
            guest.kind.as_str(),
            &format_state(guest),
            or_unknown(format_time_in_state(guest).as_deref()),
            &format_cpu(guest),
            &format_memory(guest),
            or_unknown(guest.addresses.first().map(String::as_str)),
            or_unknown(Some(&guest.tags.join(","))),
            &guest.managed_by.as_ref().map(ToString::to_string).unwrap_or_default(),
        ]);
    }
    table
}

/// Formats a guest's state. Adds the status reported by its engine (such as Docker) if that
/// differs, and the age of the data if it is stale.
pub(super) fn format_state(guest: &Guest) -> String {
    let state = guest.state.as_str();
    let word = &guest.engine_state;
    match guest.age_s {
        Some(age_s) => {
            format!("{state} ({word}, {} ago)", HumanDuration::from_secs_f64(age_s).to_compact())
        }
        None if word.eq_ignore_ascii_case(state) => state.to_owned(),
        None => format!("{state}: {word}"),
    }
}

pub(super) fn format_time_in_state(guest: &Guest) -> Option<String> {
    let since = humantime::parse_rfc3339(guest.since.as_deref()?).ok()?;
    let age = since.elapsed().unwrap_or_default();
    Some(HumanDuration::from_secs_f64(age.as_secs_f64()).to_compact())
}

pub(super) fn format_cpu(guest: &Guest) -> String {
    guest.cpu_percent.map_or(UNKNOWN.to_owned(), |percent| format!("{percent:.1}%"))
}

pub(super) fn format_memory(guest: &Guest) -> String {
    guest.memory_bytes.map_or(UNKNOWN.to_owned(), |bytes| ByteSize(bytes).to_string())
}

/// Prints why a guest list might be incomplete: nodes that do not respond, and engines that report
/// errors.
pub(super) fn print_inventory_problems(branches: &[Branch], console: &mut Console) {
    for branch in branches {
        if !branch.known {
            console.warn(format_args!(
                "the guests of {} are not known: it does not respond, and no other node has a \
                 replica of its inventory",
                branch.name
            ));
        }
        let engines = branch.engines.iter().filter(|engine| engine.is_reportable());
        for problem in engines.filter_map(|engine| engine.error_message(&branch.name)) {
            console.warn(problem);
        }
    }
}
