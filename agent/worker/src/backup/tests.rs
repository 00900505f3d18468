//! Tests of the checksum of a backup's files.

use peerage_vm::backup::CLUSTER_BYTES;

use super::copy::checksum::TailHasher;

#[test]
fn checksum_with_a_late_header_is_that_of_the_whole_file() {
    let bytes: Vec<u8> = (0..17 * CLUSTER_BYTES).map(|offset| (offset % 251) as u8).collect();
    for clusters in 2..=17 {
        let file = &bytes[..clusters * CLUSTER_BYTES];
        let mut hasher = TailHasher::new();
        for chunk in file[CLUSTER_BYTES..].chunks(3 * CLUSTER_BYTES) {
            hasher.update(chunk);
        }
        assert_eq!(hasher.finish(&file[..CLUSTER_BYTES]), blake3::hash(file).to_string());
    }
}
