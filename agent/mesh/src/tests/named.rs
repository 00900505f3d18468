//! Dialling by host name, and addresses that several hosts share.

use super::*;

fn named_address(name: &str, node: &Node) -> Address {
    format!("{name}:{}", node.address().port()).parse().unwrap()
}

#[tokio::test(start_paused = true)]
async fn name_is_resolved_again_after_its_address_changes() {
    let (network, [a, b]) = start_members();
    network.names.set("b.lan", &["127.0.0.1"]);
    network.set_addresses(b.id, vec![named_address("b.lan", &b)]);
    with_timeout(a.mesh.connect(b.id)).await.unwrap();
    assert_eq!(a.mesh.peer(b.id).unwrap().path, Path::Direct(b.address()));

    // b restarts at another IP address with the same port, and its name is updated.
    let port = b.address().port();
    b.mesh.shutdown(CloseCode::Shutdown, "").await;
    drop(b);
    let b = network.start_node(2, (Ipv4Addr::new(127, 0, 0, 3), port).into(), 2);
    wait_until("a forgot b", || !a.mesh.is_connected(b.id)).await;
    network.names.set("b.lan", &["127.0.0.3"]);

    let found = async {
        while let Err(error) = a.mesh.connect(b.id).await {
            assert!(matches!(error, DialError::Unreachable { .. }), "{error}");
        }
    };
    timeout(2 * BOUND, found).await.unwrap();

    assert_eq!(a.mesh.peer(b.id).unwrap().path, Path::Direct(b.address()));
}

#[tokio::test(start_paused = true)]
async fn slow_lookup_does_not_delay_other_addresses() {
    let (network, [a, b]) = start_members();
    network.names.set_latency(Duration::from_secs(3600));
    network.set_addresses(b.id, vec![named_address("b.lan", &b), b.address().into()]);
    let before = Instant::now();
    with_timeout(a.mesh.connect(b.id)).await.unwrap();
    assert!(before.elapsed() < Duration::from_secs(1), "{:?}", before.elapsed());
    assert_eq!(a.mesh.peer(b.id).unwrap().path, Path::Direct(b.address()));
}

#[tokio::test(start_paused = true)]
async fn unresolvable_name_is_reported() {
    let (network, [a, b]) = start_members();
    network.set_addresses(b.id, vec![named_address("b.lan", &b)]);
    let error = with_timeout(a.mesh.connect(b.id)).await.unwrap_err();
    assert!(matches!(error, DialError::Unresolved(_)), "{error:?}");
    let message = error.to_string();
    assert!(message.starts_with("b.lan does not resolve: Name or service not known"), "{message}");
    assert!(message.contains("/etc/hosts"), "{message}");

    // With an additional unresponsive address, the error mentions both.
    let nowhere = SocketAddr::from((Ipv4Addr::new(127, 0, 0, 9), 9));
    network.faults.block_address(nowhere);
    network.set_addresses(b.id, vec![named_address("b.lan", &b), nowhere.into()]);
    let error = with_timeout(a.mesh.connect(b.id)).await.unwrap_err().to_string();
    assert!(
        error.contains("does not resolve") && error.contains("127.0.0.9:9 (silent)"),
        "{error}"
    );
}

#[tokio::test(start_paused = true)]
async fn joiner_dials_its_seed_by_name() {
    let (network, [seed]) = start_members();
    let joiner = network.start_non_member(9);
    // Nothing listens on the name's first address.
    network.names.set("seed.lan", &["127.0.0.9", "127.0.0.1"]);
    let silent = SocketAddr::from((Ipv4Addr::new(127, 0, 0, 9), seed.address().port()));
    network.faults.block_address(silent);
    let at = [named_address("seed.lan", &seed)];
    let connection = with_timeout(joiner.mesh.dial_join(seed.id, &at)).await.unwrap();
    assert_eq!(connection.remote_address(), seed.address());
    // The error names the host name behind each address.
    let error = with_timeout(joiner.mesh.dial_join(NodeId([3; 32]), &at)).await.unwrap_err();
    assert!(matches!(error, DialError::WrongKey { is_self: false, .. }), "{error}");
    network.names.set("other.lan", &["127.0.0.9"]);
    let at = [format!("other.lan:{}", silent.port()).parse().unwrap()];
    let error =
        with_timeout(joiner.mesh.dial_join(NodeId([3; 32]), &at)).await.unwrap_err().to_string();
    assert!(error.contains(&format!("{silent} of other.lan (silent)")), "{error}");
}

/// A host can have a member's address on a local bridge, so that the dial reaches the host itself.
/// That must not be reported as the member having a different key.
#[tokio::test(start_paused = true)]
async fn dial_reaching_own_host_is_not_reported_as_wrong_key() {
    let (network, [a, b]) = start_members();
    let nowhere = SocketAddr::from((Ipv4Addr::new(127, 0, 0, 9), 9));
    network.faults.block_address(nowhere);
    for addresses in [vec![a.address(), nowhere], vec![nowhere, a.address()]] {
        network.set_socket_addrs(b.id, addresses);
        let error = with_timeout(a.mesh.connect(b.id)).await.unwrap_err();
        let DialError::Unreachable { .. } = &error else { panic!("{error:?}") };
        let message = error.to_string();
        assert!(message.contains(&format!("{} (that address belongs to this host)", a.address())));
        assert!(message.contains("127.0.0.9:9 (silent)"), "{message}");
    }
    // If the dialling host's own address is the only one, the error reports just that.
    network.set_socket_addrs(b.id, vec![a.address()]);
    let error = with_timeout(a.mesh.connect(b.id)).await.unwrap_err();
    assert!(matches!(error, DialError::WrongKey { is_self: true, .. }), "{error:?}");
    assert_eq!(error.to_string(), "that address belongs to this host");
    // If another host responds at one of the addresses, the error reports that.
    let c = network.start_member(3);
    network.set_socket_addrs(b.id, vec![c.address(), a.address()]);
    let error = with_timeout(a.mesh.connect(b.id)).await.unwrap_err();
    assert!(matches!(error, DialError::WrongKey { is_self: false, .. }), "{error:?}");
}
