//! Topics whose tests all need root, a tool or a long wait.

mod broken_paths;
mod browser;
mod certs;
mod detection;
mod hosts;
mod hosts_in_namespaces;
mod narrow_paths;
mod told_by_name;
mod two_networks;
