//! Deploys certificates, and answers the challenges that need root.

mod bundle;
pub(crate) mod deploy;
pub(crate) mod dns;
pub(crate) mod listen;
pub(crate) mod webroot;
