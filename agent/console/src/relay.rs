//! Relays a console's messages through an agent, one at a time in each direction.

use std::sync::atomic::{AtomicUsize, Ordering};

use peerage_api::ApiError;
use peerage_api::duplex::{Control, Message, ProtocolError};
use tokio::task::yield_now;

use super::socket::{MessageSocket, SocketError};

/// How a relayed console has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RelayEnd {
    /// The console has ended, with the exit code of its command.
    Exit(Option<u8>),
    /// The console has reported an error.
    Error(ApiError),
    /// The client's socket has ended.
    Client(SocketError),
    /// The socket towards the guest has ended without a last message.
    Upstream(SocketError),
}

/// Relays until the console ends. The last message is returned, not sent. The two functions see
/// the other control messages of each side.
pub async fn relay(
    client: &MessageSocket,
    upstream: &MessageSocket,
    mut on_client_control: impl FnMut(&Control),
    mut on_upstream_control: impl FnMut(&mut Control),
) -> RelayEnd {
    // A client that acknowledged output without reading it could fill the mesh's buffers.
    let unacknowledged = AtomicUsize::new(0);
    let input = async {
        loop {
            let message = match client.receive().await {
                Ok(message) => message,
                Err(error) => return RelayEnd::Client(error),
            };
            match &message {
                &Message::Control(Control::Ack { bytes }) => {
                    if unacknowledged.fetch_sub(bytes as usize, Ordering::Relaxed) < bytes as usize
                    {
                        return RelayEnd::Client(ProtocolError::Window.into());
                    }
                }
                Message::Control(control) => on_client_control(control),
                Message::Data(..) => {}
            }
            forward(upstream, message).await;
        }
    };
    let output = async {
        loop {
            let mut message = match upstream.receive().await {
                Ok(Message::Control(Control::Exit { code })) => return RelayEnd::Exit(code),
                Ok(Message::Control(Control::Error(error))) => return RelayEnd::Error(error),
                Ok(message) => message,
                Err(error) => return RelayEnd::Upstream(error),
            };
            match &mut message {
                Message::Data(_, data) => {
                    unacknowledged.fetch_add(data.len(), Ordering::Relaxed);
                }
                Message::Control(control) => on_upstream_control(control),
            }
            forward(client, message).await;
        }
    };
    tokio::select! {
        end = input => end,
        end = output => end,
    }
}

async fn forward(socket: &MessageSocket, message: Message) {
    socket.send(message).await;
    // The agent has one thread, on which a flood must not delay the failure detector.
    yield_now().await;
}
