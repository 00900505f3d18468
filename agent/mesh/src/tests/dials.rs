//! Dialling: key checks, concurrency limits and backoff.

use peerage_cluster::mesh::{BACKOFF_MAX, BACKOFF_MIN, DIAL_TIMEOUT};

use super::*;

#[tokio::test(start_paused = true)]
async fn wrong_key_is_rejected_in_the_handshake() {
    let (network, [a, b, c]) = start_members();
    let address = c.address();
    network.set_socket_addrs(b.id, vec![address]);
    let error = with_timeout(a.mesh.connect(b.id)).await.unwrap_err();
    let DialError::WrongKey { at, found, .. } = error else { panic!("{error:?}") };
    assert_eq!((at, found), (Path::Direct(address), c.id));
    assert_eq!(c.mesh.totals().connections, 0);

    // A correct second address is still tried after the wrong one.
    network.set_socket_addrs(b.id, vec![address, b.address()]);
    with_timeout(a.mesh.connect(b.id)).await.unwrap();
    assert_eq!(a.mesh.peer(b.id).unwrap().path, Path::Direct(b.address()));
}

#[tokio::test(start_paused = true)]
async fn dial_ends_when_the_node_connects() {
    let (network, [a, b]) = start_members();
    let silent = std::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    network.set_socket_addrs(b.id, vec![silent.local_addr().unwrap()]);
    let running_dials = || crate::pool::DIALS_MAX - a.mesh.pool.dials.available_permits();
    a.mesh.connect_in_background(b.id);
    wait_until("a dials", || running_dials() == 1).await;
    with_timeout(b.mesh.connect(a.id)).await.unwrap();
    wait_until("a is connected", || a.mesh.is_connected(b.id)).await;
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
    assert_eq!(running_dials(), 0);
}

#[tokio::test(start_paused = true)]
async fn slow_host_limits_concurrent_dials() {
    let (network, [a]) = start_members();
    // This socket is never read, so dials to it hang.
    let silent = std::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let others: Vec<NodeId> = (10..20).map(|n| Keypair::from_seed([n; 32]).node_id()).collect();
    a.mesh.slow_down(7);
    for other in &others {
        network.set_socket_addrs(*other, vec![silent.local_addr().unwrap()]);
        a.mesh.send_datagram(*other, Bytes::from_static(b"is anybody there?"));
    }
    let dials = || a.mesh.totals().dials;
    wait_until("two are dialled", || dials() == 2).await;
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
    assert_eq!(dials(), 2, "the others wait");
    let began = Instant::now();
    wait_until("the hanging dials release permits for two more", || dials() == 4).await;
    a.mesh.slow_down(1);
    wait_until("and all that wait go on once it is on time", || dials() == 10).await;
    assert!(began.elapsed() < DIAL_TIMEOUT, "not only when the first had failed");
}

#[tokio::test(start_paused = true)]
async fn backoff_grows_and_is_reset_by_a_connection() {
    let (network, [mut a, b, other]) = start_members();
    // Pointing b's address at a node with another key makes each dial fail at once, without a
    // timeout.
    network.set_socket_addrs(b.id, vec![other.address()]);
    let mut longest = Vec::new();
    for _ in 0..4 {
        let wait = with_timeout(async {
            loop {
                match a.mesh.open(b.id, StreamKind::Sync).await {
                    Err(DialError::WrongKey { .. }) => continue,
                    Err(DialError::Resting { wait, last }) => {
                        assert!(matches!(*last, DialError::WrongKey { .. }));
                        return wait;
                    }
                    other => panic!("{other:?}"),
                }
            }
        })
        .await;
        longest.push(wait);
        a.mesh.send_datagram(b.id, Bytes::from_static(b"dropped, not kept for later"));
        tokio::time::sleep(wait).await;
    }
    assert!(longest[0] <= BACKOFF_MIN && longest[3] > 2 * BACKOFF_MIN, "{longest:?}");
    assert!(longest.iter().all(|wait| *wait <= BACKOFF_MAX));
    assert_eq!(a.mesh.totals().datagrams_dropped, 4);
    assert!(
        matches!(a.events.try_recv(), Ok(Event::Unreachable { addresses, error: DialError::WrongKey { .. }, .. })
        if addresses == [other.address().into()])
    );

    // An explicit connect skips the backoff.
    network.set_socket_addrs(b.id, vec![b.address()]);
    let _ = a.mesh.open(b.id, StreamKind::Sync).await;
    with_timeout(a.mesh.connect(b.id)).await.unwrap();

    // An inbound connection from the node also ends the backoff.
    let c = network.start_member(4);
    network.set_socket_addrs(c.id, vec![other.address()]);
    with_timeout(async {
        loop {
            match a.mesh.open(c.id, StreamKind::Sync).await {
                Err(DialError::Resting { wait, .. }) if wait > 3 * BACKOFF_MIN => break,
                Err(DialError::Resting { wait, .. }) => tokio::time::sleep(wait).await,
                _ => {}
            }
        }
    })
    .await;
    network.set_socket_addrs(c.id, vec![c.address()]);
    c.connect_to(&a).await;
    a.mesh.close(c.id, CloseCode::Done, "");
    wait_until("a forgets c", || !a.mesh.is_connected(c.id)).await;
    with_timeout(a.mesh.open(c.id, StreamKind::Sync)).await.unwrap();
}

/// A dial that started while a member was down can fail after the member has restarted. The member
/// must not be reported as unreachable because of that.
#[tokio::test(start_paused = true)]
async fn dial_started_before_a_restart_is_retried() {
    let (network, [mut a, b]) = start_members();
    let silent = std::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let dead = Keypair::from_seed([3; 32]).node_id();
    for node in [b.id, dead] {
        network.set_socket_addrs(node, vec![silent.local_addr().unwrap()]);
        a.mesh.connect_in_background(node);
    }
    wait_until("both are dialled", || a.mesh.totals().dials == 2).await;

    network.set_socket_addrs(b.id, vec![b.address()]);
    a.mesh.reset_backoff(b.id);
    a.mesh.reset_backoff(dead);

    let first = with_timeout(a.events.recv()).await.unwrap();
    assert!(matches!(first, Event::Connected { peer, .. } if peer == b.id), "{first:?}");
    let second = with_timeout(a.events.recv()).await.unwrap();
    assert!(matches!(second, Event::Unreachable { peer, .. } if peer == dead), "{second:?}");
    assert_eq!(a.mesh.totals().dials, 4, "each was dialled once more, and no more");
}

#[tokio::test(start_paused = true)]
async fn dual_stack_socket_reports_ipv4_addresses() {
    let network = TestMeshNetwork::start();
    let a = network.start_node(1, (Ipv6Addr::UNSPECIFIED, 0).into(), 1);
    let b = network.start_node(2, (Ipv6Addr::UNSPECIFIED, 0).into(), 1);
    let port = b.mesh.local_address().unwrap().port();
    let known = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    network.set_socket_addrs(b.id, vec![known]);
    with_timeout(a.mesh.connect(b.id)).await.unwrap();
    assert_eq!(a.mesh.peer(b.id).unwrap().path, Path::Direct(known));
}

#[tokio::test(start_paused = true)]
async fn dial_to_self_or_unknown_node_fails() {
    let (_network, [a]) = start_members();
    assert!(matches!(with_timeout(a.mesh.connect(a.id)).await, Err(DialError::Own)));
    let unknown = NodeId([9; 32]);
    assert!(matches!(with_timeout(a.mesh.connect(unknown)).await, Err(DialError::NoAddress)));
    a.mesh.send_datagram(a.id, Bytes::from_static(b"me"));
    assert_eq!(a.mesh.totals().datagrams_dropped, 1);
}
