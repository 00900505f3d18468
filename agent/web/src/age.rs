//! Human-readable ages and sizes. The script keeps ages up to date while a page is open.

use std::time::{Duration, UNIX_EPOCH};

use maud::{Markup, html};

use super::view::View;

/// Lengths of a minute, an hour and a day, in seconds.
const MINUTE: u64 = 60;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;

impl View {
    /// Renders an age in its two largest units.
    pub(super) fn age(&self, seconds: f64) -> Markup {
        let seconds = seconds.max(0.0) as u64;
        html! { span data-age=(seconds) { (format_duration(seconds, self.messages().shell.units)) } }
    }

    /// Returns the seconds until a time: 0 if it has passed, `None` if it cannot be parsed.
    pub(super) fn seconds_until(&self, rfc3339: &str) -> Option<u64> {
        let at = humantime::parse_rfc3339(rfc3339).ok()?.duration_since(UNIX_EPOCH).ok()?;
        Some(at.saturating_sub(Duration::from_millis(self.agent.now_ms())).as_secs())
    }

    /// Renders an RFC 3339 time relative to now, with the exact UTC time as a tooltip.
    pub(super) fn time(&self, rfc3339: &str) -> Markup {
        let words = &self.messages().shell;
        let exact = rfc3339.get(..16).map(|minute| minute.replace('T', " ") + " UTC");
        let at = humantime::parse_rfc3339(rfc3339).ok();
        let at = at.and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        let (Some(exact), Some(at)) = (exact, at) else { return html! { (rfc3339) } };
        let now = Duration::from_millis(self.agent.now_ms());
        html! {
            time datetime=(rfc3339) title=(exact) {
                @match now.checked_sub(at) {
                    Some(ago) => { (self.age(ago.as_secs_f64())) (words.ago) }
                    None => { ((words.until_then)(&format_duration((at - now).as_secs(), words.units))) }
                }
            }
        }
    }
}

/// Formats a duration in its two largest units. Must match the script's format.
pub(super) fn format_duration(seconds: u64, units: &str) -> String {
    let unit = |at: usize| units.split(' ').nth(at).unwrap_or_default();
    let part = |count: u64, at: usize| format!("{count}\u{a0}{}", unit(at));
    let two = |one: u64, at: usize, rest: u64| match rest {
        0 => part(one, at),
        _ => format!("{} {}", part(one, at), part(rest, at - 1)),
    };
    match seconds {
        s if s < MINUTE => part(s, 0),
        s if s < HOUR => part(s / MINUTE, 1),
        s if s < DAY => two(s / HOUR, 2, s % HOUR / MINUTE),
        s => two(s / DAY, 3, s % DAY / HOUR),
    }
}

/// Formats a size in its largest binary unit.
pub(super) fn format_size(bytes: u64) -> String {
    let units = ["B", "KiB", "MiB", "GiB", "TiB"];
    let mut size = bytes as f64;
    let mut at = 0;
    while size >= 1024.0 && at + 1 < units.len() {
        size /= 1024.0;
        at += 1;
    }
    let digits = usize::from(at > 0 && size < 100.0);
    format!("{size:.digits$}\u{a0}{}", units[at])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn age_uses_the_two_largest_units() {
        let formatted = |seconds| format_duration(seconds, "s min h d").replace('\u{a0}', " ");
        for (seconds, words) in [
            (0, "0 s"),
            (59, "59 s"),
            (61, "1 min"),
            (3 * HOUR + 12 * MINUTE, "3 h 12 min"),
            (2 * HOUR, "2 h"),
            (3 * DAY + 5 * HOUR, "3 d 5 h"),
        ] {
            assert_eq!(formatted(seconds), words);
        }
    }

    #[test]
    fn size_uses_its_largest_unit() {
        let formatted =
            [7, 2048, 38 << 30, 500 << 20].map(|bytes| format_size(bytes).replace('\u{a0}', " "));
        assert_eq!(formatted, ["7 B", "2.0 KiB", "38.0 GiB", "500 MiB"]);
    }
}
