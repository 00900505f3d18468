//! The `peerage settings compact` command, which discards the settings history to free disk space.

use peerage_api::ByteSize;
use peerage_api::settings::{CompactSettings, Compacted};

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
    for (name, before, after) in [
        ("live", before.live_bytes, after.live_bytes),
        ("history", before.history_bytes, after.history_bytes),
        ("tombstones", before.marker_bytes, after.marker_bytes),
        ("system records", before.record_bytes, after.record_bytes),
        ("journal", before.journal_bytes, after.journal_bytes),
    ] {
        table.add_row([name, &ByteSize(before).to_string(), &ByteSize(after).to_string()]);
    }
    table
}

#[cfg(test)]
mod tests {
    use peerage_api::settings::SettingsUsage;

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
