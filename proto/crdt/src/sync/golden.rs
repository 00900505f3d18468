//! Golden test of the replication wire format, as written by the first release.

use peerage_types::codec::golden::{Sample, holds};
use peerage_types::id::NodeId;
use serde_bytes::{ByteArray, ByteBuf};

use super::{CutAnswer, CutQuestion, Have, PushFrame, Seen, SyncFrame};
use crate::cuts::Objection;
use crate::floor::{Agreed, Closing, Consent, Cut, Floor, FloorMark};
use crate::{Dot, Vector, Writer};

#[test]
fn what_replicas_say_stays_as_it_is() {
    let writer = Writer { node: NodeId([1; 32]), incarnation: 7 };
    let vector = Vector::from(vec![(writer, 9)]);
    let floor = FloorMark { cuts: 2, id: 3 };
    let have = Have { vector: vector.clone(), floor, contents: 4, salt: 5 };
    let closing = Closing { writer, seen: 2, beyond: vec![4] };
    let cut = Cut {
        after: 5,
        vector: vector.clone(),
        closes: vec![closing],
        forgets: vec![],
        members: 6,
    };
    let consent = Consent(ByteArray::new([8; 64]));
    let agreed = Agreed { cut: cut.clone(), consents: vec![(writer.node, consent.clone())] };
    let floor = Floor::default().with(&agreed);
    let sync = |name, frame| Sample::of(name, frame, SyncFrame::encode, SyncFrame::decode);
    let push = |name, frame| Sample::of(name, frame, PushFrame::encode, PushFrame::decode);
    let asks = |name, frame| Sample::of(name, frame, CutQuestion::encode, CutQuestion::decode);
    let says = |name, frame| Sample::of(name, frame, CutAnswer::encode, CutAnswer::decode);
    let changes = vec![ByteBuf::from([1, 2]), ByteBuf::new()];
    holds(
        include_str!("golden.txt"),
        &[
            sync("session: have", SyncFrame::Have(have)),
            sync(
                "session: part",
                SyncFrame::Part(Seen { vector: vector.clone(), tallies: vec![] }),
            ),
            sync("session: cuts", SyncFrame::Cuts(vec![agreed.clone()])),
            sync("session: parts", SyncFrame::Parts(vec![0, u64::MAX])),
            sync("session: changes", SyncFrame::Changes(changes.clone())),
            sync("session: floor", SyncFrame::Floor(ByteBuf::from([3]))),
            sync(
                "session: done",
                SyncFrame::Done(Seen { vector: vector.clone(), tallies: vec![] }),
            ),
            sync("session: kept", SyncFrame::Kept(vector)),
            push(
                "push: changes",
                PushFrame::Changes { changes, relay: true, receipt: true, floor: 5 },
            ),
            push("push: receipt", PushFrame::Receipt(vec![Dot { writer, seq: 9 }])),
            asks("cut: agree", CutQuestion::Agree(cut)),
            asks("cut: add", CutQuestion::Add(agreed)),
            asks("cut: stand", CutQuestion::Stand(5)),
            says("cut: yes", CutAnswer::Yes),
            says("cut: agreed", CutAnswer::Agreed(consent)),
            says("cut: no, differs", CutAnswer::No(Objection::Differs)),
            says("cut: no, writes", CutAnswer::No(Objection::Writes(writer))),
            says("cut: no, members", CutAnswer::No(Objection::Members)),
            Sample::of("floor", floor, Floor::encode, Floor::decode),
        ],
    );
}
