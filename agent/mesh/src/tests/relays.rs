//! Relaying between two nodes that cannot reach each other directly.

use std::time::Duration;

use super::paths::{assert_frames_pass, current_path};
use super::*;
use crate::wire::endpoint::create_endpoint;

/// Time limit for a failover, in virtual time. The design target is two seconds.
const MOVED_WITHIN: Duration = Duration::from_secs(6);

#[tokio::test(start_paused = true)]
async fn partitioned_pair_uses_a_relay_until_healed() {
    let (network, [a, mut b, mut c]) = start_members();
    connect_to_all(&c, &[&a, &b]).await;
    network.faults.block_between(a.address(), b.address());
    a.connect_to(&b).await;
    assert_eq!(current_path(&a, &b), Some(Path::Through(c.id)));
    assert_eq!(current_path(&b, &a), Some(Path::Through(c.id)));

    a.mesh.send_datagram(b.id, Bytes::from_static(b"ping"));
    assert_eq!(with_timeout(b.datagrams.recv()).await.unwrap().from, a.id);
    let whole = Bytes::from(vec![7; StreamKind::Vitals.frame_bytes_max()]);
    a.mesh.send_message(b.id, StreamKind::Vitals, whole.clone());
    let message = with_timeout(b.messages.recv()).await.unwrap();
    assert_eq!((message.from, message.bytes), (a.id, whole));
    for number in 0..500u32 {
        assert!(a.mesh.push(b.id, Bytes::copy_from_slice(&number.to_be_bytes())));
    }
    for number in 0..500u32 {
        let frame = with_timeout(b.frames.recv()).await.unwrap();
        assert_eq!((frame.from, &frame.bytes[..]), (a.id, number.to_be_bytes().as_slice()));
    }
    let (mut send, mut recv) = with_timeout(b.mesh.open(a.id, StreamKind::Sync)).await.unwrap();
    let mut a = a;
    let mut session = with_timeout(a.sessions.recv()).await.unwrap();
    assert_eq!(session.from, b.id);
    with_timeout(write_frame(&mut send, b"question", 100)).await.unwrap();
    assert_eq!(
        with_timeout(read_frame(&mut session.recv, 100)).await.unwrap().unwrap(),
        "question"
    );
    with_timeout(write_frame(&mut session.send, b"answer", 100)).await.unwrap();
    assert_eq!(with_timeout(read_frame(&mut recv, 100)).await.unwrap().unwrap(), "answer");

    // c relayed all of this traffic, and none of it was delivered to c's own handlers.
    assert!(c.mesh.totals().carried > 50, "{:?}", c.mesh.totals());
    assert!(c.datagrams.try_recv().is_err() && c.messages.try_recv().is_err());
    assert!(c.frames.try_recv().is_err() && c.sessions.try_recv().is_err());

    network.faults.heal();
    wait_until("it is direct again", || {
        current_path(&a, &b) == Some(Path::Direct(b.address()))
            && current_path(&b, &a) == Some(Path::Direct(a.address()))
    })
    .await;
    assert_frames_pass(&a, &mut b, 9, MOVED_WITHIN).await;
}

#[tokio::test(start_paused = true)]
async fn relayed_connection_reports_its_relay() {
    let (network, [a, b, c]) = start_members();
    connect_to_all(&c, &[&a, &b]).await;
    network.faults.block_between(a.address(), b.address());
    a.connect_to(&b).await;

    let spoke_from = |node: NodeId| b.gate.source_addresses.lock().unwrap()[&node];
    let relayed = spoke_from(a.id);
    let direct = spoke_from(c.id);

    assert_eq!(b.mesh.path_of(relayed), Path::Through(c.id));
    assert_eq!(format!("{:#}", b.mesh.path_of(relayed)), format!("through {}", c.id.short()));
    assert_eq!(format!("{:#}", b.mesh.path_of(direct)), format!("at {}", c.address()));
}

#[tokio::test(start_paused = true)]
async fn one_way_partition_fails_over_to_a_relay() {
    for a_is_cut in [true, false] {
        let (network, [mut a, mut b, c]) = start_members();
        connect_to_all(&c, &[&a, &b]).await;
        a.connect_to(&b).await;
        let (from, to) = if a_is_cut { (&a, &b) } else { (&b, &a) };
        network.faults.block_one_way(from.address(), to.address());
        assert_frames_pass(&a, &mut b, 1, MOVED_WITHIN).await;
        assert_frames_pass(&b, &mut a, 2, MOVED_WITHIN).await;
        wait_until("both know of it", || {
            current_path(&a, &b) == Some(Path::Through(c.id))
                && current_path(&b, &a) == Some(Path::Through(c.id))
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn dead_relay_is_replaced_by_another() {
    let (network, [a, mut b]) = start_members();
    let between = [network.start_member(3), network.start_member(4)];
    for other in &between {
        connect_to_all(other, &[&a, &b]).await;
    }
    network.faults.block_between(a.address(), b.address());
    with_timeout(a.mesh.connect(b.id)).await.unwrap();
    assert_frames_pass(&a, &mut b, 1, MOVED_WITHIN).await;
    let Some(Path::Through(first)) = current_path(&a, &b) else {
        panic!("{:?}", current_path(&a, &b))
    };
    let (dead, left) = match between {
        [c, d] if c.id == first => (c, d),
        [c, d] => (d, c),
    };
    for other in [&a, &b] {
        network.faults.block_between(dead.address(), other.address());
    }
    assert_frames_pass(&a, &mut b, 2, MOVED_WITHIN).await;
    assert_eq!(current_path(&a, &b), Some(Path::Through(left.id)));
}

#[tokio::test(start_paused = true)]
async fn relay_that_cannot_reach_the_peer_is_skipped() {
    let (network, [a, b, useless, useful]) = start_members();
    connect_to_all(&useless, &[&a]).await;
    connect_to_all(&useful, &[&a, &b]).await;
    network.faults.block_between(a.address(), b.address());
    network.faults.block_between(useless.address(), b.address());
    // The working relay is chosen even if `useless` is suggested as the relay.
    a.mesh.suggest_relay(b.id, useless.id);
    with_timeout(a.mesh.connect(b.id)).await.unwrap();
    assert_eq!(current_path(&a, &b), Some(Path::Through(useful.id)));
    assert_eq!(useless.mesh.totals().carried, 0);
}

/// A relay must not ask other relays to reach the target for it. Such requests would cascade until
/// all members were endlessly dialling a dead node.
#[tokio::test(start_paused = true)]
async fn relay_does_not_chain_through_other_relays() {
    let (network, [a, b, c, d]) = start_members();
    connect_to_all(&c, &[&a, &d]).await;
    connect_to_all(&d, &[&b]).await;
    network.faults.block_between(c.address(), b.address());
    let mut c_events = c.mesh.events();
    let ask_to_carry = async || {
        let dials = c.mesh.totals().dials;
        let carry = peerage_cluster::wire::RelayMessage::Carry { to: b.id, packet: b"for b" };
        wait_until("c dials b", || {
            a.mesh.pool.peer(c.id).unwrap().send_relay_message(carry.encode());
            c.mesh.totals().dials > dials
        })
        .await;
    };

    ask_to_carry().await;
    wait_until("c gives up", || c.mesh.totals().dials_failed == 1).await;
    assert_eq!(d.mesh.totals().carried, 0);

    let events = std::iter::from_fn(|| c_events.try_recv().ok());
    assert_eq!(events.filter(|event| matches!(event, Event::Unreachable { .. })).count(), 0);

    ask_to_carry().await;
    // Wait past the point at which this dial would have tried relays.
    tokio::time::sleep(2 * c.mesh.pool.relay_delay()).await;
    with_timeout(c.mesh.connect(b.id)).await.unwrap();
    assert_eq!(
        (current_path(&c, &b), c.mesh.totals().dials_failed),
        (Some(Path::Through(d.id)), 1)
    );
}

#[tokio::test(start_paused = true)]
async fn relaying_is_single_hop_and_members_only() {
    let (network, [a, b, c, d]) = start_members();
    // The only route is a - c - d - b, which needs two relays.
    connect_to_all(&c, &[&a, &d]).await;
    connect_to_all(&d, &[&b]).await;
    for (one, other) in [(&a, &b), (&a, &d), (&b, &c)] {
        network.faults.block_between(one.address(), other.address());
    }
    with_timeout(a.mesh.connect(d.id)).await.unwrap();
    assert_eq!(current_path(&a, &d), Some(Path::Through(c.id)));
    assert!(matches!(with_timeout(a.mesh.connect(b.id)).await, Err(DialError::Unreachable { .. })));
    // Even if c has a relayed connection to b by now, it does not relay a's packets over it.
    assert!(!a.mesh.is_connected(b.id) && !b.mesh.is_connected(a.id));

    // c claims that a packet comes from an unknown node.
    let non_member = NodeId([9; 32]);
    let at_c = c.mesh.pool.peer(a.id).unwrap();
    let claim =
        peerage_cluster::wire::RelayMessage::Carried { from: non_member, packet: b"let me in" };
    let seen = a.mesh.totals().messages_in;
    at_c.send_relay_message(claim.encode());
    wait_until("it came", || a.mesh.totals().messages_in > seen).await;
    a.mesh.send_datagram(c.id, Bytes::from_static(b"after it"));
    assert!(!a.mesh.pool.relays.contains(non_member, c.id));
}

#[tokio::test(start_paused = true)]
async fn relay_flood_is_dropped_without_blocking_other_traffic() {
    let (network, [a, mut b, mut c]) = start_members();
    connect_to_all(&c, &[&a, &b]).await;
    network.faults.block_between(a.address(), b.address());
    a.mesh.suggest_relay(b.id, c.id);
    with_timeout(a.mesh.connect(b.id)).await.unwrap();
    let at_a = a.mesh.pool.peer(c.id).unwrap();
    let junk = vec![0x40; 1200];
    for _ in 0..20_000 {
        let carry = peerage_cluster::wire::RelayMessage::Carry { to: b.id, packet: &junk };
        at_a.send_relay_message(carry.encode());
    }
    assert!(a.mesh.totals().carried_dropped > 10_000, "{:?}", a.mesh.totals());
    // A direct message from a to c still arrives, and so do relayed frames from a to b.
    a.mesh.send_message(c.id, StreamKind::Vitals, Bytes::from_static(b"mine"));
    assert_eq!(with_timeout(c.messages.recv()).await.unwrap().bytes, "mine");
    assert_frames_pass(&a, &mut b, 1, MOVED_WITHIN).await;
}

#[tokio::test(start_paused = true)]
async fn node_without_relay_support_is_not_used() {
    let (network, [a, b, old]) = start_members();
    old.gate.modify_hello(|hello| hello.carries = false);
    connect_to_all(&old, &[&a, &b]).await;
    network.faults.block_between(a.address(), b.address());
    a.mesh.suggest_relay(b.id, old.id);
    assert!(matches!(with_timeout(a.mesh.connect(b.id)).await, Err(DialError::Unreachable { .. })));
    assert_eq!(old.mesh.totals().messages_in, 0);
    let new = network.start_member(4);
    connect_to_all(&new, &[&a, &b]).await;
    with_timeout(a.mesh.connect(b.id)).await.unwrap();
    assert_eq!(current_path(&a, &b), Some(Path::Through(new.id)));
}

/// The test acts as the relay and inspects the packets that it forwards.
#[tokio::test(start_paused = true)]
async fn relay_cannot_read_the_traffic() {
    let [mut a, mut b] = [1, 2].map(|number| {
        let keypair = Keypair::from_seed([number; 32]);
        let identity = Identity::new(&keypair).unwrap();
        let underlay = Underlay::bind(LOCAL).unwrap();
        let (socket, packets) = RelaySocket::new(underlay.socket.clone()).unwrap();
        let relays = socket.relays.clone();
        let underlay = Underlay { socket, ..underlay };
        let names = underlay.names.clone();
        let (endpoint, transport, _) = create_endpoint(underlay, &keypair, &identity).unwrap();
        let relay_transport = Arc::new(crate::wire::endpoint::transport_config(false));
        let dialler = Dialler {
            endpoint,
            transport,
            relay_transport,
            mtu_discovery: false,
            tcp_port_lock: Arc::default(),
            identity,
            resolver: names,
        };
        (keypair.node_id(), dialler, relays, packets)
    });
    let between = NodeId([3; 32]);
    let secret = b"nobody but the two of us may read this";
    let from_a = a.2.get_or_insert(b.0, between).unwrap();
    let to_b = b.2.clone();
    let id_of_a = a.0;
    let id_of_b = b.0;
    let to_a = a.2.clone();
    let carrying = tokio::spawn(async move {
        let mut count = 0;
        loop {
            let packet = tokio::select! {
                packet = a.3.recv() => {
                    let packet = packet.unwrap().bytes;
                    to_b.inject_packet(id_of_a, between, packet.clone());
                    packet
                }
                packet = b.3.recv() => {
                    let packet = packet.unwrap().bytes;
                    to_a.inject_packet(id_of_b, between, packet.clone());
                    packet
                }
            };
            count += 1;
            assert!(packet.len() <= 1200);
            for part in secret.windows(8) {
                assert!(!packet.windows(8).any(|window| window == part), "packet {count}");
            }
        }
    });
    let listening = b.1.clone();
    let heard = tokio::spawn(async move {
        let connection = listening.endpoint.accept().await.unwrap().await.unwrap();
        let output = connection.read_datagram().await.unwrap();
        (tls::peer_node_id(&connection), output)
    });
    let timing = crate::paths::dial::DialTiming { timeout: BOUND, relay_delay: Duration::ZERO };
    let candidates = [crate::paths::candidates::DialCandidate::Relay(from_a)];
    let connection =
        with_timeout(a.1.race_candidates(b.0, ALPN_MEMBER, &candidates, timing)).await.unwrap();
    connection.send_datagram(Bytes::from_static(secret)).unwrap();
    let (who, output) = with_timeout(heard).await.unwrap();
    assert_eq!((who, &output[..]), (Some(a.0), secret.as_slice()));
    assert!(!carrying.is_finished(), "{:?}", carrying.await);
    carrying.abort();
}

/// Connects `node` to each of `others`, and waits until both sides see the connection.
async fn connect_to_all(node: &Node, others: &[&Node]) {
    for other in others {
        node.connect_to(other).await;
    }
}
