//! Tests of the encoding and verification of changes.

use peerage_types::id::NodeId;
use proptest::prelude::*;
use serde_bytes::Bytes;
use serde_json::json;

use super::*;

pub(super) fn sample_change(key: &Keypair) -> Change {
    Change {
        datacenter: DataCenterId([9; 16]),
        dot: Dot { writer: Writer { node: key.node_id(), incarnation: 5 }, seq: 3 },
        before: Some(ByteArray::new([7; 16])),
        at: Hlc::at(1_700_000_000_000),
        path: "storage/nas1".parse().unwrap(),
        set: [
            ("server".parse().unwrap(), json!({"host": "10.0.0.9", "ports": [1, 2]})),
            ("export".parse().unwrap(), json!("/srv/".repeat(20))),
        ]
        .into(),
        detached: SmallMap::default(),
        unset: ["old".parse().unwrap()].into(),
        remove: false,
        based_on: SmallMap::default(),
        removals_seen: Box::default(),
        takes_over: None,
        commit: None,
        trial: None,
        actor: Arc::new(Actor { who: "root".into(), via: "socket".into() }),
    }
}

#[test]
fn change_round_trips_and_detects_tampering() {
    let key = Keypair::from_seed([1; 32]);
    let signed = SignedChange::sign(sample_change(&key), &key);
    let read = SignedChange::verify(signed.bytes()).unwrap();
    assert_eq!(*read, *signed);
    assert!(read.0.bytes.is_none() && signed.0.bytes.is_none(), "a change is kept once");
    for at in 0..signed.bytes().len() {
        let mut bytes = signed.bytes().to_vec();
        bytes[at] ^= 0x20;
        assert!(SignedChange::verify(bytes.into()).is_err(), "byte {at}");
    }
}

#[test]
fn unknown_fields_are_preserved() {
    #[derive(Serialize)]
    struct Newer {
        #[serde(flatten)]
        change: Change,
        colour: &'static str,
    }
    let key = Keypair::from_seed([1; 32]);
    let mut change = sample_change(&key);
    change.set = change.set.into_iter().filter(|(_, value)| value.is_object()).collect();
    let body = codec::encode(&Newer { change: change.clone(), colour: "blue" });
    let hashes = [body_hash(&body)];
    let mut signature = Signature::sign_batch(&key, change.datacenter, &change.dot, &hashes);
    let signature = signature.pop().unwrap();
    let bytes: Arc<[u8]> = Envelope { signature, body: &body }.encode_with_values(&[]).into();
    let read = SignedChange::verify(bytes.clone()).unwrap();
    assert_eq!(*read, change);
    assert_eq!(read.bytes(), bytes);
    assert_eq!(read.size_bytes(), bytes.len(), "or a flood of such fields would count for nothing");
}

/// The golden file holds two changes that were signed together, one per line, as hex.
#[test]
fn encoding_matches_golden_file() {
    let key = Keypair::from_seed([1; 32]);
    let first = SignedChange::unsigned(sample_change(&key));
    let named = Dot { writer: Writer { node: NodeId([2; 32]), incarnation: 6 }, seq: 4 };
    let second = SignedChange::unsigned(Change {
        dot: Dot { seq: first.dot.seq + 1, ..first.dot },
        before: Some(first.hash()),
        set: SmallMap::default(),
        unset: SmallSet::default(),
        remove: true,
        based_on: [("old".parse().unwrap(), Box::from([named]))].into_iter().collect(),
        removals_seen: Box::from([named]),
        takes_over: Some(Box::default()),
        commit: Some((3, 4).into()),
        ..sample_change(&key)
    });
    let changes = [first, second];
    sign_all(&changes, &key);
    let written = changes.each_ref().map(|change| data_encoding::HEXLOWER.encode(&change.bytes()));
    let golden: Vec<&str> = include_str!("../golden/changes.hex").lines().collect();
    assert!(golden == written, "now:\n{}", written.join("\n"));
    for (line, change) in golden.into_iter().zip(&changes) {
        let bytes = data_encoding::HEXLOWER.decode(line.as_bytes()).unwrap();
        let read = SignedChange::verify(bytes.into()).unwrap();
        assert_eq!(*read, **change);
    }
}

#[test]
fn signed_but_malformed_change_is_rejected() {
    let key = Keypair::from_seed([1; 32]);
    let mut late = sample_change(&key);
    late.at = Hlc(u64::MAX);
    let mut last = sample_change(&key);
    last.dot.seq = u64::MAX;
    let mut none = sample_change(&key);
    none.dot.seq = 0;
    let mut other = sample_change(&key);
    other.commit = Some((4, 5).into());
    for change in [late, last, none, other] {
        let bytes = SignedChange::sign(change, &key).bytes();
        assert!(matches!(SignedChange::verify(bytes), Err(ChangeError::Content(_))));
    }
}

#[test]
fn abridged_change_still_verifies() {
    let key = Keypair::from_seed([1; 32]);
    let whole = SignedChange::sign(sample_change(&key), &key);
    let small: Field = "server".parse().unwrap();
    let large: Field = "export".parse().unwrap();
    let weight = whole.omittable_bytes(&large);
    assert!(weight > 100 && whole.omittable_bytes(&small) == 0);
    let abridged = whole.without_values(&[small.clone(), large.clone()].into());
    assert_eq!(abridged.bytes().len() + weight, whole.bytes().len());
    assert_eq!(abridged.omittable_bytes(&large), 0);
    let read = SignedChange::verify(abridged.bytes()).unwrap();
    assert_eq!(*read, *abridged);
    assert!(read.set.contains_key(&small), "a small value stays");
    assert_eq!(read.omitted_fields().collect::<Vec<_>>(), [&large]);
    assert_eq!(read.touched_fields().count(), whole.touched_fields().count());
    let again = abridged.without_values(&[large].into());
    assert_eq!(again.bytes(), abridged.bytes());
}

#[test]
fn size_bytes_matches_encoded_length() {
    let key = Keypair::from_seed([1; 32]);
    for (count, length) in [(0, 0), (1, 70), (15, 300), (16, 70), (40, 20_000)] {
        let mut change = sample_change(&key);
        change.set = (0..count)
            .map(|n| (format!("f{n}").parse().unwrap(), json!("x".repeat(length))))
            .collect();
        let whole = SignedChange::sign(change, &key);
        assert_eq!(whole.size_bytes(), whole.bytes().len(), "{count}");
        let some = whole.detached.keys().take(3).cloned().collect();
        let abridged = whole.without_values(&some);
        assert_eq!(abridged.size_bytes(), abridged.bytes().len(), "{count}");
    }
}

#[test]
fn unsigned_values_are_rejected() {
    let key = Keypair::from_seed([1; 32]);
    let whole = SignedChange::sign(sample_change(&key), &key);
    let bytes = whole.bytes();
    let (envelope, _) = Envelope::split_from_values(&bytes).unwrap();
    let other = codec::encode(&json!("other"));
    for values in [vec![Some(Bytes::new(&other))], vec![], vec![None, None]] {
        let bytes = envelope.encode_with_values(&values).into();
        assert!(matches!(SignedChange::verify(bytes), Err(ChangeError::Content(_))));
    }
}

proptest! {
    #[test]
    fn arbitrary_bytes_are_rejected(bytes in prop::collection::vec(any::<u8>(), 0..600)) {
        prop_assert!(SignedChange::verify(bytes.into()).is_err());
    }
}
