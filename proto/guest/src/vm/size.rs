//! Sizes of memory and disks, as users write them.

use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The units, each with its power of two.
const UNITS: [(char, u32); 4] = [('T', 40), ('G', 30), ('M', 20), ('K', 10)];

/// A size, in bytes.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(transparent)]
pub struct ByteSize(pub u64);

/// A text that is not a size.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a size: write a number and a unit, such as 512M, 20G or 1.5T")]
pub struct ParseSizeError(String);

impl ByteSize {
    /// Returns this many mebibytes.
    pub const fn mib(count: u64) -> Self {
        Self(count << 20)
    }

    /// Returns this many gibibytes.
    pub const fn gib(count: u64) -> Self {
        Self(count << 30)
    }

    /// Rounds up to whole mebibytes.
    #[must_use]
    pub fn aligned(self) -> Self {
        Self(self.0.checked_next_multiple_of(1 << 20).unwrap_or(u64::MAX))
    }
}

/// Units are binary, as in QEMU. One is required, because Proxmox VE reads a bare number as MiB for
/// memory and as GiB for a disk.
impl FromStr for ByteSize {
    type Err = ParseSizeError;

    fn from_str(text: &str) -> Result<Self, ParseSizeError> {
        let upper = text.trim().to_ascii_uppercase();
        let short = upper.strip_suffix("IB").or(upper.strip_suffix('B')).unwrap_or(&upper);
        let bytes = UNITS.iter().find_map(|(unit, shift)| {
            let number = short.strip_suffix(*unit)?.trim_end();
            number.bytes().all(|it| it.is_ascii_digit() || it == b'.').then_some(())?;
            Some(number.parse::<f64>().ok()? * (1u64 << shift) as f64)
        });
        let bytes = bytes.filter(|it| *it < i64::MAX as f64);
        bytes.map(|it| Self(it as u64)).ok_or_else(|| ParseSizeError(format!("{text:.40}")))
    }
}

/// Whole mebibytes are printed exactly, so that they can be parsed again. Other sizes are rounded.
impl fmt::Display for ByteSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_aligned = *self == self.aligned();
        let fits = |shift| self.0 >> shift > 0 && (!is_aligned || self.0.trailing_zeros() >= shift);
        match UNITS.into_iter().find(|(_, shift)| fits(*shift)) {
            Some((unit, shift)) if is_aligned => write!(f, "{} {unit}iB", self.0 >> shift),
            Some((unit, shift)) => {
                write!(f, "{:.1} {unit}iB", self.0 as f64 / (1u64 << shift) as f64)
            }
            None => write!(f, "{} B", self.0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_needs_a_unit_and_survives_printing() {
        for (text, mib) in [("512M", 512), ("2g", 2048), (" 1.5 GiB", 1536), ("1TB", 1 << 20)] {
            assert_eq!(text.parse(), Ok(ByteSize::mib(mib)));
            assert_eq!(ByteSize::mib(mib).to_string().parse(), Ok(ByteSize::mib(mib)));
        }
        for text in ["", "2048", "G", "-1G", "+1G", "1e3G", "infG", "1,5G", "99999999T"] {
            assert!(text.parse::<ByteSize>().is_err(), "{text}");
        }
    }
}
