//! Bulk connections.

use super::*;

#[tokio::test(start_paused = true)]
async fn bulk_connection_is_separate_from_the_pooled_one() {
    let network = TestMeshNetwork::start();
    let a = network.start_member(1);
    let mut b = network.start_member(2);
    with_timeout(a.mesh.connect(b.id)).await.unwrap();
    let dialled = with_timeout(a.mesh.dial_bulk(b.id, BulkRoute::Direct)).await.unwrap();
    let accepted = with_timeout(b.bulk.recv()).await.unwrap();
    assert_eq!(accepted.peer, a.id);

    // The receiver reads nothing, so this needs the window of a bulk connection.
    let (mut send, _recv) = dialled.connection.open_bi().await.unwrap();
    with_timeout(send.write_all(&vec![0; 3 << 20])).await.unwrap();
    dialled.connection.close(0u32.into(), b"");
    with_timeout(accepted.connection.closed()).await;
    assert!(a.mesh.is_connected(b.id) && b.mesh.is_connected(a.id));
}

#[tokio::test(start_paused = true)]
async fn bulk_connection_needs_a_member_and_a_permitted_address() {
    let network = TestMeshNetwork::start();
    let mut a = network.start_member(1);
    let b = network.start_member(2);
    let non_member = network.start_non_member(9);
    let error = with_timeout(non_member.mesh.dial_bulk(a.id, BulkRoute::Direct)).await.unwrap_err();
    assert!(matches!(error, DialError::Refused(_)), "{error:?}");

    with_timeout(b.mesh.connect(a.id)).await.unwrap();
    let elsewhere = [non_member.address().into()];
    let error =
        with_timeout(b.mesh.dial_bulk(a.id, BulkRoute::Only(&elsewhere))).await.unwrap_err();
    assert!(!error.is_unknown_protocol() && a.bulk.try_recv().is_err(), "{error:?}");
}

/// A release rejects the bulk protocol as this version rejects another.
#[tokio::test(start_paused = true)]
async fn unknown_protocol_is_distinguished_from_an_unreachable_node() {
    let network = TestMeshNetwork::start();
    let a = network.start_member(1);
    let b = network.start_member(2);
    let addresses = [b.address().into()];
    let dial = a.mesh.pool.dialler.race_addresses(b.id, b"peerage-later", &addresses);
    assert!(with_timeout(dial).await.unwrap_err().is_unknown_protocol());
}
