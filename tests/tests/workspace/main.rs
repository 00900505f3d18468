//! Checks of the source tree: what Cargo and the compiler do not enforce themselves.

mod cycles;
mod imports;
mod manifests;
