//! Modules whose tests all need root, an external tool or a long wait.

mod broken_paths;
mod browser;
mod certs;
mod detection;
mod host_users;
mod hosts;
mod hosts_in_namespaces;
mod narrow_paths;
mod owned;
mod partitions;
mod told_by_name;
mod two_networks;
mod versions;
