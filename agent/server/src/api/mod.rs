//! What the agent does for its callers, apart from the way by which they ask.
//!
//! An operation is served where its code is: `impl Serve<RenameMember> for Agent` in `roster.rs`.
//! The front ends (the socket, HTTPS, and calls through other members) walk the table of
//! [`operations!`](peerage_api::operations). [`admit_operation`] checks the rights before an
//! operation is served, and [`Sight`] checks them for each item of its answer, so that no operation
//! has to think of them.

mod access;
mod agent;
mod applying;
mod approvals;
mod backup;
mod calls;
mod certs;
mod commit;
mod deeds;
mod due;
mod effects;
mod failure;
mod fitting;
mod going_back;
mod guests;
mod invites;
mod kept;
mod links;
mod members;
mod monitoring;
mod news;
mod reach;
mod redaction;
mod rights;
mod room;
mod roster;
mod schema;
mod secrets;
mod serve;
mod settings;
mod status;
mod streams;
mod trials;
mod write_options;

pub use agent::{Agent, WebStanding};
pub use calls::{Calls, OtherNode, Target};
pub use due::{Due, List};
pub use failure::{not_read, not_turned};
pub use kept::{ask_kept, look_at_kept};
pub use monitoring::{Figures, Unready};
pub use news::News;
pub use peerage_node::feed::Happening;
pub use rights::{Sight, admit, admit_operation};
pub use serve::{Answer, End, FileSent, Form, Items, Reply, Serve, Step};
