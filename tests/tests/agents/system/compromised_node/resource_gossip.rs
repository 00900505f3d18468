//! A compromised member attacks the resource records of the others.

use peerage_cluster::wire::StreamKind;
use peerage_monitor_proto::resources::gossip::{Message, MessageKind};
use peerage_monitor_proto::resources::{Figure, Figures, Record, SignedRecord, node_prefix};
use peerage_tests::Fleet;
use peerage_tests::compromised::received_bytes;
use peerage_tests::process::rss_bytes;
use peerage_tests::wait::{LATER, until, until_count_reaches};
use peerage_types::identity::{Keypair, SIGNATURE_LEN};

use super::{CompromisedMember, DialPolicy};
use crate::monitor::resources::gossiped_usage;

/// The number of CPUs in a false record.
const FALSE_CPUS: f64 = 4321.0;

/// The queue of incoming messages holds up to 16 MB.
const GROWTH_BYTES_MAX: f64 = 50e6;

/// How much of the flood must have arrived before the records are awaited.
const FLOOD_BYTES: u64 = 1_000_000;

#[test]
fn compromised_node_cannot_forge_or_freeze_a_resource_record() {
    let mut fleet = Fleet::create(3);
    let member = CompromisedMember::impersonate_agent(&mut fleet.take_agent(2), DialPolicy::Accept);
    member.connect_to_all();
    let mut figures = Figures::default();
    figures[Figure::Cpus] = Some(FALSE_CPUS);
    let sign = |key: &Keypair| {
        SignedRecord::sign(
            key,
            member.datacenter(),
            u32::MAX,
            &Record::new(u32::MAX.into(), None, figures, &[], &[]),
        )
    };
    let send = |kind, record: SignedRecord| {
        let prefixes = member.other_members().iter().map(node_prefix).chain(0..4_000);
        let message = Message {
            kind,
            versions: prefixes.map(|it| (it, u32::MAX)).collect(),
            records: [(record.prefix, record)].into(),
        };
        member.send_to_all(StreamKind::Resources, &message.encode().into());
    };
    for kind in [MessageKind::Syn, MessageKind::SynAck, MessageKind::Ack] {
        for victim in member.other_members() {
            let mut bytes = sign(member.key()).as_bytes().to_vec();
            bytes[SIGNATURE_LEN..][..8].copy_from_slice(&node_prefix(victim).to_le_bytes());
            send(kind, SignedRecord::parse(&bytes).unwrap());
        }
        send(kind, sign(&Keypair::from_seed([9; 32])));
    }
    // Its own record is accepted, which shows that the messages arrive.
    let resend = || {
        send(MessageKind::Ack, sign(member.key()));
        gossiped_usage(&fleet[0], "pve-3")
    };
    until("its own record", LATER, resend, |it| it["figures"]["cpus"] == FALSE_CPUS);

    let rss_before = rss_bytes(fleet[0].pid());
    let flood_target = received_bytes(&fleet[0]) + FLOOD_BYTES;
    let record = sign(member.key());
    // The flood goes on while the records of pve-2 are awaited.
    let flood = || {
        let _ = member.try_connect_to_all();
        (0..5).for_each(|_| send(MessageKind::SynAck, record.clone()));
    };
    until_count_reaches("the flood arrives", LATER, flood_target, || {
        flood();
        received_bytes(&fleet[0])
    });
    let victim = || {
        flood();
        gossiped_usage(&fleet[0], "pve-2")
    };
    let before = until("a record of pve-2", LATER, victim, |it| it["uptime_s"].is_u64());
    let after = until("a newer record of pve-2", LATER, victim, |it| {
        it["uptime_s"].as_u64() > before["uptime_s"].as_u64()
    });
    assert!(rss_bytes(fleet[0].pid()) - rss_before < GROWTH_BYTES_MAX);
    assert_ne!(after["figures"]["cpus"], FALSE_CPUS);
    assert_eq!(fleet[0].client().get("usage").unwrap().as_array().unwrap().len(), 3);
}
