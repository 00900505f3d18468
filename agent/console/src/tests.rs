//! Flow control and keepalives, in virtual time.

use std::time::Duration;

use bytes::Bytes;
use peerage_api::duplex::{Control, Message, ProtocolError, WINDOW_BYTES};
use peerage_guest::console::{Channel, TerminalSize};
use tokio::io::AsyncWriteExt as _;
use tokio::time::timeout;

use super::{CHUNK_BYTES, Endpoint, MessageSocket, RelayEnd, Role, SocketError, relay};

const HOUR: Duration = Duration::from_secs(3600);

/// Returns the client's and the server's side of a hop with large buffers.
async fn socket_pair() -> (MessageSocket, MessageSocket) {
    let (client, server) = tokio::io::duplex(16 * WINDOW_BYTES);
    (MessageSocket::new(client, Role::Client).await, MessageSocket::new(server, Role::Server).await)
}

fn data(length: usize) -> Message {
    Message::Data(Channel::Main, vec![b'y'; length].into())
}

#[tokio::test(start_paused = true)]
async fn flood_stops_at_the_window() {
    let (client, server) = socket_pair().await;
    let flood = Bytes::from(vec![0; 8 * WINDOW_BYTES]);
    assert!(timeout(HOUR, Endpoint::new(&server).write(Channel::Main, flood)).await.is_err());
    let mut received = 0;
    while let Ok(Ok(Message::Data(_, data))) = timeout(HOUR, client.receive()).await {
        received += data.len();
    }
    assert_eq!(received, WINDOW_BYTES);
}

#[tokio::test(start_paused = true)]
async fn unread_data_delays_no_control_and_is_bounded() {
    let (client, server) = socket_pair().await;
    let endpoint = Endpoint::new(&server);
    let resize = Control::Resize(TerminalSize::default());
    for message in [data(WINDOW_BYTES), resize.clone().into(), data(1)] {
        client.send(message).await;
    }
    assert_eq!(endpoint.next_control().await, Ok(resize));
    assert_eq!(endpoint.next_control().await, Err(ProtocolError::Window.into()));
}

#[tokio::test(start_paused = true)]
async fn relay_rejects_an_ack_of_output_that_was_not_sent() {
    let (client, near) = socket_pair().await;
    let (far, _guest) = socket_pair().await;
    client.send(Control::Ack { bytes: 1 }).await;
    assert_eq!(
        relay(&near, &far, |_| {}, |_| {}).await,
        RelayEnd::Client(ProtocolError::Window.into())
    );
}

#[tokio::test(start_paused = true)]
async fn relay_yields_to_other_tasks_after_each_message() {
    let (client, near) = socket_pair().await;
    let (far, guest) = socket_pair().await;
    for _ in 0..8 {
        guest.send(data(CHUNK_BYTES)).await;
    }
    assert_eq!(futures_util::FutureExt::now_or_never(relay(&near, &far, |_| {}, |_| {})), None);
    assert_eq!(client.receive().await, Ok(data(CHUNK_BYTES)));
    assert!(timeout(HOUR, client.receive()).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn idle_hop_stays_open_until_its_peer_falls_silent() {
    let (client, server) = socket_pair().await;
    let client = client.with_timeout();
    let server = server.with_timeout();
    tokio::select! {
        _ = timeout(HOUR, server.send_keepalives()) => {}
        end = client.receive() => panic!("{end:?}"),
        end = server.receive() => panic!("{end:?}"),
    }
    assert_eq!(client.receive().await, Err(SocketError::TimedOut));
    assert_eq!(server.receive().await, Err(SocketError::TimedOut));
}

#[tokio::test]
async fn fragments_are_one_message() {
    let (mut client, server) = tokio::io::duplex(64);
    // A binary frame and its continuation, each masked with zeros.
    client.write_all(b"\x02\x82\0\0\0\0\0y\x80\x82\0\0\0\0yy").await.unwrap();
    assert_eq!(MessageSocket::new(server, Role::Server).await.receive().await, Ok(data(3)));
}
