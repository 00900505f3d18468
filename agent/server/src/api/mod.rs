//! The handlers of the API operations, independent of the transport.
//!
//! Each handler is a trait impl in the module of its topic, such as
//! `impl Serve<AcceptMember> for Agent` in `roster.rs`. The front ends (the Unix socket, HTTPS, and
//! calls forwarded by other members) are generated from the
//! [`operations!`](peerage_api::operations) table. [`authorize_operation`] checks privileges before a
//! handler runs, and [`VisibilityFilter`] checks them for each item of the response, so handlers do not have
//! to.

mod access;
mod agent;
mod audit;
mod calls;
mod certs;
mod change_notify;
mod cluster;
mod cluster_backups;
mod duplex;
pub(crate) mod duplex_forwarding;
mod failure;
mod fan_out;
mod guests;
mod host;
mod host_choice;
mod host_description;
mod lazy;
mod members;
mod monitor;
mod network;
mod node_lookup;
mod partition_guard;
mod proxmox;
mod redaction;
mod revocation;
mod rights;
mod rollout;
mod serve;
mod settings;
mod storage;
mod tasks;
mod writes;

pub use agent::{Agent, AgentServices, WebStatus};
pub(crate) use calls::CallStream;
pub use calls::{Calls, OtherNode, Target};
pub use change_notify::ChangeWatcher;
pub(crate) use duplex::{DuplexClient, DuplexReply};
pub use failure::{backup_error, node_error};
pub use guests::{BackupDownload, NumberedGuest};
pub use lazy::{Lazy, List};
pub use node_lookup::NodeOutline;
pub use peerage_node::feed::FeedEvent;
pub use rights::{VisibilityFilter, authorize, authorize_operation};
pub use serve::{FileDownload, ItemStream, Reply, ReplyShape, Serve, StreamLimits, StreamStep};
pub use tasks::PROXMOX_ACTION;

pub use self::monitor::metrics::{GuestMetrics, MetricsSnapshot, NotReadyError};
pub use self::settings::offline::{inspect_backup, list_missing_secrets, query_backup};
pub use self::settings::schema::describe_section;
