//! Computes how long a CA can be down without a certificate expiring. The result is derived from
//! the renewal logic, not measured.
//!
//! The outage is assumed to begin at the worst moment, just before the first renewal attempt. The
//! certificate is renewed in time if the outage ends before the last retry that precedes its
//! expiry.

use std::collections::BTreeSet;

use peerage_certs_proto::{Issued, Key, Leaf, Source, retry_delay_ms};

use crate::Row;

const HOUR_MS: u64 = 3_600_000;

const LIFETIMES: [(&str, u64); 4] =
    [("160 h", 160), ("45 d", 45 * 24), ("64 d", 64 * 24), ("90 d", 90 * 24)];

/// The default of the certificate setting `retry`, the initial delay between renewal attempts, in
/// seconds.
const RETRY_SECONDS: u64 = 60;

/// Number of simulated certificates. Many are needed, because the renewal time is jittered by the
/// serial number.
const SERIALS: u32 = 1000;

pub(crate) fn survivable_outage_rows() -> Vec<Row> {
    let row = |(life, hours)| Row {
        name: format!("outage of the CA that a certificate of {life} survives (computed)"),
        unit: "h",
        figures: (0..SERIALS)
            .map(|serial| survivable_outage_ms(serial, hours * HOUR_MS) as f64 / HOUR_MS as f64)
            .collect(),
    };
    LIFETIMES.map(row).into()
}

fn survivable_outage_ms(serial: u32, until_ms: u64) -> u64 {
    let leaf = Leaf { serial: format!("{serial:x}"), until_ms, ..Leaf::default() };
    let key = Key { id: String::new(), kind: None, nodes: BTreeSet::new() };
    let issued = Issued {
        leaf,
        ordered: 0,
        key,
        source: Source::Imported,
        at_ms: 0,
        fulfils: 0,
        hurried: 0,
    };
    let first_ms = issued.renewal_ms(None);
    let retries = (1..).scan(first_ms, |at_ms, failures| {
        *at_ms += retry_delay_ms(RETRY_SECONDS, failures, Some(until_ms - *at_ms));
        (*at_ms < until_ms).then_some(*at_ms)
    });
    retries.last().map_or(0, |last_ms| last_ms - first_ms)
}
