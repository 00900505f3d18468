//! Source tree checks for rules that Cargo and the compiler do not enforce.

mod compat;
mod consumers;
mod cycles;
mod imports;
mod manifests;
mod messages;
mod translations;
