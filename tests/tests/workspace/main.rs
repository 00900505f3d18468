//! Source tree checks for rules that Cargo and the compiler do not enforce.

mod api;
mod areas;
mod compat;
mod compat_a154ff7;
mod consumers;
mod cycles;
mod decisions;
mod imports;
mod items;
mod manifests;
mod messages;
mod shared_utilities;
mod time_bounds;
mod translations;
