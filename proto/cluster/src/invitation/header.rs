//! The token header: the format and the length of what follows.

use super::TERMS_BYTES_MAX;

/// Header length, in bytes.
pub(super) const HEADER_LEN: usize = 2;

/// A token's format, with the length of its content or terms.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TokenFormat {
    /// The terms are encoded without field names. `content` is the length of the whole content.
    Short { content: usize },
    /// The terms are included exactly as signed. `terms` is their length.
    Long { terms: usize },
}

impl TokenFormat {
    /// Mask of the two header bits that select the token format.
    pub(super) const BITS: u16 = 0xc000;
    pub(super) const SHORT: u16 = 0x8000;

    /// Parses a header. Returns `None` if the format is unknown or the length exceeds the limit.
    pub(super) fn from_header(header: [u8; HEADER_LEN]) -> Option<Self> {
        let header = u16::from_be_bytes(header);
        let length = usize::from(header & !Self::BITS);
        let fits = length <= TERMS_BYTES_MAX;
        match header & Self::BITS {
            Self::SHORT => fits.then_some(Self::Short { content: length }),
            0 => fits.then_some(Self::Long { terms: length }),
            _ => None,
        }
    }

    /// Encodes the header. Returns `None` if the length exceeds the limit.
    pub(super) fn to_header(self) -> Option<[u8; HEADER_LEN]> {
        let (form, length) = match self {
            Self::Short { content } => (Self::SHORT, content),
            Self::Long { terms } => (0, terms),
        };
        let length = u16::try_from(length).ok().filter(|_| length <= TERMS_BYTES_MAX)?;
        Some((form | length).to_be_bytes())
    }
}
