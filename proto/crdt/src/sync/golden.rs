//! Golden test of the replication wire format, as written by the first release.

use peerage_types::codec::golden::{Sample, assert_golden};
use peerage_types::id::NodeId;
use serde_bytes::{ByteArray, ByteBuf};

use super::{GcRequest, GcResponse, ProvenVector, PushFrame, SyncFrame, SyncSummary};
use crate::gc::round::GcRejection;
use crate::gc::watermark::{
    ClosedWriter, GcAck, GcCertificate, GcProposal, GcVersion, GcWatermark,
};
use crate::{Dot, VersionVector, Writer};

#[test]
fn wire_format_matches_golden_file() {
    let writer = Writer { node: NodeId([1; 32]), incarnation: 7 };
    let vector = VersionVector::from(vec![(writer, 9)]);
    let floor = GcVersion { cuts: 2, id: 3 };
    let have = SyncSummary { vector: vector.clone(), floor, contents: 4, salt: 5 };
    let closing = ClosedWriter { writer, seen: 2, beyond: vec![4] };
    let cut = GcProposal {
        after: 5,
        vector: vector.clone(),
        closes: vec![closing],
        forgets: vec![],
        members: 6,
    };
    let consent = GcAck(ByteArray::new([8; 64]));
    let agreed = GcCertificate { cut: cut.clone(), consents: vec![(writer.node, consent.clone())] };
    let floor = GcWatermark::default().with_round(&agreed);
    let sync = |name, frame| Sample::of(name, frame, SyncFrame::encode, SyncFrame::decode);
    let push = |name, frame| Sample::of(name, frame, PushFrame::encode, PushFrame::decode);
    let gc_request = |name, frame| Sample::of(name, frame, GcRequest::encode, GcRequest::decode);
    let gc_response = |name, frame| Sample::of(name, frame, GcResponse::encode, GcResponse::decode);
    let changes = vec![ByteBuf::from([1, 2]), ByteBuf::new()];
    assert_golden(
        include_str!("golden.txt"),
        &[
            sync("session: have", SyncFrame::Have(have)),
            sync(
                "session: part",
                SyncFrame::Part(ProvenVector { vector: vector.clone(), tallies: vec![] }),
            ),
            sync("session: cuts", SyncFrame::Cuts(vec![agreed.clone()])),
            sync("session: parts", SyncFrame::Parts(vec![0, u64::MAX])),
            sync("session: changes", SyncFrame::Changes(changes.clone())),
            sync("session: floor", SyncFrame::Floor(ByteBuf::from([3]))),
            sync(
                "session: done",
                SyncFrame::Done(ProvenVector { vector: vector.clone(), tallies: vec![] }),
            ),
            sync("session: kept", SyncFrame::Kept(vector)),
            push(
                "push: changes",
                PushFrame::Changes { changes, relay: true, receipt: true, floor: 5 },
            ),
            push("push: receipt", PushFrame::Receipt(vec![Dot { writer, seq: 9 }])),
            gc_request("cut: agree", GcRequest::Agree(cut)),
            gc_request("cut: add", GcRequest::Add(agreed)),
            gc_request("cut: stand", GcRequest::Stand(5)),
            gc_response("cut: yes", GcResponse::Yes),
            gc_response("cut: agreed", GcResponse::Agreed(consent)),
            gc_response("cut: no, differs", GcResponse::No(GcRejection::Differs)),
            gc_response("cut: no, writes", GcResponse::No(GcRejection::Writes(writer))),
            gc_response("cut: no, members", GcResponse::No(GcRejection::Members)),
            Sample::of("floor", floor, GcWatermark::encode, GcWatermark::decode),
        ],
    );
}
