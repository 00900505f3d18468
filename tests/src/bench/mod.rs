//! What the benchmarks share: their arguments, statistics and tables.

pub mod arguments;
pub mod comparison;
pub mod page;
pub mod qemu_tls;
pub mod stats;
pub mod table;
