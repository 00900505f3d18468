//! Containers that peerage creates, on real LXD and Incus.

mod firewall;
mod life_cycle;
mod long;
mod proxmox_api;
mod site;
