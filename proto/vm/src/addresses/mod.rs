//! Learns the IP addresses of a VM from the frames that it sends, without a guest agent.
//!
//! An address counts once the guest uses it in ARP or in neighbour discovery, and for as long as
//! the guest answers for it. A lease or a setting only says what to ask for: neither shows that the
//! guest has the address now.

mod frames;
mod ports;
#[cfg(test)]
mod tests;
mod tracker;

pub use frames::{FRAME_BYTES_MAX, FilterInstruction, Mac, socket_filter};
pub use ports::{TapPort, parse_mac, parse_tap_ports};
pub use tracker::AddressTracker;
