//! Splits a log line at its SGR sequences (ECMA-48, section 8.3.117), which set its colors.
//!
//! The API writes control characters as text. Only the foreground and bold are rendered, through a
//! fixed set of classes, so that a line cannot make itself unreadable. Sequences that move the cursor
//! or erase earlier output stay visible.

const ESCAPE: &str = r"\u{1b}";
const BELL: &str = r"\u{7}";

// The parameters of SGR. The last digit of a plain or bright foreground is the ANSI color.
const RESET: u8 = 0;
const BOLD: u8 = 1;
const NOT_BOLD: u8 = 22;
const FOREGROUND_FIRST: u8 = 30;
const FOREGROUND_LAST: u8 = 37;
const EXTENDED_FOREGROUND: u8 = 38;
const DEFAULT_FOREGROUND: u8 = 39;
const EXTENDED_BACKGROUND: u8 = 48;
const EXTENDED_UNDERLINE: u8 = 58;
const BRIGHT_FIRST: u8 = 90;
const BRIGHT_LAST: u8 = 97;

// The first parameter of an extended color.
const MODE_RGB: u8 = 2;
const MODE_PALETTE: u8 = 5;

/// The classes of the ANSI colors. Black and white would vanish in one of the themes.
const CLASSES: [&str; 8] = ["", "red", "green", "yellow", "blue", "magenta", "cyan", ""];

/// Text in one style.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Run<'t> {
    pub(super) text: &'t str,
    /// The class of its color, or empty.
    pub(super) color: &'static str,
    pub(super) is_bold: bool,
}

/// Returns the visible parts of a line.
pub(super) fn runs(line: &str) -> Vec<Run<'_>> {
    let mut runs = Vec::new();
    let mut style = Run::default();
    let mut start = 0;
    for (at, _) in line.match_indices(ESCAPE) {
        // This escape ends a sequence that was already consumed.
        if at < start {
            continue;
        }
        let before = style;
        let Some(rest) = consume_sequence(&line[at + ESCAPE.len()..], &mut style) else { continue };
        runs.push(Run { text: &line[start..at], ..before });
        start = line.len() - rest.len();
    }
    runs.push(Run { text: &line[start..], ..style });
    runs.retain(|run| !run.text.is_empty());
    runs
}

/// Applies the sequence at the start of `text`, and returns what follows it, unless it is to be shown.
fn consume_sequence<'t>(text: &'t str, style: &mut Run<'_>) -> Option<&'t str> {
    // A hyperlink (OSC 8) keeps its label, and loses its address.
    if let Some(link) = text.strip_prefix("]8;") {
        // The address ends at the backslash of the terminator. A space before it fails the match.
        let rest = &link[link.find([' ', '\\'])?..];
        return rest.strip_prefix(BELL).or_else(|| rest.strip_prefix(ESCAPE)?.strip_prefix('\\'));
    }
    let text = text.strip_prefix('[')?;
    let (codes, rest) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != ';')?);
    // grep and gcc erase the rest of the line after each color.
    if let Some(rest) = rest.strip_prefix('K')
        && codes.is_empty()
    {
        return Some(rest);
    }
    let rest = rest.strip_prefix('m')?;
    let mut codes = codes.split(';').map(|code| code.parse::<u8>().unwrap_or(RESET));
    while let Some(code) = codes.next() {
        match code {
            RESET => *style = Run::default(),
            BOLD => style.is_bold = true,
            NOT_BOLD => style.is_bold = false,
            FOREGROUND_FIRST..=FOREGROUND_LAST | BRIGHT_FIRST..=BRIGHT_LAST => {
                style.color = CLASSES[usize::from(code % 10)];
            }
            EXTENDED_FOREGROUND => style.color = extended_color(&mut codes),
            DEFAULT_FOREGROUND => style.color = "",
            // These are not rendered, but their parameters must be skipped.
            EXTENDED_BACKGROUND | EXTENDED_UNDERLINE => _ = extended_color(&mut codes),
            _ => {}
        }
    }
    Some(rest)
}

/// Reads a color of the 256-color palette or in RGB, and returns the nearest class.
fn extended_color(codes: &mut impl Iterator<Item = u8>) -> &'static str {
    let mut next = || codes.next().unwrap_or(0);
    let channels = match (next(), next()) {
        // The palette has the 8 ANSI colors, their bright forms, a 6×6×6 RGB cube, and then grays.
        (MODE_PALETTE, index @ 0..16) => return CLASSES[usize::from(index % 8)],
        (MODE_PALETTE, index @ 16..232) => [36, 6, 1].map(|place| (index - 16) / place % 6),
        (MODE_RGB, red) => [red, next(), next()],
        _ => return "",
    };
    // The bits of an ANSI color's index are red, green and blue. Set those of the brighter channels.
    let half = channels.into_iter().max().unwrap_or(0) / 2;
    CLASSES[(0..3).map(|bit| usize::from(channels[bit] > half) << bit).sum::<usize>()]
}

#[cfg(test)]
mod tests {
    use peerage_api::monitor::logs::LogLine;

    use super::*;

    #[test]
    fn colors_become_classes_and_other_sequences_stay_visible() {
        for (output, expected) in [
            ("\x1b[32mok\x1b[0m done", "<green>ok<> done"),
            ("\x1b[1;31m\x1b[Kbad\x1b[m\x1b[K.", "<red!>bad<>."),
            ("\x1b[38;5;196ma\x1b[38;2;0;200;210mb\x1b[48;5;1;8mc", "<red>a<cyan>b<cyan>c"),
            ("\x1b[38;5;244;1mgrey\x1b[38m", "<!>grey"),
            ("\x1b]8;;https://a.example\x1b\\label\x1b]8;;\x07.", "<>label<>."),
            ("\x1b]8;;never ends", r"<>\u{1b}]8;;never ends"),
            ("\x1b[2Jé\x1b[", r"<>\u{1b}[2Jé\u{1b}["),
        ] {
            let line = LogLine::new(None, output.as_bytes());
            let described = runs(&line.text).into_iter().map(|run| {
                format!("<{}{}>{}", run.color, ["", "!"][usize::from(run.is_bold)], run.text)
            });
            assert_eq!(String::from_iter(described), expected);
        }
    }
}
