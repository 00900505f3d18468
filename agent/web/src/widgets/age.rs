//! Formats durations and relative times such as "5 min ago". The page's JavaScript keeps them up to
//! date while the page is open.

use std::time::{Duration, UNIX_EPOCH};

use maud::{Markup, html};
use peerage_api::HumanDuration;

use crate::view::View;

fn since_epoch(rfc3339: &str) -> Option<Duration> {
    humantime::parse_rfc3339(rfc3339).ok()?.duration_since(UNIX_EPOCH).ok()
}

impl View {
    /// Formats a duration in the user's language.
    pub(crate) fn format_duration(&self, seconds: u64) -> String {
        HumanDuration(Duration::from_secs(seconds)).to_localized(self.messages().shell.units)
    }

    /// Renders an elapsed time using its two largest units, such as hours and minutes.
    pub(crate) fn render_age(&self, seconds: f64) -> Markup {
        let seconds = seconds.max(0.0) as u64;
        html! { span data-age=(seconds) { (self.format_duration(seconds)) } }
    }

    /// Returns the seconds until a time: 0 if it has passed, `None` if it cannot be parsed.
    pub(crate) fn seconds_until(&self, rfc3339: &str) -> Option<u64> {
        let at = since_epoch(rfc3339)?;
        Some(at.saturating_sub(Duration::from_millis(self.agent.now_ms())).as_secs())
    }

    /// Returns the seconds since a time: 0 if it is in the future, `None` if it cannot be parsed.
    pub(crate) fn seconds_since(&self, rfc3339: &str) -> Option<u64> {
        let at = since_epoch(rfc3339)?;
        Some(Duration::from_millis(self.agent.now_ms()).saturating_sub(at).as_secs())
    }

    /// Renders an RFC 3339 time in UTC. The script converts it to the browser's time zone.
    pub(crate) fn render_time(&self, rfc3339: &str) -> Markup {
        let utc = rfc3339.get(..19).unwrap_or(rfc3339).replace('T', " ");
        html! { time datetime=(rfc3339) data-local { (utc) " UTC" } }
    }

    /// Renders text, and the RFC 3339 times in it as by [`Self::render_time`].
    pub(crate) fn render_with_times(&self, text: &str) -> Markup {
        html! {
            @for piece in text.split_inclusive(|c: char| !c.is_ascii_digit() && !"-:.TZ".contains(c)) {
                @let (time, rest) = piece.split_at(piece.find('Z').map_or(0, |at| at + 1));
                @if humantime::parse_rfc3339(time).is_ok() { (self.render_time(time)) (rest) } @else { (piece) }
            }
        }
    }

    /// Renders an RFC 3339 time relative to now, with the exact time as a tooltip.
    pub(crate) fn render_relative_time(&self, rfc3339: &str) -> Markup {
        let labels = &self.messages().shell;
        let exact = rfc3339.get(..16).map(|minute| minute.replace('T', " ") + " UTC");
        let (Some(exact), Some(at)) = (exact, since_epoch(rfc3339)) else {
            return html! { (rfc3339) };
        };
        let now = Duration::from_millis(self.agent.now_ms());
        html! {
            time datetime=(rfc3339) title=(exact) {
                @match now.checked_sub(at) {
                    Some(ago) => { (self.render_age(ago.as_secs_f64())) (labels.ago) }
                    None => { ((labels.until_then)(&self.format_duration((at - now).as_secs()))) }
                }
            }
        }
    }
}
