//! Tests of the peer protocol's messages and limits.

use std::time::Duration;

use peerage_crdt::{Actor, Edit, Limits, Replica, sync};
use peerage_types::codec;
use peerage_types::id::DataCenterId;
use peerage_types::identity::Keypair;
use peerage_types::time::Now;
use proptest::prelude::*;
use serde::Serialize;
use serde_bytes::ByteBuf;
use serde_json::json;

use super::*;
use crate::roster::ADDRESSES_MAX;
use crate::strategies::address;

fn arbitrary_hello() -> impl Strategy<Value = Hello> {
    let bytes = || prop::collection::vec(any::<u8>(), 0..64).prop_map(ByteBuf::from);
    (
        any::<(u16, [u8; 16], u64, u64)>(),
        "[a-z0-9é-]{0,40}",
        prop::collection::vec(address(), 0..=ADDRESSES_MAX),
        prop::collection::vec(bytes(), 0..4),
        any::<(Option<u64>, Option<[u8; 16]>, bool)>(),
    )
        .prop_map(|((wire_version, dc, boot, wall_ms), name, addresses, proof, who)| {
            let (instance, machine, only_looks) = who;
            Hello {
                wire_version,
                datacenter: DataCenterId(dc),
                name,
                boot,
                wall_ms,
                addresses,
                proof,
                supersedes: boot.is_multiple_of(2).then_some(wall_ms),
                carries: boot.is_multiple_of(3),
                instance,
                machine: machine.map(|m| ByteBuf::from(m.to_vec())),
                only_looks,
                beside: instance.map(|instance| BootId { boot, instance }),
                word: instance.map(|instance| {
                    let key = Keypair::from_seed([7; 32]);
                    let own = BootId { boot, instance };
                    DuplicateIdentityProof::sign(&key, own, own)
                }),
                digest: boot.is_multiple_of(5).then(|| format!("{wall_ms:016x}")),
                version: boot.is_multiple_of(7).then(|| format!("0.{wall_ms}.0")),
            }
        })
}

proptest! {
    #[test]
    fn hello_and_responses_round_trip(hello in arbitrary_hello(), code in any::<u32>()) {
        prop_assert_eq!(&Hello::decode(&hello.encode()).unwrap(), &hello);
        let refusal = HelloResponse::Refusal(Refusal {
            code: RefusalCode::from(u64::from(code % 16)),
            message: "no".into(),
            evidence: hello.proof.clone(),
        });
        for answer in [HelloResponse::Hello(hello), refusal] {
            prop_assert_eq!(&HelloResponse::decode(&answer.encode()).unwrap(), &answer);
        }
    }

    #[test]
    fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..2048)) {
        let _ = Hello::decode(&bytes);
        let _ = HelloResponse::decode(&bytes);
        let _ = ClockReading::decode(&bytes);
    }

    #[test]
    fn corrupted_hello_does_not_panic(hello in arbitrary_hello(), at in any::<usize>(), byte in any::<u8>()) {
        let mut bytes = hello.encode();
        let at = at % bytes.len();
        bytes[at] = byte;
        let _ = Hello::decode(&bytes);
    }

    #[test]
    fn codes_round_trip(number in any::<u32>()) {
        let wide = u64::from(number);
        prop_assert_eq!(RefusalCode::from(wide).number(), number);
        prop_assert_eq!(CloseCode::from(wide).number(), number);
        prop_assert_eq!(StreamCode::from(wide).number(), number);
    }
}

#[test]
fn unknown_fields_are_skipped_and_missing_ones_default() {
    let newer = json!({"v": 2, "dc": [], "b": 7, "w": 9, "zz": {"new": [1, 2]}});
    let mut newer = newer.as_object().unwrap().clone();
    newer.remove("dc");
    #[derive(Serialize)]
    struct Newer {
        dc: DataCenterId,
        #[serde(flatten)]
        rest: serde_json::Map<String, serde_json::Value>,
    }
    let bytes = codec::encode(&Newer { dc: DataCenterId([5; 16]), rest: newer });
    let hello = Hello::decode(&bytes).unwrap();
    assert_eq!((hello.wire_version, hello.boot, hello.wall_ms), (2, 7, 9));
    assert_eq!(hello.datacenter, DataCenterId([5; 16]));
    assert!(
        !hello.carries
            && hello.addresses.is_empty()
            && hello.proof.is_empty()
            && hello.name.is_empty()
    );
    assert_eq!((hello.boot_id(), hello.machine, hello.only_looks), (None, None, false));
    assert_eq!((hello.digest, hello.version), (None, None));
}

fn minimal_hello() -> Hello {
    Hello {
        wire_version: 1,
        datacenter: DataCenterId([1; 16]),
        name: String::new(),
        boot: 1,
        wall_ms: 1,
        addresses: Vec::new(),
        proof: Vec::new(),
        supersedes: None,
        carries: false,
        instance: None,
        machine: None,
        only_looks: false,
        beside: None,
        word: None,
        digest: None,
        version: None,
    }
}

#[test]
fn oversized_fields_are_rejected_or_truncated() {
    let addresses = vec!["127.0.0.1:1".parse().unwrap(); ADDRESSES_MAX + 1];
    for hello in [
        Hello { machine: Some(vec![0; MACHINE_BYTES_MAX + 1].into()), ..minimal_hello() },
        Hello { name: "n".repeat(NAME_BYTES_MAX + 1), ..minimal_hello() },
        Hello { addresses, ..minimal_hello() },
        Hello { digest: Some("0".repeat(DIGEST_BYTES_MAX + 1)), ..minimal_hello() },
        Hello { version: Some("1".repeat(VERSION_BYTES_MAX + 1)), ..minimal_hello() },
        Hello { proof: vec![vec![0; HELLO_BYTES_MAX].into()], ..minimal_hello() },
    ] {
        assert!(matches!(Hello::decode(&hello.encode()), Err(DecodeError::TooLong { .. })));
    }
    // 'é' has two bytes, so the bound falls inside a character.
    let long = Refusal::new(RefusalCode::Removed, format!("x{}", "é".repeat(400)));
    assert_eq!(long.message.len(), MESSAGE_BYTES_MAX - 1);
}

/// A compromised member must not be able to lock out a node by bloating its admission until its
/// hellos exceed the size limit.
#[test]
fn hello_fits_despite_oversized_proof_changes() {
    let key = Keypair::from_seed([1; 32]);
    let mut replica = Replica::new(DataCenterId([1; 16]), key, Limits::default());
    let mut write = |path: &str, length: usize| {
        let set = [("x".parse().unwrap(), "x".repeat(length).into())].into();
        let actor = Actor { who: "root".into(), via: "test".into() };
        let edit = Edit { set, ..Edit::default() };
        let now = Now { mono: Duration::ZERO, wall_ms: 1 };
        let written = replica.write(&path.parse().unwrap(), edit, actor, 1, now);
        written.unwrap().0.change.unwrap()
    };
    let small = PROOF_BYTES_MAX / 4;
    let lengths = [HELLO_BYTES_MAX, small, PROOF_BYTES_MAX, small, small, HELLO_BYTES_MAX, 9, 99];
    let changes: Vec<_> =
        lengths.iter().enumerate().map(|(n, length)| write(&format!("a/{n}"), *length)).collect();
    let longest = format!(
        "{}:65535",
        ["a".repeat(63), "b".repeat(63), "c".repeat(63), "d".repeat(61)].join(".")
    );
    let hello = Hello {
        wire_version: u16::MAX,
        datacenter: DataCenterId([255; 16]),
        name: "n".repeat(NAME_BYTES_MAX),
        boot: u64::MAX,
        wall_ms: u64::MAX,
        addresses: vec![longest.parse().unwrap(); ADDRESSES_MAX],
        proof: encode_proof(&changes),
        supersedes: Some(u64::MAX),
        carries: true,
        instance: Some(u64::MAX),
        machine: Some(ByteBuf::from(vec![0; MACHINE_BYTES_MAX])),
        only_looks: true,
        beside: Some(BootId { boot: u64::MAX, instance: u64::MAX }),
        word: Some({
            let most = BootId { boot: u64::MAX, instance: u64::MAX };
            DuplicateIdentityProof::sign(&Keypair::from_seed([7; 32]), most, most)
        }),
        digest: Some("0".repeat(DIGEST_BYTES_MAX)),
        version: Some("1".repeat(VERSION_BYTES_MAX)),
    };
    assert_eq!(Hello::decode(&hello.encode()).unwrap(), hello);
    let shown = [1, 3, 4, 6, 7].map(|n| ByteBuf::from(changes[n].bytes().to_vec()));
    assert_eq!(hello.proof, shown);
    let refusal =
        Refusal { evidence: hello.proof, ..Refusal::new(RefusalCode::Removed, "x".repeat(9999)) };
    let answer = HelloResponse::Refusal(refusal);
    assert_eq!(HelloResponse::decode(&answer.encode()).unwrap(), answer);
}

#[test]
fn stream_kind_bytes_are_unique() {
    for kind in StreamKind::ALL {
        assert_eq!(StreamKind::from_byte(kind.byte()), Some(kind));
        assert!(kind.frame_bytes_max() <= sync::FRAME_BYTES_MAX);
    }
    assert_eq!(StreamKind::from_byte(0), None);
}
