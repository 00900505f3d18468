//! MTU black holes: paths that deliver small packets and drop large ones.

use super::*;

const NARROW_BYTES: usize = 1100;

/// Returns two members, of which the first has detected a black hole towards the second.
async fn pair_with_black_hole(network: &TestMeshNetwork) -> (Node, Node) {
    let a = network.start_member(1);
    let mut b = network.start_member(2);
    with_timeout(a.mesh.connect(b.id)).await.unwrap();
    network.faults.limit_mtu_one_way(a.address(), b.address(), NARROW_BYTES);
    assert!(a.mesh.push(b.id, vec![7; 100_000].into()));
    let heard = async {
        while !is_large_data_paused(&a.mesh, b.id) {
            a.mesh.send_datagram(b.id, Bytes::from_static(b"ping"));
            // b also sends to a, as it would when two nodes probe each other. Packets of any size
            // pass in that direction.
            b.mesh.send_datagram(a.id, Bytes::from_static(b"ping"));
            let _ = timeout(Duration::from_millis(50), b.datagrams.recv()).await;
        }
    };
    with_timeout(heard).await;
    (a, b)
}

#[tokio::test(start_paused = true)]
async fn ethernet_mtu_is_found_with_one_probe() {
    let (_network, [a, b]) = start_members();
    with_timeout(a.mesh.connect(b.id)).await.unwrap();
    let peer = a.mesh.pool.peer(b.id).unwrap();
    let path = || peer.connection.stats().path;
    wait_until("it sends packets of the full size", || path().current_mtu == 1452).await;
    // Lost probes are subtracted, because a late ACK makes a probe count as lost.
    assert_eq!(path().sent_plpmtud_probes - path().lost_plpmtud_probes, 1);
}

/// Small frames must still be sent during an MTU black hole. They include write acknowledgements,
/// without which other nodes cannot learn that this node stored a write.
#[tokio::test(start_paused = true)]
async fn small_frames_arrive_in_order_in_a_black_hole() {
    let network = TestMeshNetwork::start();
    let (a, mut b) = pair_with_black_hole(&network).await;
    assert!(!a.mesh.push(b.id, vec![8; 2_000].into()));
    let sent: Vec<Bytes> = (0..30).map(|n| vec![n; 100].into()).collect();
    for frame in &sent {
        assert!(a.mesh.push(b.id, frame.clone()));
    }
    for frame in &sent {
        assert_eq!(with_timeout(b.frames.recv()).await.unwrap().bytes, frame);
    }
    assert!(is_large_data_paused(&a.mesh, b.id));

    network.faults.heal();
    wait_until("what is large gets through", || !is_large_data_paused(&a.mesh, b.id)).await;
    let large = Bytes::from(vec![9; 100_000]);
    assert!(a.mesh.push(b.id, large.clone()));
    assert_eq!(with_timeout(b.frames.recv()).await.unwrap().bytes, large);
}

/// With several small messages in flight, QUIC could retransmit them together in one large packet,
/// which would be dropped.
#[tokio::test(start_paused = true)]
async fn black_hole_allows_one_small_message_in_flight() {
    let network = TestMeshNetwork::start();
    let (a, mut b) = pair_with_black_hole(&network).await;
    let peer = a.mesh.pool.peer(b.id).unwrap();
    let send_guard = with_timeout(peer.black_hole.lock_send()).await;
    let dropped = || a.mesh.totals().messages_dropped;
    let before = dropped();
    a.mesh.send_message(b.id, StreamKind::Vitals, vec![1; 300].into());
    assert_eq!(dropped(), before + 1, "another one is on its way");
    drop(send_guard);
    a.mesh.send_message(b.id, StreamKind::Vitals, vec![2; 900].into());
    assert_eq!(dropped(), before + 2, "it would fill a packet with what else there is");
    let arrives = async {
        loop {
            a.mesh.send_message(b.id, StreamKind::Vitals, vec![3; 300].into());
            let come = timeout(Duration::from_millis(50), b.messages.recv()).await;
            if let Ok(message) = come {
                break message.unwrap();
            }
        }
    };
    assert_eq!(with_timeout(arrives).await.bytes, vec![3; 300]);
}

/// Returns whether sending large data to the peer is paused because of an MTU black hole.
fn is_large_data_paused(mesh: &Mesh, peer: NodeId) -> bool {
    mesh.pool.peer(peer).is_some_and(|peer| peer.black_hole.is_large_data_paused())
}
