//! The blocklist of a Ceph cluster: the clients whose requests the OSDs refuse.
//!
//! A client's address is `IP:0/NONCE`, and each disk of each QEMU has its own. Adding an address that is
//! listed already succeeds, but does not change when its entry expires (`OSDMap::apply_incremental`).

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;
use peerage_vm::Result;
use serde::Deserialize;

use super::Rbd;
use crate::worker::now_ms;

const YEAR_S: u64 = 31_556_952;

/// How long an entry lasts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Expiry {
    /// An hour, which is Ceph's default.
    Soon,
    /// Ten years. Ceph has no entries that never expire.
    Never,
}

impl Expiry {
    fn duration(self) -> Duration {
        Duration::from_secs(if self == Self::Soon { 3600 } else { 10 * YEAR_S })
    }

    /// Judges an entry by its end.
    fn of_entry(until: Timestamp) -> Self {
        let left_s = until.as_second() - (now_ms() / 1000).cast_signed();
        if left_s > YEAR_S.cast_signed() { Self::Never } else { Self::Soon }
    }
}

/// Returns whether a text is the address of one client. With the nonce 0, it would mean every client on
/// a host, and the addresses come from a pool that other hosts can write.
pub(crate) fn is_client_address(address: &str) -> bool {
    let Some((socket, nonce)) = address.split_once('/') else { return false };
    socket.parse::<std::net::SocketAddr>().is_ok()
        && nonce.parse::<u32>().is_ok_and(|nonce| nonce > 0)
}

impl Rbd {
    pub(crate) fn read_blocklist(&self) -> Result<BTreeMap<String, Expiry>> {
        #[derive(Deserialize)]
        struct Entry {
            addr: String,
            until: Timestamp,
        }
        let entries: Vec<Entry> = self.query(&["ceph", "osd", "blocklist", "ls"])?;
        Ok(entries.into_iter().map(|entry| (entry.addr, Expiry::of_entry(entry.until))).collect())
    }

    pub(crate) fn add_to_blocklist(&self, address: &str, expiry: Expiry) -> Result<()> {
        let seconds = expiry.duration().as_secs().to_string();
        self.run(&["ceph", "osd", "blocklist", "add", address, &seconds], &[]).map(drop)
    }

    /// Removes an entry. Ceph's profile for RBD does not allow that.
    pub(crate) fn remove_from_blocklist(&self, address: &str) -> Result<()> {
        self.run(&["ceph", "osd", "blocklist", "rm", address], &[]).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_is_permanent_if_it_lasts_for_years() {
        let in_an_hour = (Timestamp::now() + Duration::from_hours(1)).strftime("%FT%T%.6f%z");
        assert_eq!(Expiry::of_entry(in_an_hour.to_string().parse().unwrap()), Expiry::Soon);
        let far = "2999-01-06T10:15:42.618309+0100".parse().unwrap();
        assert_eq!(Expiry::of_entry(far), Expiry::Never);
    }

    #[test]
    fn address_of_a_whole_host_is_not_that_of_a_client() {
        assert!(is_client_address("10.0.0.1:0/734588648") && is_client_address("[fd00::1]:0/7"));
        for address in ["10.0.0.1:0/0", "10.0.0.1", "10.0.0.0/24", "--help:0/7"] {
            assert!(!is_client_address(address), "{address}");
        }
    }
}
