//! Source tree checks for rules that Cargo and the compiler do not enforce.

mod areas;
mod consumers;
mod cycles;
mod decisions;
mod imports;
mod manifests;
mod messages;
mod shared_utilities;
mod time_bounds;
mod translations;
