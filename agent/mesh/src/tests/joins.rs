//! Connections on the join protocol.

use super::*;
use crate::preauth::UNVERIFIED_JOINS_MAX;

#[tokio::test(start_paused = true)]
async fn join_connections_are_isolated_and_limited() {
    let (network, [mut seed]) = start_members();
    let joiner = network.start_non_member(9);
    *joiner.gate.hello.lock().unwrap() = None;
    let at = [seed.address().into()];
    let wrong = with_timeout(joiner.mesh.dial_join(NodeId([3; 32]), &at)).await.unwrap_err();
    assert!(matches!(wrong, DialError::WrongKey { found, .. } if found == seed.id));

    let mut held = Vec::new();
    for _ in 0..UNVERIFIED_JOINS_MAX {
        let connection = with_timeout(joiner.mesh.dial_join(seed.id, &at)).await.unwrap();
        let join = with_timeout(seed.joins.recv()).await.unwrap();
        assert_eq!((join.peer, join.remote), (joiner.id, joiner.address()));
        assert!(joining_binding(&connection).is_some());
        assert_eq!(joining_binding(&connection), joining_binding(&join.connection));
        held.push((connection, join));
    }
    assert_ne!(joining_binding(&held[0].0), joining_binding(&held[1].0));
    let (connection, join) = held.last().unwrap();
    connection.send_datagram(Bytes::from_static(b"sneaky")).unwrap();
    let (mut stream, _) = connection.open_bi().await.unwrap();
    stream.write_all(&[StreamKind::Vitals.byte(), 1]).await.unwrap();
    stream.finish().unwrap();
    let (_, mut at_seed) = with_timeout(join.connection.accept_bi()).await.unwrap();
    assert_eq!(
        with_timeout(at_seed.read_to_end(10)).await.unwrap(),
        [StreamKind::Vitals.byte(), 1]
    );
    assert!(seed.messages.try_recv().is_err() && seed.datagrams.try_recv().is_err());
    assert!(!seed.mesh.is_connected(joiner.id));

    let many = with_timeout(joiner.mesh.dial_join(seed.id, &at)).await.unwrap();
    assert_eq!(wait_for_close_code(&many).await, CloseCode::Busy);
    // Closing one join connection frees its slot for a new one.
    held.pop().unwrap().1.connection.close(CloseCode::Done.number().into(), b"");
    with_timeout(async {
        loop {
            let next = joiner.mesh.dial_join(seed.id, &at).await.unwrap();
            if timeout(Duration::from_millis(50), next.closed()).await.is_err() {
                break;
            }
        }
    })
    .await;
    let back =
        with_timeout(seed.mesh.dial_join(joiner.id, &[joiner.address().into()])).await.unwrap();
    assert_eq!(tls::peer_node_id(&back), Some(joiner.id));
}
