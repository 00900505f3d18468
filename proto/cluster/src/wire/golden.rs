//! Golden tests for the handshake messages and wire codes, as encoded by the first version.

use peerage_types::codec::golden::{Sample, assert_golden};
use peerage_types::id::DataCenterId;
use peerage_types::identity::Keypair;
use serde_bytes::ByteBuf;

use super::{
    BootId, ClockReading, CloseCode, DuplicateIdentityProof, Hello, HelloResponse, Refusal,
    RefusalCode, StreamCode, StreamKind,
};

#[test]
fn handshake_messages_match_golden_file() {
    let word = |start| DuplicateIdentityProof::sign(&Keypair::from_seed([7; 32]), start, start);
    let start = BootId { boot: 3, instance: 4 };
    let hello = Hello {
        wire_version: 1,
        datacenter: DataCenterId([5; 16]),
        name: "pve-1".into(),
        boot: 7,
        wall_ms: 1_800_000_000_000,
        addresses: ["10.0.0.1:4747", "[fd00::1]:4747", "pve-1.lan:4747"]
            .map(|address| address.parse().unwrap())
            .to_vec(),
        proof: vec![ByteBuf::from([1, 2])],
        supersedes: Some(8),
        carries: true,
        instance: Some(9),
        machine: Some(ByteBuf::from([3; 16])),
        only_looks: false,
        beside: Some(start),
        word: Some(word(start)),
        digest: Some("00ff".into()),
        version: Some("1.0.0".into()),
    };
    let least = Hello {
        name: String::new(),
        addresses: Vec::new(),
        proof: Vec::new(),
        supersedes: None,
        carries: false,
        instance: None,
        machine: None,
        beside: None,
        word: None,
        digest: None,
        version: None,
        ..hello.clone()
    };
    let evidence = vec![ByteBuf::from([4, 5])];
    let refusal = Refusal { evidence, ..Refusal::new(RefusalCode::Removed, "by root on pve-2") };
    assert_golden(
        include_str!("golden.txt"),
        &[
            Sample::of("hello", hello.clone(), Hello::encode, Hello::decode),
            Sample::of("hello with the least", least, Hello::encode, Hello::decode),
            Sample::of(
                "answer: hello",
                HelloResponse::Hello(hello),
                HelloResponse::encode,
                HelloResponse::decode,
            ),
            Sample::of(
                "answer: refusal",
                HelloResponse::Refusal(refusal),
                HelloResponse::encode,
                HelloResponse::decode,
            ),
            Sample::of("twin word", word(start), DuplicateIdentityProof::encode, |b| {
                DuplicateIdentityProof::decode(b).ok_or(())
            }),
            Sample::of(
                "clock reading",
                ClockReading { wall_ms: 1_800_000_000_000 },
                ClockReading::encode,
                ClockReading::decode,
            ),
        ],
    );
}

#[test]
fn wire_codes_are_stable() {
    fn format_code_names<T: std::fmt::Debug>(of: impl Fn(u64) -> T, last: u64) -> String {
        (0..=last).map(|number| format!("{number} {:?} ", of(number))).collect()
    }
    assert_eq!(
        format_code_names(RefusalCode::from, 9),
        "0 Other(0) 1 WrongDataCenter 2 NotMember 3 Removed 4 Left 5 Version 6 Standalone \
         7 DuplicateIdentity 8 Busy 9 Malformed "
    );
    assert_eq!(
        format_code_names(CloseCode::from, 11),
        "0 Dropped 1 Refused 2 Duplicate 3 Replaced 4 Protocol 5 TooSlow 6 Overrun 7 Leaving \
         8 Removed 9 Done 10 Busy 11 Shutdown "
    );
    assert_eq!(
        format_code_names(StreamCode::from, 5),
        "0 Other(0) 1 UnknownKind 2 TooLong 3 Busy 4 TooSlow 5 Unknown "
    );
    let kinds = (0..=u8::MAX).filter_map(|byte| Some((byte, StreamKind::from_byte(byte)?)));
    let kinds: String = kinds.map(|(byte, kind)| format!("{byte} {kind:?} ")).collect();
    assert_eq!(
        kinds,
        "1 Vitals 2 Push 3 Relay 4 Digest 5 Trial 6 Notify 7 Resources 8 PushCopy 16 Sync \
         17 InviteUses 18 Clock 19 Call 20 Cut 21 Challenge 22 Guests 23 Tasks "
    );
}
