//! The handlers of the API operations, independent of the transport.
//!
//! Each handler is a trait impl in the module of its topic, such as
//! `impl Serve<RenameMember> for Agent` in `roster.rs`. The front ends (the Unix socket, HTTPS, and
//! calls forwarded by other members) are generated from the
//! [`operations!`](peerage_api::operations) table. [`admit_operation`] checks privileges before a
//! handler runs, and [`Sight`] checks them for each item of the response, so handlers do not have
//! to.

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
