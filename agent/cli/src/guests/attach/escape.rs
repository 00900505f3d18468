//! The key that disconnects a console.

use std::fmt;
use std::str::FromStr;

/// A control character, or no key at all.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct EscapeKey(Option<u8>);

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum EscapeKeyError {
    #[error("use a control key such as ctrl-o or ^O, or `none`")]
    Syntax,
    #[error(
        "a terminal also sends this for Enter, Tab, Backspace or the arrow keys: choose another key"
    )]
    Ambiguous,
}

impl EscapeKey {
    pub(super) fn byte(self) -> Option<u8> {
        self.0
    }
}

impl FromStr for EscapeKey {
    type Err = EscapeKeyError;

    fn from_str(text: &str) -> Result<Self, EscapeKeyError> {
        let text = text.to_ascii_uppercase();
        let key = ["CTRL-", "CTRL+", "^"].iter().find_map(|prefix| text.strip_prefix(prefix));
        match key.map(str::as_bytes) {
            Some([b'H' | b'I' | b'J' | b'M' | b'[']) => Err(EscapeKeyError::Ambiguous),
            Some([key @ b'@'..=b'_']) => Ok(Self(Some(key - b'@'))),
            None if text == "NONE" => Ok(Self(None)),
            _ => Err(EscapeKeyError::Syntax),
        }
    }
}

impl fmt::Display for EscapeKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(byte) => write!(f, "Ctrl-{}", char::from(byte + b'@')),
            None => f.write_str("none"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escape_key_is_a_control_key_that_nothing_else_sends() {
        for (text, byte) in [("ctrl-]", Some(0x1d)), ("^o", Some(0x0f)), ("none", None)] {
            assert_eq!(text.parse().map(EscapeKey::byte), Ok(byte));
        }
        assert_eq!("Ctrl+m".parse().map(EscapeKey::byte), Err(EscapeKeyError::Ambiguous));
        for text in ["", "q", "^", "^ä", "ctrl-ab"] {
            assert_eq!(text.parse().map(EscapeKey::byte), Err(EscapeKeyError::Syntax));
        }
    }
}
