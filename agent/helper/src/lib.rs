//! The hands of the agent: what only root can do on this host.
//!
//! The agent is a user without rights. It asks `peerage hands`, a process of root that writes files and mounts
//! storages in listed folders, and runs listed commands. What is listed stands in a file of this host that only root
//! writes ([`FILE`]). Settings name folders and commands, and never bring any: whoever may write settings is not
//! root on a node by that. For certificates it also deploys files, opens port 80 and runs DNS hooks. For
//! guests it talks with listed engines.

mod allowed;
mod asking;
mod bundle;
mod deploying;
mod dns;
mod folders;
mod following;
mod guests;
mod listening;
mod mounting;
mod probing;
mod running;
mod serving;
#[cfg(test)]
mod tests;
mod webroot;
mod writing;

pub use allowed::FILE;
pub use asking::{Hands, Reports};
pub use probing::{PROBE, probe_here};
pub use serving::{Options, serve};
