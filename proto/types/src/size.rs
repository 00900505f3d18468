//! Human-readable formatting of sizes.

use std::fmt;

/// A number of bytes. Displays in decimal units, in which the quotas are defined: `7 B`, `1.5 kB`,
/// `64.0 MB`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ByteSize(pub u64);

impl ByteSize {
    /// Formats the size in binary units, which are customary for RAM: `2.0 KiB`, `500 MiB`. A
    /// no-break space precedes the unit.
    pub fn to_binary_units(self) -> String {
        const UNITS: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];
        let mut size = self.0 as f64;
        let mut unit = 0;
        while size >= 1024.0 && unit + 1 < UNITS.len() {
            size /= 1024.0;
            unit += 1;
        }
        let decimals = usize::from(unit > 0 && size < 100.0);
        format!("{size:.decimals$}\u{a0}{}", UNITS[unit])
    }
}

impl From<usize> for ByteSize {
    fn from(bytes: usize) -> Self {
        Self(bytes as u64)
    }
}

impl fmt::Display for ByteSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            bytes if bytes < 1_000 => write!(f, "{bytes} B"),
            bytes if bytes < 1_000_000 => write!(f, "{:.1} kB", bytes as f64 / 1e3),
            bytes => write!(f, "{:.1} MB", bytes as f64 / 1e6),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_uses_its_largest_unit() {
        let decimal = [999, 1_500, 64_000_000].map(|bytes| ByteSize(bytes).to_string());
        assert_eq!(decimal, ["999 B", "1.5 kB", "64.0 MB"]);
        let binary = [7, 2048, 38 << 30, 500 << 20]
            .map(|bytes| ByteSize(bytes).to_binary_units().replace('\u{a0}', " "));
        assert_eq!(binary, ["7 B", "2.0 KiB", "38.0 GiB", "500 MiB"]);
    }
}
