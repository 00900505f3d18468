//! The peerage agent. [`daemon`] wires the crates in the subdirectories together, and [`demo`] runs
//! a few agents on one machine.

pub mod daemon;
pub mod demo;

#[cfg(test)]
mod tests;
