//! Fuzzes the checks of the resource gossip. Each input piece is a message, in arrival order.

#![no_main]

use libfuzzer_sys::fuzz_target;
use peerage_fuzz::{DATACENTER, now, piece, pieces, write_seed_corpus};
use peerage_monitor_proto::resources::gossip::{Message, MessageKind, RecordTable};
use peerage_monitor_proto::resources::{Figures, FileSystem, Record, SignedRecord};
use peerage_types::identity::Keypair;

fn key(n: u8) -> Keypair {
    Keypair::from_seed([n; 32])
}

/// Returns the only record that the second member has signed.
fn genuine() -> SignedRecord {
    let root = FileSystem { mount: "/".into(), used: 1, total: 2, ..FileSystem::default() };
    SignedRecord::sign(
        &key(1),
        DATACENTER,
        5,
        &Record::new(100, Some(1), Figures::default(), &[root], &[]),
    )
}

fn sample() -> Vec<u8> {
    let record = genuine();
    let versions = [(record.prefix, record.version)].into();
    piece(
        &Message { kind: MessageKind::SynAck, versions, records: [(record.prefix, record)].into() }
            .encode(),
    )
}

fuzz_target!(
    init: write_seed_corpus([sample()]),
    |data: &[u8]| {
        let members = [0, 1, 2].map(|n| key(n).node_id());
        let mut table = RecordTable::new(members[0], DATACENTER);
        table.set_members(&members.into(), now(0).mono);
        for (at, bytes) in pieces(data).enumerate() {
            if let Ok(message) = table.admit(members[2], bytes, now(at as u64 * 1000).mono) {
                assert_eq!(message.versions.len(), members.len());
                assert!(message.records.values().all(|record| *record == genuine()));
            }
            assert!(table.records().all(|(node, record)| node == members[1] && *record == genuine()));
        }
    }
);
