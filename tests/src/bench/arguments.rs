//! Command-line value parsers shared by the benchmarks.

use clap::builder::RangedU64ValueParser;

/// Returns a clap parser that accepts integers of at least `minimum`.
pub fn min_integer_parser(minimum: u64) -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(minimum..)
}
