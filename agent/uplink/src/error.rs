//! Errors, and the reasons why a host gets no bridge.

use std::io;
use std::path::{Path, PathBuf};

/// The reason why the uplink cannot be moved onto a bridge safely.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum Obstacle {
    #[error("this host has no default route and no route to a member, so its uplink is unknown")]
    NoUplink,
    #[error("{card} is a Wi-Fi card, and access points drop the frames of bridged VMs")]
    Wireless { card: String },
    #[error("{card} is a device of type {kind}, which setup cannot put into a bridge")]
    UnsupportedDevice { card: String, kind: String },
    #[error(
        "this host seems to be a rented server or a cloud instance ({evidence}), and providers \
         block unknown MAC addresses; if the network is your own, pass --bridge vmbr0"
    )]
    Hosted { evidence: String },
    #[error("this host's root file system is on the network, which must not be interrupted")]
    NetworkRoot,
    #[error(
        "a firewall rule names {card}, and would not apply to a bridge: `{rule}` in the output of \
         `{listing}`"
    )]
    Firewall { card: String, listing: String, rule: String },
    #[error("{user} depends on {card}, and would stop working if {card} became a bridge port")]
    InUse { card: String, user: String },
    #[error("the uplink already belongs to the bridge {bridge}: pass --bridge {bridge}")]
    AlreadyBridged { bridge: String },
    #[error(
        "the name {bridge} is taken, but not by a bridge to the LAN: pass --bridge with another name"
    )]
    NameTaken { bridge: String },
    #[error("{card} is not configured by ifupdown, netplan, systemd-networkd or NetworkManager")]
    NoManager { card: String },
    #[error("{card} is configured by ifupdown2, whose files setup does not change")]
    Ifupdown2 { card: String },
    #[error("both {first} and {second} configure {card}: disable one of them for it")]
    SeveralManagers { card: String, first: &'static str, second: &'static str },
    #[error("setup cannot move this configuration to a bridge: {}:{line}: {reason}", path.display())]
    Configuration { path: PathBuf, line: usize, reason: String },
    #[error(
        "no gateway or member answers on {card}, so setup could not verify that a bridge works"
    )]
    NoAnswer { card: String },
    #[error("this host does not run systemd, which the automatic rollback needs")]
    NoSystemd,
}

impl Obstacle {
    pub(crate) fn at(path: &Path, line: usize, reason: impl Into<String>) -> Self {
        Self::Configuration { path: path.to_owned(), line, reason: reason.into() }
    }
}

/// A failure to inspect or change the host's network.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum UplinkError {
    #[error(
        "{0:?} is not a valid name for the bridge: use a letter and up to 14 letters, digits, - or _"
    )]
    InvalidName(String),
    #[error("{0} is not a bridge: name a bridge, or a new name under which to create one")]
    NotABridge(String),
    #[error("cannot access {}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("`{command}` failed: {reason}")]
    Command { command: String, reason: String },
    #[error("the bridge needs the package {0}: install it, and run the command again")]
    MissingPackage(&'static str),
    #[error("another `peerage setup` is changing the network: wait until it has finished")]
    Busy,
    #[error("{} changed after the plan was made: run the command again", .0.display())]
    Outdated(PathBuf),
    #[error(
        "{} was changed after setup wrote it: save your version, put setup's back with \
         `cp {} {}`, reboot if you had changed an address, a route or DNS, and run the command again",
        path.display(), copy.display(), path.display()
    )]
    Edited { path: PathBuf, copy: PathBuf },
    #[error(transparent)]
    Obstacle(#[from] Obstacle),
    #[error("the change was rolled back, and the network is as before: {reason}")]
    RolledBack { reason: String },
    #[error(
        "the change was rolled back ({reason}), but the network is not as before: {remaining}; \
         see `journalctl -u peerage-uplink-guard`"
    )]
    RollbackIncomplete { reason: String, remaining: String },
    #[error(
        "the service that changes the network ended without a result: see \
         `journalctl -u peerage-uplink-guard`; a reboot rolls back any unfinished change"
    )]
    GuardLost,
}

impl UplinkError {
    /// Returns a function that adds `path` to an I/O error.
    pub(crate) fn at(path: impl AsRef<Path>) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::File { path: path.as_ref().to_owned(), source }
    }
}
