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
mod alerts;
mod allowlist;
mod apply;
mod apply_status;
mod approvals;
mod audit;
mod backup;
mod backup_schedule;
mod calls;
mod certs;
mod change_notify;
mod commit;
mod commit_confirm;
mod consoles;
mod doctor;
mod duplex;
pub(crate) mod duplex_forwarding;
mod failure;
mod fan_out;
mod former_nodes;
mod guests;
mod host_choice;
mod host_description;
mod host_setup;
mod images;
mod invites;
mod jobs;
mod lazy;
mod links;
mod logs;
mod members;
mod migration;
mod monitoring;
mod network;
mod network_records;
mod network_validation;
mod node_lookup;
mod offline;
mod options;
mod partition_guard;
mod quota;
mod realm_trust;
mod redaction;
mod resources;
mod revocation;
mod rights;
mod rollback;
mod rollout;
mod roster;
mod schema;
mod secrets;
mod section_status;
mod serve;
mod settings;
mod snapshots;
mod status;
mod storage;
mod streams;
mod task_recording;
mod task_visibility;
mod tasks;
mod template_syntax;
mod updates;
mod validation;
mod vm_redaction;
mod vms;
mod write_options;

pub use agent::{Agent, AgentServices, WebStatus};
pub use calls::{Calls, OtherNode, Target};
pub use change_notify::ChangeWatcher;
pub use failure::{backup_error, node_error};
pub use lazy::{Lazy, List};
pub use monitoring::{MetricsSnapshot, NotReadyError};
pub use node_lookup::NodeOutline;
pub use offline::{inspect_backup, list_missing_secrets, query_backup};
pub use peerage_node::feed::FeedEvent;
pub use rights::{VisibilityFilter, authorize, authorize_operation};
pub use schema::describe_section;
pub use serve::{FileDownload, ItemStream, Reply, ReplyShape, Serve, StreamLimits, StreamStep};

pub(crate) use calls::CallStream;
pub(crate) use duplex::{DuplexClient, DuplexReply};
