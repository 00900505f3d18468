//! Sizes of memory and disks, as users write them.

use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The units, each with its size in bytes, from the largest to the smallest.
const UNITS: [(char, u64); 4] = [('T', 1 << 40), ('G', 1 << 30), ('M', 1 << 20), ('K', 1 << 10)];

const MIB: u64 = 1 << 20;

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

    /// Parses a size of memory. A number without a unit is in MiB, as in Proxmox VE.
    pub fn parse_memory(text: &str) -> Result<Self, ParseSizeError> {
        Self::parse_with_default_unit(text, 'M')
    }

    /// Parses the size of a disk. A number without a unit is in GiB, as in Proxmox VE.
    pub fn parse_disk(text: &str) -> Result<Self, ParseSizeError> {
        Self::parse_with_default_unit(text, 'G')
    }

    fn parse_with_default_unit(text: &str, unit: char) -> Result<Self, ParseSizeError> {
        let is_number = text.trim_end().ends_with(|last: char| last.is_ascii_digit());
        // An error comes from parsing `text` itself, so that it quotes what the user wrote.
        match format!("{text}{unit}").parse() {
            Ok(size) if is_number => Ok(size),
            _ => text.parse(),
        }
    }

    /// Rounds up to whole mebibytes.
    #[must_use]
    pub fn aligned(self) -> Self {
        Self(self.0.checked_next_multiple_of(MIB).unwrap_or(u64::MAX))
    }
}

/// Units are binary, as in QEMU. A unit is required, because that of a bare number depends on what
/// it measures.
impl FromStr for ByteSize {
    type Err = ParseSizeError;

    fn from_str(text: &str) -> Result<Self, ParseSizeError> {
        match parse_bytes(text) {
            Some(bytes) if bytes < i64::MAX as f64 => Ok(Self(bytes as u64)),
            _ => Err(ParseSizeError(format!("{text:.40}"))),
        }
    }
}

/// Parses a decimal number with a unit, such as `1.5G`, `1.5GB` or `1.5 GiB`, into bytes.
fn parse_bytes(text: &str) -> Option<f64> {
    let upper = text.trim().to_ascii_uppercase();
    let short_form = match upper.strip_suffix("IB") {
        Some(rest) => rest,
        None => upper.strip_suffix('B').unwrap_or(&upper),
    };
    let (unit, unit_bytes) = UNITS.into_iter().find(|(unit, _)| short_form.ends_with(*unit))?;
    let digits = short_form.strip_suffix(unit)?.trim_end();

    // The parser of `f64` would also accept a sign, an exponent and infinity.
    if !digits.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') {
        return None;
    }
    let number: f64 = digits.parse().ok()?;
    Some(number * unit_bytes as f64)
}

/// Whole mebibytes are printed exactly, so that they can be parsed again. Other sizes are rounded.
impl fmt::Display for ByteSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_whole_mib = *self == self.aligned();
        let bytes = self.0;
        for (unit, unit_bytes) in UNITS {
            if bytes < unit_bytes {
                continue;
            }
            if !is_whole_mib {
                return write!(f, "{:.1} {unit}iB", bytes as f64 / unit_bytes as f64);
            }
            if bytes.is_multiple_of(unit_bytes) {
                return write!(f, "{} {unit}iB", bytes / unit_bytes);
            }
        }
        write!(f, "{} B", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bare_number_has_the_unit_of_proxmox_ve() {
        assert_eq!(ByteSize::parse_memory("2048"), Ok(ByteSize::gib(2)));
        assert_eq!(ByteSize::parse_disk(" 32 "), Ok(ByteSize::gib(32)));
        assert_eq!(ByteSize::parse_disk("0.5"), Ok(ByteSize::mib(512)));
        assert_eq!(ByteSize::parse_memory("2G"), Ok(ByteSize::gib(2)));
        assert_eq!(ByteSize::parse_disk("8M"), Ok(ByteSize::mib(8)));
        for text in ["", ".", "-1", "1e3", "1,5", "2G5", "99999999999999"] {
            assert_eq!(ByteSize::parse_disk(text), Err(ParseSizeError(text.to_owned())));
        }
    }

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
