//! A machine fingerprint, used to distinguish a cloned disk from a restarted host.

use aws_lc_rs::hmac;
use peerage_types::id::DataCenterId;

/// Where systemd keeps the machine's id.
const MACHINE_ID: &str = "/etc/machine-id";

/// Domain separator for the fingerprint. The cluster id is hashed with it, so that fingerprints
/// from different clusters or applications cannot be linked.
const PURPOSE: &[u8] = b"peerage machine 1";

/// How many bytes of the hash are used.
const BYTES: usize = 16;

/// Returns a fingerprint that does not reveal the machine id: an HMAC of the domain separator and
/// the cluster id, keyed by the machine id, like `sd_id128_get_machine_app_specific`
/// (machine-id(5)). Returns `None` if the machine has no id; then only the agent's boot id
/// distinguishes it from another host.
pub fn machine(datacenter: DataCenterId) -> Option<[u8; BYTES]> {
    let text = std::fs::read_to_string(MACHINE_ID).ok()?;
    fingerprint(text.trim(), datacenter)
}

fn fingerprint(machine_id: &str, datacenter: DataCenterId) -> Option<[u8; BYTES]> {
    let id = data_encoding::HEXLOWER_PERMISSIVE.decode(machine_id.as_bytes()).ok()?;
    if id.len() != 16 {
        return None;
    }
    let key = hmac::Key::new(hmac::HMAC_SHA256, &id);
    let tag = hmac::sign(&key, &[PURPOSE, &datacenter.0].concat());
    tag.as_ref().first_chunk().copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fingerprint_is_stable_and_per_cluster() {
        let here = DataCenterId([1; 16]);
        let there = DataCenterId([2; 16]);
        let id = "0123456789abcdef0123456789abcdef";
        assert!(fingerprint(id, here).is_some());
        assert_eq!(fingerprint(id, here), fingerprint(id, here));
        assert_ne!(fingerprint(id, here), fingerprint(id, there));
        assert_ne!(fingerprint(id, here), fingerprint("1123456789abcdef0123456789abcdef", here));
    }

    #[test]
    fn invalid_machine_id_has_no_fingerprint() {
        for text in ["", "uninitialized", "0123"] {
            assert_eq!(fingerprint(text, DataCenterId([1; 16])), None, "{text}");
        }
    }
}
