//! Failover and path upgrades between two nodes with several addresses.

use super::*;

/// Time limit for a failover, in virtual time. The design target is two seconds.
const MOVED_WITHIN: Duration = Duration::from_secs(5);

/// Interval between sends while waiting for a failover.
const SEND_EVERY: Duration = Duration::from_millis(20);

#[tokio::test(start_paused = true)]
async fn traffic_fails_over_and_returns_to_the_best_address() {
    let (network, [mut a]) = start_members();
    let mut b = network.member_with_two_addresses(2);
    let [best, second] = network.addresses_of(&b);
    with_timeout(a.mesh.connect(b.id)).await.unwrap();
    assert_eq!(current_path(&a, &b), Some(Path::Direct(best)));
    assert!(matches!(with_timeout(a.events.recv()).await, Ok(Event::Connected { .. })));

    network.faults.block_address(best);
    assert_frames_pass(&a, &mut b, 1, MOVED_WITHIN).await;
    assert_eq!(current_path(&a, &b), Some(Path::Direct(second)));
    let moved = with_timeout(a.events.recv()).await.unwrap();
    assert!(
        matches!(moved, Event::Moved { peer, from, to, lossy: true }
            if peer == b.id && from == Path::Direct(best) && to == Path::Direct(second)),
        "{moved:?}"
    );

    network.faults.heal();
    wait_until("it moved back", || current_path(&a, &b) == Some(Path::Direct(best))).await;
    let moved = with_timeout(a.events.recv()).await.unwrap();
    assert!(matches!(moved, Event::Moved { lossy: false, .. }), "{moved:?}");
    assert_frames_pass(&a, &mut b, 2, MOVED_WITHIN).await;
    let open = |node: &Node| node.mesh.pool.dialler.endpoint.open_connections();
    wait_until("the others are closed", || open(&a) == 1 && open(&b) == 1).await;
}

/// The path manager runs before the task that removes the peer. If it tried to rescue the closed
/// connection, it would never yield the agent's only thread.
#[tokio::test(start_paused = true)]
async fn connection_that_closes_as_it_becomes_suspect_is_removed() {
    let (_network, [a, b]) = start_members();
    a.connect_to(&b).await;
    let peer = a.mesh.pool.peer(b.id).unwrap();
    // As on an overloaded host, a failover has to wait for its turn.
    a.mesh.pool.failovers.forget_permits(usize::MAX);

    peer.ack_state.mark_suspect(peer.ack_state.ack_count());
    a.mesh.pool.check_path(b.id);
    peer.close(CloseCode::Done, "test");

    let is_removed = || a.mesh.pool.peer(b.id).is_none_or(|now| !Arc::ptr_eq(&now, &peer));
    wait_until("the connection is removed", is_removed).await;
}

#[tokio::test(start_paused = true)]
async fn connection_upgrades_to_the_best_address() {
    let (network, [a]) = start_members();
    let b = network.member_with_two_addresses(2);
    let [best, second] = network.addresses_of(&b);
    network.faults.block_address(best);
    with_timeout(a.mesh.connect(b.id)).await.unwrap();
    assert_eq!(current_path(&a, &b), Some(Path::Direct(second)));
    network.faults.heal();
    wait_until("it moved", || current_path(&a, &b) == Some(Path::Direct(best))).await;
}

#[tokio::test(start_paused = true)]
async fn connection_follows_changed_address_priority() {
    let (network, [a]) = start_members();
    let b = network.member_with_two_addresses(2);
    let [best, second] = network.addresses_of(&b);
    with_timeout(a.mesh.connect(b.id)).await.unwrap();
    assert_eq!(current_path(&a, &b), Some(Path::Direct(best)));
    network.set_socket_addrs(b.id, vec![second, best]);
    a.mesh.review_paths();
    wait_until("it moved", || current_path(&a, &b) == Some(Path::Direct(second))).await;
}

#[tokio::test(start_paused = true)]
async fn simultaneous_failovers_end_in_one_connection() {
    let network = TestMeshNetwork::start();
    for round in 0..4 {
        let a = network.member_with_two_addresses(2 * round + 1);
        let b = network.member_with_two_addresses(2 * round + 2);
        let [best_of_a, _] = network.addresses_of(&a);
        let [best_of_b, _] = network.addresses_of(&b);
        a.connect_to(&b).await;
        network.faults.block_address(best_of_a);
        network.faults.block_address(best_of_b);
        let mut a = a;
        let mut b = b;
        for number in 0..200u32 {
            a.mesh.push(b.id, Bytes::copy_from_slice(&number.to_be_bytes()));
            b.mesh.push(a.id, Bytes::copy_from_slice(&number.to_be_bytes()));
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        assert_frames_pass(&a, &mut b, 7, MOVED_WITHIN).await;
        assert_frames_pass(&b, &mut a, 7, MOVED_WITHIN).await;
        network.faults.heal();
        let open = |node: &Node| node.mesh.pool.dialler.endpoint.open_connections();
        let at_best = || match (a.mesh.peer(b.id), b.mesh.peer(a.id)) {
            (Some(at_a), Some(_)) if at_a.dialled => at_a.path == Path::Direct(best_of_b),
            (Some(_), Some(at_b)) => at_b.path == Path::Direct(best_of_a),
            _ => false,
        };
        wait_until("one connection is left, on the best path", || {
            open(&a) == 1 && open(&b) == 1 && at_best()
        })
        .await;
        let at_a = a.mesh.peer(b.id).unwrap();
        let at_b = b.mesh.peer(a.id).unwrap();
        assert_ne!(at_a.dialled, at_b.dialled, "they hold the same one");
    }
}

#[tokio::test(start_paused = true)]
async fn moved_node_is_dialled_at_its_hello_address() {
    let (network, [a, b]) = start_members();
    // b's roster address is unreachable, but b knows a's address.
    let nowhere = SocketAddr::from((Ipv4Addr::new(127, 0, 0, 9), 9));
    network.set_socket_addrs(b.id, vec![nowhere]);
    network.faults.block_address(nowhere);
    b.gate.modify_hello(|hello| hello.addresses = vec![b.address().into()]);
    b.connect_to(&a).await;
    a.mesh.close(b.id, CloseCode::Done, "");
    wait_until("a forgets b", || !a.mesh.is_connected(b.id)).await;
    with_timeout(a.mesh.connect(b.id)).await.unwrap();
    assert_eq!(current_path(&a, &b), Some(Path::Direct(b.address())));
}

#[tokio::test(start_paused = true)]
async fn timely_ack_stops_the_ack_monitor_without_redialling() {
    let (_network, [a, mut b]) = start_members();
    assert_frames_pass(&a, &mut b, 1, MOVED_WITHIN).await;
    let looked_at = || a.mesh.pool.peer(b.id).unwrap().ack_state.is_monitored();
    assert!(looked_at(), "what was sent is looked at");
    wait_until("nobody looks", || !looked_at()).await;
    let totals = a.mesh.totals();
    assert_eq!((totals.doubts, totals.dials), (0, 1));
}

#[tokio::test(start_paused = true)]
async fn presumed_dead_peer_is_closed_only_if_unresponsive() {
    let (network, [a, b]) = start_members();
    with_timeout(a.mesh.connect(b.id)).await.unwrap();
    a.mesh.abandon(b.id);
    assert!(a.mesh.peer(b.id).is_some_and(|peer| !peer.doubted));
    a.mesh.reset_backoff(b.id);
    network.faults.block_between(a.address(), b.address());
    wait_until("it is suspect", || {
        a.mesh.send_datagram(b.id, Bytes::from_static(b"there?"));
        a.mesh.peer(b.id).is_some_and(|peer| peer.doubted)
    })
    .await;
    a.mesh.abandon(b.id);
    wait_until("it is let go", || !a.mesh.is_connected(b.id)).await;
    // The network heals, and the dial backoff expires within seconds.
    let _ = with_timeout(a.mesh.open(b.id, StreamKind::Sync)).await;
    network.faults.heal();
    wait_until("it is reached again", || {
        a.mesh.send_datagram(b.id, Bytes::from_static(b"there?"));
        a.mesh.is_connected(b.id)
    })
    .await;

    // This time b is marked as presumed dead before any ACK has timed out.
    a.mesh.abandon(b.id);
    network.faults.block_between(a.address(), b.address());
    wait_until("it is let go when it does not answer", || {
        a.mesh.send_datagram(b.id, Bytes::from_static(b"there?"));
        !a.mesh.is_connected(b.id)
    })
    .await;
}

impl TestMeshNetwork {
    /// Starts a node on the wildcard address that advertises two loopback addresses.
    fn member_with_two_addresses(&self, number: u8) -> Node {
        let node = self.start_node(number, (Ipv4Addr::UNSPECIFIED, 0).into(), 1);
        let port = node.address().port();
        let at = |last| SocketAddr::from((Ipv4Addr::new(127, 0, 0, last), port));
        self.set_socket_addrs(node.id, vec![at(2), at(3)]);
        node
    }

    fn addresses_of(&self, node: &Node) -> [SocketAddr; 2] {
        let addresses = self.addresses.lock().unwrap()[&node.id].clone();
        let addresses: Vec<SocketAddr> = addresses.iter().filter_map(Address::ip).collect();
        addresses.try_into().unwrap()
    }
}

pub(super) fn current_path(from: &Node, to: &Node) -> Option<Path> {
    from.mesh.peer(to.id).map(|peer| peer.path)
}

/// Sends one-byte frames containing `mark` until one arrives. Panics if none arrives `within` the
/// time limit.
pub(super) async fn assert_frames_pass(from: &Node, to: &mut Node, mark: u8, within: Duration) {
    let start = Instant::now();
    let send = async {
        loop {
            from.mesh.push(to.id, Bytes::from(vec![mark]));
            if let Ok(Some(frame)) = timeout(SEND_EVERY, to.frames.recv()).await
                && frame.from == from.id
                && frame.bytes[..] == [mark]
            {
                return;
            }
        }
    };
    timeout(within, send).await.unwrap_or_else(|_| panic!("nothing came within {within:?}"));
    println!("frames pass after {:?}", start.elapsed());
}
