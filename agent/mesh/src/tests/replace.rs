//! Duplicate connections after simultaneous dials or a restart, and close reasons.

use super::*;
use crate::wire::hello::initiate_hello;

#[tokio::test(start_paused = true)]
async fn simultaneous_dials_end_in_one_connection_on_both_sides() {
    let network = TestMeshNetwork::start();
    let pairs: Vec<_> = (0..24)
        .map(|n| (network.start_member(2 * n + 1), network.start_member(2 * n + 2)))
        .collect();
    for (a, b) in &pairs {
        // Both nodes dial at once, each with data queued.
        assert!(a.mesh.push(b.id, Bytes::from_static(b"from a")));
        assert!(b.mesh.push(a.id, Bytes::from_static(b"from b")));
    }
    let mut raced = 0;
    for (mut a, mut b) in pairs {
        assert_eq!(with_timeout(a.frames.recv()).await.unwrap().bytes, "from b");
        assert_eq!(with_timeout(b.frames.recv()).await.unwrap().bytes, "from a");
        let open = |node: &Node| node.mesh.pool.dialler.endpoint.open_connections();
        wait_until("one connection is left", || open(&a) == 1 && open(&b) == 1).await;
        let at_a = a.mesh.peer(b.id).unwrap();
        let at_b = b.mesh.peer(a.id).unwrap();
        assert_ne!(at_a.dialled, at_b.dialled, "they hold the same one");
        // A node drops its own dial if the other's connection arrives before its hello. The dials
        // really raced only if there were four connections in total.
        if a.mesh.totals().connections + b.mesh.totals().connections == 4 {
            raced += 1;
            assert_eq!(at_a.dialled, a.id < b.id, "the lower key's dial is kept");
        }
        a.mesh.send_datagram(b.id, Bytes::from_static(b"still there"));
        with_timeout(b.datagrams.recv()).await.unwrap();
        for node in [&mut a, &mut b] {
            assert!(matches!(node.events.try_recv(), Ok(Event::Connected { .. })));
            assert!(node.events.try_recv().is_err(), "a superseded connection is no event");
        }
    }
    assert!(raced > 0, "none of 24 pairs dialled each other at once");
}

#[tokio::test(start_paused = true)]
async fn killed_and_restarted_peer_is_reached_immediately() {
    let (network, [mut a, b]) = start_members();
    let id = b.id;
    let address = b.address();
    with_timeout(a.mesh.connect(id)).await.unwrap();
    // Let the connection become idle, so that a misses no ACK.
    tokio::time::sleep(Duration::from_secs(1)).await;
    // A shutdown whose packets are dropped looks like a kill.
    network.faults.block_one_way(address, a.address());
    b.mesh.shutdown(CloseCode::Shutdown, "").await;
    drop(b);
    wait_until("b's port is closed", || std::net::UdpSocket::bind(address).is_ok()).await;
    network.faults.heal();
    assert!(a.mesh.is_connected(id));

    let mut b = network.start_node(2, address, 2);
    let start = Instant::now();
    let first = with_timeout(async {
        loop {
            a.mesh.send_datagram(id, Bytes::from_static(b"are you there"));
            if let Ok(first) = timeout(Duration::from_millis(10), b.datagrams.recv()).await {
                return first.unwrap();
            }
        }
    })
    .await;
    assert_eq!(first.from, a.id);
    assert!(start.elapsed() < Duration::from_secs(2), "{:?}", start.elapsed());
    assert_eq!(a.mesh.peer(id).unwrap().boot, 2);
    // `Refused` events are ignored, because b's port is closed while b restarts.
    let refused = |event: &Event| matches!(event, Event::Refused { .. });
    let seen = std::iter::from_fn(|| a.events.try_recv().ok());
    let seen: Vec<_> = seen.filter(|event| !refused(event)).collect();
    let [
        Event::Connected { .. },
        Event::Disconnected { reason, .. },
        Event::Connected { hello, .. },
    ] = seen.as_slice()
    else {
        panic!("{seen:?}")
    };
    assert_eq!((reason, hello.boot), (&DisconnectReason::Reset, 2));
}

#[tokio::test(start_paused = true)]
async fn only_a_newer_agent_run_replaces_a_connection() {
    let (network, [mut a, b]) = start_members();
    b.connect_to(&a).await;

    // Two agents with b's key now connect: first one with a higher start counter (`boot`), then the
    // original with its lower one.
    let again = network.start_node(2, LOCAL, 7);
    with_timeout(again.mesh.connect(a.id)).await.unwrap();
    wait_until("the later start counts", || a.mesh.peer(b.id).is_some_and(|p| p.boot == 7)).await;
    wait_until("the old connection is closed", || !b.mesh.is_connected(a.id)).await;
    assert!(matches!(a.events.try_recv(), Ok(Event::Connected { hello, .. }) if hello.boot == 1));
    assert!(matches!(a.events.try_recv(), Ok(Event::Disconnected { .. })));
    assert!(matches!(a.events.try_recv(), Ok(Event::Connected { hello, .. }) if hello.boot == 7));

    let _ = with_timeout(b.mesh.connect(a.id)).await;
    wait_until("the earlier start is turned away", || !b.mesh.is_connected(a.id)).await;
    assert_eq!(a.mesh.peer(b.id).unwrap().boot, 7);
    assert!(again.mesh.is_connected(a.id));
}

#[tokio::test(start_paused = true)]
async fn close_reason_reaches_the_peer() {
    let (_network, [a, mut b]) = start_members();
    with_timeout(a.mesh.connect(b.id)).await.unwrap();
    assert!(matches!(with_timeout(b.events.recv()).await, Ok(Event::Connected { .. })));
    a.mesh.close(b.id, CloseCode::Removed, "removed by an operator");
    let Ok(Event::Disconnected { peer, reason }) = with_timeout(b.events.recv()).await else {
        panic!()
    };
    let message = "removed by an operator".to_owned();
    assert_eq!(peer, a.id);
    assert_eq!(reason, DisconnectReason::ByPeer { code: CloseCode::Removed, message });
    wait_until("a forgets b", || !a.mesh.is_connected(b.id)).await;

    // Closing one connection does not stop the mesh: it can reconnect until it is shut down.
    with_timeout(a.mesh.connect(b.id)).await.unwrap();
    let start = Instant::now();
    a.mesh.shutdown(CloseCode::Leaving, "so long").await;
    assert!(start.elapsed() < Duration::from_secs(1));
    assert!(matches!(with_timeout(b.events.recv()).await, Ok(Event::Connected { .. })));
    let Ok(Event::Disconnected { reason, .. }) = with_timeout(b.events.recv()).await else {
        panic!()
    };
    let message = "so long".to_owned();
    assert_eq!(reason, DisconnectReason::ByPeer { code: CloseCode::Leaving, message });
    assert!(matches!(with_timeout(a.mesh.connect(b.id)).await, Err(DialError::Stopped)));
}

#[tokio::test(start_paused = true)]
async fn dropped_connection_is_not_a_graceful_leave() {
    let (_network, [a, mut b]) = start_members();
    let connection = a.connect_without_hello(&b).await;
    let dial = initiate_hello(&connection, b.id, None, &*a.mesh.pool.gate);
    with_timeout(dial).await.unwrap();
    assert!(matches!(with_timeout(b.events.recv()).await.unwrap(), Event::Connected { .. }));
    // Drop the connection without a close code, as a dial does when it loses a race.
    drop(connection);
    let event = with_timeout(b.events.recv()).await.unwrap();
    let Event::Disconnected { reason: DisconnectReason::ByPeer { code, .. }, .. } = event else {
        panic!("{event:?}")
    };
    assert_eq!(code, CloseCode::Dropped);
}
