//! Command-line value parsers shared by the benchmarks.

use clap::builder::RangedU64ValueParser;

/// Returns a clap parser that accepts integers of at least `minimum`.
pub fn at_least(least: u64) -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(least..)
}
