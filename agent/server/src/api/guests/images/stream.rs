//! Uploads an image from a stream within this process, through the same session as any client.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use peerage_access_proto::Caller;
use peerage_api::ApiResult;
use peerage_api::duplex::{Control, Message};
use peerage_api::guests::consoles::Channel;
use peerage_api::guests::images::{UPLOAD_CHUNK_BYTES, UPLOAD_WINDOW_BYTES, UploadImage};
use peerage_console::{MessageSocket, Role};
use tokio::sync::Semaphore;

use crate::api::{Agent, DuplexClient};

impl Agent {
    /// Authorizes an upload, and returns once `data` is stored as an image.
    ///
    /// # Errors
    /// Any error of the authorization, of the stream or of the upload.
    pub async fn upload_image(
        &self,
        caller: &Caller,
        request: UploadImage,
        data: impl Stream<Item = ApiResult<Bytes>>,
    ) -> ApiResult<()> {
        let reply = self.serve_authorized(caller, request).await?;
        let (near, far) = tokio::io::duplex(UPLOAD_WINDOW_BYTES);
        let client = MessageSocket::for_traffic(near, Role::Client, reply.traffic).await;
        let session = (reply.run)(DuplexClient {
            socket: Arc::new(MessageSocket::for_traffic(far, Role::Server, reply.traffic).await),
            interrupted: Box::pin(pending()),
            record_activity: Box::new(|| {}),
        });

        let credit = Semaphore::new(UPLOAD_WINDOW_BYTES);
        let sending = async {
            let mut data = pin!(data);
            while let Some(mut rest) = data.next().await.transpose()? {
                while !rest.is_empty() {
                    let chunk = rest.split_to(rest.len().min(UPLOAD_CHUNK_BYTES));
                    credit
                        .acquire_many(chunk.len() as u32)
                        .await
                        .expect("it is never closed")
                        .forget();
                    client.send(Message::Data(Channel::Main, chunk)).await;
                }
            }
            client.send(Control::Eof).await;
            ApiResult::Ok(())
        };
        let acknowledging = async {
            while let Ok(message) = client.receive().await {
                if let Message::Control(Control::Ack { bytes }) = message {
                    credit.add_permits(bytes as usize);
                }
            }
            pending().await
        };
        tokio::select! {
            end = session => match end {
                Some(Control::Error(error)) => Err(error),
                _ => Ok(()),
            },
            Err(error) = sending => Err(error),
            never = acknowledging => never,
        }
    }
}
