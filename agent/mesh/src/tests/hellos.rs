//! The hello exchange: peer authentication and clock offset measurement.

use super::*;

#[tokio::test(start_paused = true)]
async fn clock_offset_is_measured_on_both_sides() {
    let (_network, [a, b]) = start_members();
    b.gate.modify_hello(|hello| hello.wall_ms += 5000);
    a.connect_to(&b).await;
    let ahead = a.mesh.peer(b.id).unwrap().clock_ahead_ms.unwrap();
    let behind = b.mesh.peer(a.id).unwrap().clock_ahead_ms.unwrap();
    assert!((4000..=6000).contains(&ahead), "{ahead}");
    assert!((-6000..=-4000).contains(&behind), "{behind}");
}

/// A joining node delays incoming hellos. The delay must not be mistaken for clock skew.
#[tokio::test(start_paused = true)]
async fn delayed_hello_gives_no_clock_sample() {
    let (_network, [a, b]) = start_members();
    *b.gate.hello_delay.lock().unwrap() = Duration::from_millis(1500);
    a.connect_to(&b).await;
    assert_eq!(a.mesh.peer(b.id).unwrap().clock_ahead_ms, None);
    assert_eq!(b.mesh.peer(a.id).unwrap().clock_ahead_ms, None);
}

#[tokio::test(start_paused = true)]
async fn non_member_is_rejected_and_its_data_dropped() {
    let (network, [mut a]) = start_members();
    let non_member = network.start_non_member(9);

    let error = with_timeout(non_member.mesh.connect(a.id)).await.unwrap_err();
    let DialError::Refused(refusal) = error else { panic!("{error:?}") };
    assert_eq!(
        (refusal.code, refusal.message.as_str()),
        (RefusalCode::NotMember, "not in the roster")
    );
    assert_eq!(refusal.evidence, vec![ByteBuf::from(b"evidence".to_vec())]);
    assert_eq!(*non_member.gate.refusals.lock().unwrap(), vec![(a.id, refusal)]);

    // The non-member now sends data without waiting for the response.
    let connection = non_member.connect_without_hello(&a).await;
    connection.send_datagram(Bytes::from_static(b"early")).unwrap();
    let hello = non_member.gate.hello().unwrap().encode();
    let (mut send, _recv) = connection.open_bi().await.unwrap();
    write_frame(&mut send, &hello, usize::MAX).await.unwrap();
    // A caller cannot open more streams until it is accepted, which never happens here.
    assert!(with_timeout(connection.open_uni()).await.is_err());
    assert!(with_timeout(connection.open_bi()).await.is_err());
    assert_eq!(wait_for_close_code(&connection).await, CloseCode::Refused);
    assert!(!a.mesh.is_connected(non_member.id));
    assert!(a.datagrams.try_recv().is_err());
    assert!(a.messages.try_recv().is_err());
    assert!(a.sessions.try_recv().is_err());
    assert_eq!(a.mesh.totals().refused, 2);
}

#[tokio::test(start_paused = true)]
async fn missing_or_malformed_hello_closes_the_connection() {
    let (_network, [a, b]) = start_members();
    let silent = b.connect_without_hello(&a).await;
    let claims = b.connect_without_hello(&a).await;
    let (mut send, _recv) = claims.open_bi().await.unwrap();
    send.write_all(&[0xff; 8]).await.unwrap();
    assert_eq!(wait_for_close_code(&claims).await, CloseCode::Protocol);
    let babbles = b.connect_without_hello(&a).await;
    let (mut send, mut recv) = babbles.open_bi().await.unwrap();
    write_frame(&mut send, b"hi", 100).await.unwrap();
    let answer = with_timeout(read_frame(&mut recv, 1000)).await.unwrap().unwrap();
    let answer = peerage_cluster::wire::HelloResponse::decode(&answer).unwrap();
    let peerage_cluster::wire::HelloResponse::Refusal(refusal) = answer else {
        panic!("{answer:?}")
    };
    assert_eq!(refusal.code, RefusalCode::Malformed);
    drop(recv);
    assert_eq!(wait_for_close_code(&babbles).await, CloseCode::Refused);
    assert_eq!(wait_for_close_code(&silent).await, CloseCode::TooSlow);
    assert!(!a.mesh.is_connected(b.id));
}

#[tokio::test(start_paused = true)]
async fn connection_closed_during_the_hello_reports_the_reason() {
    let (_network, [a, b]) = start_members();
    *b.gate.hello_delay.lock().unwrap() = BOUND;
    let close_during_hello = async {
        wait_until("b reads the hello", || b.gate.hellos_read.load(Ordering::Relaxed) > 0).await;
        b.mesh.pool.dialler.endpoint.close(CloseCode::Shutdown.number().into(), b"two\nlines");
    };
    let (dialled, ()) = tokio::join!(with_timeout(a.mesh.connect(b.id)), close_during_hello);
    let error = dialled.unwrap_err().to_string();
    let code = CloseCode::Shutdown;
    assert_eq!(error, format!("it is reachable, but closed by the peer: {code} \"two\\nlines\""));
}

#[tokio::test(start_paused = true)]
async fn other_cluster_and_standalone_nodes_are_rejected() {
    let (network, [a, b]) = start_members();
    let refused_with =
        async |from: &Node, to: &Node| match with_timeout(from.mesh.connect(to.id)).await {
            Err(DialError::Refused(refusal)) => refusal.code,
            other => panic!("{other:?}"),
        };
    b.gate.modify_hello(|hello| hello.datacenter = DataCenterId([8; 16]));
    assert_eq!(refused_with(&a, &b).await, RefusalCode::WrongDataCenter);
    assert_eq!(refused_with(&b, &a).await, RefusalCode::WrongDataCenter);

    *b.gate.hello.lock().unwrap() = None;
    assert_eq!(refused_with(&a, &b).await, RefusalCode::Standalone);
    assert!(matches!(with_timeout(b.mesh.connect(a.id)).await, Err(DialError::Standalone)));

    let c = network.start_member(3);
    c.gate.modify_hello(|hello| hello.wire_version = 0);
    assert_eq!(refused_with(&c, &a).await, RefusalCode::Version);
    assert!(
        matches!(with_timeout(a.mesh.connect(c.id)).await, Err(DialError::RefusedHere(refusal))
        if refusal.code == RefusalCode::Version)
    );

    let of_0_3 = network.start_member(4);
    of_0_3.gate.modify_hello(|hello| hello.version = Some("0.3.0".into()));
    assert_eq!(refused_with(&of_0_3, &a).await, RefusalCode::Version);
}
