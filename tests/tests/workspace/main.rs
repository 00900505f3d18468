//! Source tree checks for rules that Cargo and the compiler do not enforce.

mod compat;
mod cycles;
mod imports;
mod manifests;
