//! Command-line value parsers shared by the benchmarks.

use clap::builder::RangedU64ValueParser;

/// Returns a parser for integers of at least `least`.
pub fn at_least(least: u64) -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(least..)
}
