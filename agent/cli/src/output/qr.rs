//! Renders a QR code (ISO/IEC 18004) with terminal characters.
//!
//! Each line of half blocks holds two rows of modules, so that modules are roughly square. A screen
//! does not get damaged like paper, so the lowest error correction level is enough, and it gives
//! the largest modules.

use std::fmt;

use peerage_api::{ApiError, ErrorCode};
use qrcode::{Color, EcLevel, QrCode};

/// Width of the blank border (quiet zone) around the QR code, in modules (QR pixels).
const MARGIN: usize = 4;

/// The ANSI sequence for black on white. The colours are forced because some scanners cannot read
/// an inverted QR code.
const BLACK_ON_WHITE: &str = "\x1b[30;107m";
const RESET_COLOURS: &str = "\x1b[0m";

/// A QR code that displays as coloured lines of text.
pub(crate) struct TerminalQr {
    code: QrCode,
}

impl TerminalQr {
    /// Encodes a string as a QR code.
    ///
    /// # Errors
    /// If the string exceeds the 2,953 bytes of the largest code.
    pub(crate) fn encode(text: &str) -> Result<Self, ApiError> {
        let code = QrCode::with_error_correction_level(text, EcLevel::L);
        let code = code.map_err(|error| {
            let message = format!("cannot encode {} characters as a QR code: {error}", text.len());
            ApiError::new(ErrorCode::Failed, message)
        })?;
        Ok(Self { code })
    }

    /// Returns the width in characters.
    pub(crate) fn columns(&self) -> usize {
        self.code.width() + 2 * MARGIN
    }

    /// Returns the height in lines.
    pub(crate) fn rows(&self) -> usize {
        self.columns().div_ceil(2)
    }

    /// Returns whether the QR module (pixel) at these coordinates is dark. The coordinates include
    /// the margin.
    fn is_dark(&self, x: usize, y: usize) -> bool {
        let inside = MARGIN..MARGIN + self.code.width();
        inside.contains(&x)
            && inside.contains(&y)
            && self.code[(x - MARGIN, y - MARGIN)] == Color::Dark
    }
}

/// The output has no trailing line break.
impl fmt::Display for TerminalQr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for row in 0..self.rows() {
            let line_break = if row == 0 { "" } else { "\n" };
            write!(f, "{line_break}{BLACK_ON_WHITE}")?;
            for x in 0..self.columns() {
                f.write_str(match (self.is_dark(x, 2 * row), self.is_dark(x, 2 * row + 1)) {
                    (true, true) => "█",
                    (true, false) => "▀",
                    (false, true) => "▄",
                    (false, false) => " ",
                })?;
            }
            f.write_str(RESET_COLOURS)?;
        }
        Ok(())
    }
}
