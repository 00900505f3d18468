//! Tests of pushes and sessions against an in-memory replica.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use peerage_cluster::roster::{Roster, member_path};
use peerage_crdt::sync::{FRAME_BYTES_MAX, PushFrame};
use peerage_crdt::{Actor, Edit, Limits, Replica, SignedChange};
use peerage_host::clock::Clock;
use peerage_mesh::write_frame;
use peerage_swim::overlay::ActiveView;
use peerage_types::id::{DataCenterId, NodeId};
use peerage_types::identity::Keypair;
use serde_bytes::ByteBuf;
use tokio::sync::watch;

use super::*;
use crate::replica::receipts::Receipts;
use crate::replica::{Views, memory};

#[derive(Default)]
struct RecordingOutbox(Mutex<Vec<(NodeId, PushFrame)>>);

impl Outbox for RecordingOutbox {
    fn enqueue(&self, peer: NodeId, frame: Bytes) {
        let frame = PushFrame::decode(&frame).expect("it was encoded here");
        self.0.lock().expect("no test panics with it").push((peer, frame));
    }
}

fn test_keypair(n: u8) -> Keypair {
    Keypair::from_seed([n; 32])
}

fn new_replica(n: u8) -> Replica {
    Replica::new(DataCenterId([1; 16]), test_keypair(n), Limits::default())
}

fn write_and_commit(replica: &mut Replica, path: &str, edit: Edit) -> SignedChange {
    let actor = Actor { who: "root".into(), via: "test".into() };
    let path = path.parse().expect("a path");
    let written = replica.write(&path, edit, actor, 1, Clock::start().now());
    let (written, outputs) = written.expect("the write is in bounds");
    replica.committed(&outputs.commit);
    written.change.expect("it says something new")
}

/// An unknown kind of push or session frame must not count as a protocol violation.
#[tokio::test]
async fn unknown_frame_means_newer_version_not_peer_fault() {
    #[derive(serde::Serialize)]
    struct Colours {
        colours: Vec<u8>,
    }
    let me = test_keypair(1).node_id();
    let peer = test_keypair(2).node_id();
    let here = memory::spawn_in_memory_replica(new_replica(1), Clock::start());
    let receipts = Receipts::default();
    let frame = peerage_types::codec::encode(&Colours { colours: vec![1] });
    let mut stream = Vec::new();
    write_frame(&mut stream, &frame, FRAME_BYTES_MAX).await.expect("it is short");

    let pushed = handle_push(me, peer, &frame, &here, &receipts, &RecordingOutbox::default()).await;
    let confirm_watermark = |_| Box::pin(async { true }) as BoxFuture<'static, bool>;
    let sink = tokio::io::sink();
    let session = run_session(peer, sink, &stream[..], &here, &receipts, confirm_watermark).await;

    for error in [pushed.unwrap_err(), session.unwrap_err()] {
        assert!(error.is_of_a_newer_version() && !error.is_the_peers_fault(), "{error}");
        let message = error.to_string();
        assert!(
            message.contains("\"colours\"") && message.contains("upgrade this node"),
            "{message}"
        );
    }
}

/// When a write repeats a value that another node already set, `settings set --wait all` waits
/// for that node's change. It would time out if receipts went only to the original writer.
#[tokio::test]
async fn receipts_go_to_both_the_writer_and_the_pusher() {
    let [me, writer, waiting] = [1, 2, 3].map(|n| test_keypair(n).node_id());
    let set = [("f".parse().expect("a field"), 1.into())].into();
    let change = write_and_commit(&mut new_replica(2), "x/y", Edit { set, ..Edit::default() });
    let frame = PushFrame::Changes {
        changes: vec![ByteBuf::from(change.bytes().to_vec())],
        relay: false,
        receipt: true,
        floor: 0,
    };
    let here = memory::spawn_in_memory_replica(new_replica(1), Clock::start());
    let sent = RecordingOutbox::default();
    let receipts = Receipts::default();
    let took = handle_push(me, waiting, &frame.encode(), &here, &receipts, &sent).await;
    took.expect("the frame holds");
    let mut sent = sent.0.into_inner().expect("no test panics with it");
    sent.sort_by_key(|(node, _)| *node);
    let mut expected = [writer, waiting].map(|n| (n, PushFrame::Receipt(vec![change.dot])));
    expected.sort_by_key(|(node, _)| *node);
    assert_eq!(sent, expected);
}

/// In a large cluster a write is pushed to a few members, which forward it. Forwarded changes
/// produce no receipt, so `--wait majority` needs a direct push to everyone.
#[tokio::test]
async fn push_with_receipts_goes_directly_to_every_member() {
    let mut founder = new_replica(1);
    for n in 1..=80 {
        let id = test_keypair(n).node_id();
        let name = format!("n{n}").parse().expect("a name");
        let roster = Roster::of(&founder);
        let admission = roster.admission(&id, &name, &[], None, 1);
        let _ = write_and_commit(&mut founder, member_path(&id).as_str(), admission);
    }
    let set = [("f".parse().expect("a field"), 1.into())].into();
    let change = write_and_commit(&mut founder, "x/y", Edit { set, ..Edit::default() });
    let (_, views) = watch::channel(Views::of(&founder));
    let sent = Arc::new(RecordingOutbox::default());
    let members = (2..18).map(|n| test_keypair(n).node_id()).collect();
    let (_, kept) =
        watch::channel(ActiveView { is_partial: true, members, ..ActiveView::default() });
    let mut pusher = Pusher::new(test_keypair(1).node_id(), sent.clone(), views, kept, 1);
    let pushed =
        |sent: &RecordingOutbox| std::mem::take(&mut *sent.0.lock().expect("no test panics"));
    pusher.push(std::slice::from_ref(&change), false, 0);
    assert!(pushed(&sent).len() < 79);
    pusher.push(&[change], true, 0);
    let pushed = pushed(&sent);
    assert_eq!(pushed.len(), 79);
    let direct = |(_, frame): &(NodeId, PushFrame)| {
        matches!(frame, PushFrame::Changes { relay: false, receipt: true, .. })
    };
    assert!(pushed.iter().all(direct));
}
