//! Golden test for the join protocol's frames, as encoded by the first version.

use peerage_crdt::sync::Seen;
use peerage_types::codec::golden::{Sample, holds};
use peerage_types::id::{InviteId, NodeId};
use serde_bytes::ByteBuf;

use super::exchange::{JoinerFrame, MemberFrame, UsesAnswer, UsesQuestion};
use super::refusal::Refusal;
use super::verdict::JoinRequest;

#[test]
fn what_is_said_when_a_node_joins_stays_as_it_is() {
    let request = JoinRequest {
        terms: vec![1; 3],
        terms_signature: vec![2; 64],
        proof: vec![3; 64],
        name: "pve-2".into(),
        addresses: vec!["10.0.0.2:4747".parse().unwrap()],
        version: "1.0.0".into(),
        wire_version: 1,
        wire_version_oldest: 1,
        wall_ms: 1_800_000_000_000,
        replace: true,
        only_looks: true,
    };
    let joiner = |name, frame| Sample::of(name, frame, JoinerFrame::encode, JoinerFrame::decode);
    let member = |name, frame| Sample::of(name, frame, MemberFrame::encode, MemberFrame::decode);
    let question = UsesQuestion { invite: InviteId([7; 32]), joiner: NodeId([8; 32]) };
    let answer = UsesAnswer {
        admitted: vec![NodeId([9; 32])],
        pending: vec![NodeId([10; 32])],
        revoked: true,
    };
    holds(
        include_str!("golden.txt"),
        &[
            joiner("request", JoinerFrame::Request(request)),
            joiner("ready", JoinerFrame::Ready),
            member("refused", MemberFrame::Refused(Refusal::Busy("no room".into()))),
            member("welcome", MemberFrame::Welcome { member: "pve-1".into() }),
            member("changes", MemberFrame::Changes(vec![ByteBuf::from([1, 2])])),
            member("floor", MemberFrame::Floor(ByteBuf::from([3]))),
            member("done", MemberFrame::Done(Seen::default())),
            member("admitted", MemberFrame::Admitted(vec![ByteBuf::from([4])])),
            Sample::of("question", question, UsesQuestion::encode, UsesQuestion::decode),
            Sample::of("answer", answer, UsesAnswer::encode, UsesAnswer::decode),
        ],
    );
}
