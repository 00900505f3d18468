//! The source's side of the copy of an image between two nodes.

use peerage_access_proto::Caller;
use peerage_api::duplex::{Control, Message};
use peerage_api::guests::consoles::Channel;
use peerage_api::guests::images::{SendImage, UPLOAD_WINDOW_BYTES};
use peerage_api::{ApiError, ApiResult, ErrorCode};
use peerage_console::{MessageSocket, Traffic};
use peerage_vms::images::ImageSource;
use tokio::sync::Semaphore;
use tokio::task::yield_now;

use crate::api::failure::failed_error;
use crate::api::{Agent, DuplexClient, DuplexReply, Serve};

impl Serve<SendImage> for Agent {
    async fn serve(&self, caller: &Caller, request: SendImage) -> ApiResult<DuplexReply> {
        // This is no download for clients.
        if !matches!(caller, Caller::Forwarded(_)) {
            let message = "an image is only sent to other nodes: see `peerage image copy --help`";
            return Err(ApiError::new(ErrorCode::Forbidden, message));
        }
        self.visibility_filter(caller).authorize_use(request.storage.path())?;

        let agent = self.clone();
        Ok(DuplexReply {
            forwarded_to: None,
            traffic: Traffic::Bulk,
            run: Box::new(|client| Box::pin(run_sender(agent, request, client))),
        })
    }
}

async fn run_sender(agent: Agent, request: SendImage, client: DuplexClient) -> Option<Control> {
    let DuplexClient { socket, interrupted, .. } = client;
    let end = tokio::select! {
        end = send_chunks(&socket, agent.images.open(&request.storage, &request.name)) => end,
        error = interrupted => Err(error),
    };
    Some(match end {
        Ok(()) => Control::Exit { code: Some(0) },
        Err(error) => Control::Error(error),
    })
}

/// Sends the data that `opening` yields, and returns once the receiver has acknowledged all of it.
pub(in crate::api) async fn send_chunks(
    socket: &MessageSocket,
    opening: impl Future<Output = ApiResult<impl ImageSource>>,
) -> ApiResult<()> {
    // One permit stands for one byte. Sending uses permits up, and acknowledgements return them.
    let credit = Semaphore::new(UPLOAD_WINDOW_BYTES);
    let sending = async {
        let mut source = opening.await?;
        while let Some(chunk) = source.next_chunk().await? {
            take_credit(&credit, chunk.len()).await;
            socket.send(Message::Data(Channel::Main, chunk)).await;
            // A fast transfer must not delay the failure detector, which shares this thread.
            yield_now().await;
        }
        // The whole window is free once everything has been acknowledged.
        take_credit(&credit, UPLOAD_WINDOW_BYTES).await;
        Ok(())
    };
    let receiving = async {
        loop {
            match socket.receive().await {
                Ok(Message::Control(Control::Ack { bytes })) => {
                    let unacknowledged_bytes =
                        UPLOAD_WINDOW_BYTES.saturating_sub(credit.available_permits());
                    credit.add_permits(unacknowledged_bytes.min(bytes as usize));
                }
                Ok(_) => {}
                Err(error) => return failed_error(error),
            }
        }
    };
    tokio::select! {
        end = sending => end,
        error = receiving => Err(error),
    }
}

async fn take_credit(credit: &Semaphore, bytes: usize) {
    credit.acquire_many(bytes as u32).await.expect("it is never closed").forget();
}
