//! The API as programs use it.

mod for_programs;
mod input;
mod socket;
mod streams;
pub(crate) mod targets;
pub(crate) mod time_limits;
mod unauthenticated;
mod unread_responses;
