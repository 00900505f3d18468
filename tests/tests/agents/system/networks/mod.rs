//! The `network/` settings on hosts in namespaces. A guest is a namespace that is attached to a bridge.

mod boundaries;
mod connectivity;
mod encryption;
mod gateways;
mod guests;
mod legacy;
mod random;
mod repairs;
mod site;
mod tunnels;
