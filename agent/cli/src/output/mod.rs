//! What the commands print and ask.

pub(crate) mod confirm;
pub(crate) mod console;
pub(crate) mod details;
pub(crate) mod findings;
pub(crate) mod local_time;
pub(crate) mod qr;
pub(crate) mod table;
pub(crate) mod text;
