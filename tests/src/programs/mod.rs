//! Other programs, and mocks of them, that tests run beside the agents.

pub mod browser;
pub mod dockerd;
pub mod faketime;
pub mod servers;
pub mod sshd;
