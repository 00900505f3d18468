//! The `peerage status` command, which prints the status of this node.

use peerage_api::cluster::node::{
    ClockStatus, GetStatus, MemberCounts, Notice, SettingsSummary, Status, Web,
};
use peerage_api::settings::SettingsUsage;
use peerage_api::{ByteSize, HumanDuration};

use crate::output::table::Table;
use crate::output::text::{UNKNOWN, abbreviate_id, format_count, or_unknown};
use crate::{CliResult, Client, Console};

pub(crate) async fn print_status(client: &Client, console: &mut Console) -> CliResult {
    let status = console.with_progress("querying the agent", client.call(&GetStatus {})).await?;
    if console.wants_json() {
        return console.print_json(&status);
    }
    let mut table = status_table(&status);
    if let Some(server) = client.server() {
        table.add_row(["Connection", &server.describe()]);
    }
    console.print_table(&table)?;
    for notice in &status.notices {
        console.print_info(format_args!("{}{}", notice.message, repeat_suffix(notice)));
        if let Some(hint) = &notice.hint {
            console.print_info(format_args!("  {hint}"));
        }
    }
    if status.notices.is_empty() && status.datacenter.is_none() {
        console.print_info(
            "to begin: `peerage setup` for VMs, then `peerage ui`, `peerage create NAME` or \
             `peerage join`",
        );
    }
    Ok(())
}

/// Formats how often a notice occurred, if more than once.
fn repeat_suffix(notice: &Notice) -> String {
    match (&notice.since, notice.times) {
        (Some(since), 2..) => format!(" ({} times since {since})", notice.times),
        _ => String::new(),
    }
}

fn status_table(status: &Status) -> Table {
    let node = &status.node;
    let mut table = Table::default();
    let datacenter = match &status.datacenter {
        Some(datacenter) => format!("{} ({})", datacenter.name, abbreviate_id(&datacenter.id)),
        None => "none".to_owned(),
    };
    table.add_row(["Cluster", &datacenter]);
    table
        .add_row(["Node", &format!("{} ({}), {}", node.name, abbreviate_id(&node.id), node.state)]);
    if status.datacenter.is_some() {
        table.add_row(["Members", &format_member_counts(&status.members)]);
        table.add_row(["Settings", &format_settings_summary(&status.settings)]);
        let journal = ByteSize(status.settings.room.journal_bytes);
        table.add_row(["Journal", &format!("{journal} on disk")]);
    }
    let version = &status.version;
    let up = HumanDuration::from_secs_f64(status.uptime_s as f64).to_compact();
    table.add_row(["Agent", &format!("version {version}, up {up}, start {}", status.boot)]);
    let addresses = match status.addresses.as_slice() {
        [] => UNKNOWN.to_owned(),
        addresses => addresses.join(" "),
    };
    table.add_row(["Addresses", &addresses]);
    if let Some(web) = &status.web {
        table.add_row(["Web UI", &format_web_ui(web)]);
    }
    if let Some(clock) = &status.clock {
        table.add_row(["Clock", &self::format_clock_offset(clock)]);
    }
    // Notices go to stderr, and a saved status must not look healthy without them.
    if let Some(alerts) =
        status.notices.iter().find(|notice| notice.kind.as_deref() == Some("resources"))
    {
        table.add_row(["Alerts", &alerts.message]);
    }
    table
}

/// Formats the port of the web UI and its certificate fingerprint.
fn format_web_ui(web: &Web) -> String {
    match (web.port, &web.message, &web.fingerprint) {
        (Some(port), None, Some(fingerprint)) => {
            format!("TCP port {port}, certificate {fingerprint} (peerage ui signs you in)")
        }
        (_, message, _) => format!("not served: {}", or_unknown(message.as_deref())),
    }
}

/// Formats the offset of this node's clock from its peers' clocks, and the number of peers
/// measured.
fn format_clock_offset(clock: &ClockStatus) -> String {
    let ahead_ms = clock.ahead_ms;
    let peers = format_count(clock.peers.into(), "other node");
    let way = if ahead_ms < 0 { "behind" } else { "ahead of" };
    let writes = if clock.refusing { ", no writes" } else { "" };
    format!("{} {way} {peers}{writes}", HumanDuration::ms(ahead_ms.unsigned_abs()))
}

/// Formats the member counts. The alive count is always shown, the others only if non-zero.
fn format_member_counts(counts: &MemberCounts) -> String {
    let states = [
        ("suspect", counts.suspect),
        ("down", counts.down),
        ("left", counts.left),
        ("removed", counts.removed),
    ];
    let mut words = vec![format!("{} alive", counts.alive)];
    words.extend(states.iter().filter(|(_, n)| *n > 0).map(|(state, n)| format!("{n} {state}")));
    words.join(", ")
}

fn format_settings_summary(settings: &SettingsSummary) -> String {
    let documents = format_count(settings.documents, "document");
    let conflicts = match settings.conflicts {
        0 => String::new(),
        n => format!(", {} (peerage settings conflicts)", format_count(n, "conflict")),
    };
    let digest = or_unknown(Some(abbreviate_id(&settings.digest)));
    let SettingsUsage { live_bytes, limit_bytes, history_bytes, .. } = settings.room;
    let usage = format!("{} of {}", ByteSize(live_bytes), ByteSize(limit_bytes));
    let history = match history_bytes {
        0 => String::new(),
        bytes => format!("; {} of history", ByteSize(bytes)),
    };
    format!("{documents}, {usage}{history}, digest {digest}{conflicts}")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn status_table_has_one_row_per_topic() {
        let status: Status = serde_json::from_value(json!({
            "datacenter": {"name": "lab", "id": "abcdef0123456789"},
            "node": {"name": "pve-1", "id": "0123456789abcdef", "state": "member"},
            "members": {"alive": 1, "down": 1},
            "settings": {
                "documents": 0, "digest": "0123456789abcdef", "conflicts": 1,
                "room": {"live_bytes": 800_000, "limit_bytes": 100_000_000,
                         "history_bytes": 350_000, "journal_bytes": 2_400_000},
            },
            "version": "0.1.0", "uptime_s": 3_700, "boot": 4, "addresses": [],
        }))
        .unwrap();
        let expected = "\
Cluster    lab (abcdef01)
Node       pve-1 (01234567), member
Members    1 alive, 1 down
Settings   0 documents, 800.0 kB of 100.0 MB; 350.0 kB of history, digest 01234567, 1 conflict (peerage settings conflicts)
Journal    2.4 MB on disk
Agent      version 0.1.0, up 62m, start 4
Addresses  -
";
        assert_eq!(status_table(&status).to_string(), expected);
    }
}
