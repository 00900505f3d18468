//! Golden test for the join protocol's frames, as encoded by the first version.

use peerage_crdt::sync::ProvenVector;
use peerage_types::codec::golden::{Sample, assert_golden};
use peerage_types::id::{InviteId, NodeId};
use serde_bytes::ByteBuf;

use super::exchange::{InviteUsageRequest, InviteUsageResponse, JoinerFrame, MemberFrame};
use super::refusal::Refusal;
use super::verdict::JoinRequest;

#[test]
fn join_frames_match_golden_file() {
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
    let usage_request = InviteUsageRequest { invite: InviteId([7; 32]), joiner: NodeId([8; 32]) };
    let usage_response = InviteUsageResponse {
        admitted: vec![NodeId([9; 32])],
        pending: vec![NodeId([10; 32])],
        revoked: true,
    };
    assert_golden(
        include_str!("golden.txt"),
        &[
            joiner("request", JoinerFrame::Request(request)),
            joiner("ready", JoinerFrame::Ready),
            member("refused", MemberFrame::Refused(Refusal::Busy("no room".into()))),
            member("welcome", MemberFrame::Welcome { member: "pve-1".into() }),
            member("changes", MemberFrame::Changes(vec![ByteBuf::from([1, 2])])),
            member("floor", MemberFrame::Floor(ByteBuf::from([3]))),
            member("done", MemberFrame::Done(ProvenVector::default())),
            member("admitted", MemberFrame::Admitted(vec![ByteBuf::from([4])])),
            Sample::of(
                "question",
                usage_request,
                InviteUsageRequest::encode,
                InviteUsageRequest::decode,
            ),
            Sample::of(
                "answer",
                usage_response,
                InviteUsageResponse::encode,
                InviteUsageResponse::decode,
            ),
        ],
    );
}
