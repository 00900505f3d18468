//! `peerage guest show`, which prints the details and the recent events of one guest.

use std::time::{Duration, UNIX_EPOCH};

use peerage_api::guests::{Action, GetGuest, Guest, GuestDetail};

use super::pool_names::{PoolNames, WithPool};
use super::rows::{format_cpu, format_memory, format_state, format_time_in_state};
use super::selector::select_guest_at_risk;
use super::unique_name::Risk;
use crate::output::table::Table;
use crate::output::text::or_unknown;
use crate::{CliResult, Client, Console};

pub(super) async fn show_guest(name: &str, client: &Client, console: &mut Console) -> CliResult {
    let Guest { node_id, engine, key, .. } =
        select_guest_at_risk(name, Risk::Harmless, client).await?;
    let detail = client.call(&GetGuest { node: node_id, engine, key }).await?;
    let pools = PoolNames::fetch(client).await?;
    let pool = pools.of(&detail.guest);
    if let Some(problem) = &detail.trouble {
        console.warn(problem);
    }
    if console.wants_json() {
        return console.print_json(&WithPool { object: &detail, pool });
    }

    let GuestDetail { guest, path, effects, events, .. } = &detail;
    let mut table = Table::new(&[]);
    let since = guest.since.as_ref().zip(format_time_in_state(guest));
    for (label, value) in [
        ("name", Some(guest.full_name())),
        ("id", Some(guest.id.clone())),
        ("kind", Some(guest.kind.as_str().to_owned())),
        ("state", Some(format_state(guest))),
        ("since", since.map(|(at, age)| format!("{at} ({age})"))),
        ("cpu", Some(format_cpu(guest))),
        ("memory", Some(format_memory(guest))),
        ("addresses", Some(guest.addresses.join(" "))),
        ("macs", Some(guest.macs.join(" "))),
        ("image", guest.image.clone()),
        ("managed by", guest.managed_by.as_ref().map(ToString::to_string)),
        ("tags", Some(guest.tags.join(","))),
        ("pool", pool.map(str::to_owned)),
        ("member", guest.member.clone()),
        ("permission path", Some(path.clone())),
        ("stop", effects.get(Action::Stop.as_str()).cloned()),
    ] {
        table.add_row([label, or_unknown(value.as_deref())]);
    }
    for event in events {
        // A time beyond 2106 is shown as the epoch.
        let seconds = u32::try_from(event.at_ms / 1000).unwrap_or(0);
        let time =
            humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(seconds.into()));
        table.add_row(["event", &format!("{} {}", time, event.message)]);
    }

    console.print_table(&table)
}
