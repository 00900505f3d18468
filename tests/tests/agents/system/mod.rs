//! Modules whose tests all need root, an external tool or a long wait.

mod alerts;
mod broken_paths;
mod browser;
mod certs;
mod compromised_node;
mod dnf;
mod dns_names;
mod doctor;
mod firewall;
mod guide;
mod host_users;
pub(crate) mod hosts;
mod hosts_in_namespaces;
mod mtu_black_holes;
mod networks;
mod packet_loss;
mod partitions;
mod realms;
mod reverse_proxies;
mod trust_store;
mod two_networks;
pub(crate) mod versions;
