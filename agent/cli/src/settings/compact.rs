//! The `peerage settings compact` command, which discards the settings history to free disk space.

use peerage_api::ByteSize;
use peerage_api::settings::{CompactSettings, Compacted, SettingsUsage};

use super::{CliResult, Client, Console};
use crate::output::table::Table;
use crate::output::text::format_count;

pub(super) async fn compact_settings(client: &Client, console: &mut Console) -> CliResult {
    let work = client.call(&CompactSettings {});
    let compacted =
        console.with_progress("discarding history and rewriting the journal", work).await?;
    if console.wants_json() {
        return console.print_json(&compacted);
    }
    console.print_table(&usage_table(&compacted))?;
    console.print_info(format_args!("{} discarded", format_count(compacted.forgotten, "change")));
    Ok(())
}

fn usage_table(Compacted { before, after, .. }: &Compacted) -> Table {
    let mut table = Table::new(&["KEPT", "BEFORE", "AFTER"]);
    let mut row = |name: &str, of: fn(&SettingsUsage) -> u64| {
        table.add_row([name, &ByteSize(of(before)).to_string(), &ByteSize(of(after)).to_string()]);
    };
    row("live", |usage| usage.live_bytes);
    row("history", |usage| usage.history_bytes);
    row("tombstones", |usage| usage.marker_bytes);
    row("system records", |usage| usage.record_bytes);
    row("journal", |usage| usage.journal_bytes);
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_shows_usage_before_and_after() {
        let before = SettingsUsage {
            live_bytes: 800_000,
            history_bytes: 350_000,
            marker_bytes: 1_000,
            record_bytes: 2_000,
            journal_bytes: 2_400_000,
            ..SettingsUsage::default()
        };
        let after = SettingsUsage { history_bytes: 0, journal_bytes: 1_000_000, ..before };
        let expected = "\
KEPT            BEFORE    AFTER
live            800.0 kB  800.0 kB
history         350.0 kB  0 B
tombstones      1.0 kB    1.0 kB
system records  2.0 kB    2.0 kB
journal         2.4 MB    1.0 MB
";
        assert_eq!(usage_table(&Compacted { forgotten: 17, before, after }).to_string(), expected);
    }
}
