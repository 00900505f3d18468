//! The cluster's settings for migrations: `migration` and `bwlimit` in the document `options`.

use ipnet::IpNet;
use serde_json::Value;

/// The settings that migrations obey.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MigrationOptions {
    /// The bandwidth limit of each migration, in KiB/s.
    pub bwlimit: Option<u64>,
    /// The network of the target's address.
    pub network: Option<IpNet>,
}

impl MigrationOptions {
    /// Reads the settings from the document `options`.
    pub(super) fn from_options(options: &Value) -> Self {
        let limits = &options["bwlimit"];
        let rate = limits["migration"].as_u64().or(limits["default"].as_u64());
        // As in Proxmox VE, 0 means unlimited. A `migration` of 0 also overrides `default`.
        let bwlimit = rate.filter(|rate| *rate != 0);
        let network = options["migration"]["network"].as_str().and_then(|cidr| cidr.parse().ok());
        Self { bwlimit, network }
    }
}
