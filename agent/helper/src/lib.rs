//! The privileged helper, which does what only root can do on this host (privilege separation).
//!
//! The agent runs as an unprivileged user. It sends requests to `peerage helper`, a root process
//! that writes files and mounts storages in allowlisted directories, and runs allowlisted commands.
//! The allowlist is a local file that only root can write ([`FILE`]). Settings can refer to
//! directories and commands but never define them, so permission to write settings does not give
//! root on a node. For certificates, the helper also deploys files, opens port 80 and runs DNS
//! hooks. For guests, it talks to allowlisted engines.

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
