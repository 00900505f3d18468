//! File downloads, streamed in chunks at the client's pace.

use std::fs::File;
use std::io::{self, Read as _};

use axum::body::{Body, Bytes};
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_LENGTH, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use futures_util::stream;
use peerage_base::task::spawn_blocking;
use tokio::sync::OwnedSemaphorePermit;

use crate::api::FileDownload;

/// The content type of a download.
pub(super) const OCTET_STREAM: &str = "application/octet-stream";

/// Size of a download chunk, in bytes. Only one chunk per download is in memory at a time.
const CHUNK_BYTES: usize = 64 * 1024;

/// Returns a response that streams the file as an attachment.
pub fn file_download_response(
    FileDownload { name, file, bytes, turn: permit }: FileDownload,
) -> Response {
    let headers = [
        (CONTENT_TYPE, OCTET_STREAM.to_owned()),
        (CONTENT_LENGTH, bytes.to_string()),
        (CONTENT_DISPOSITION, format!("attachment; filename=\"{name}\"")),
    ];
    let chunks = stream::try_unfold((file, permit), read_chunk);
    (headers, Body::from_stream(chunks)).into_response()
}

type ReadState = (File, OwnedSemaphorePermit);

/// Reads the next chunk on a blocking thread.
async fn read_chunk((mut file, permit): ReadState) -> io::Result<Option<(Bytes, ReadState)>> {
    let reading = spawn_blocking(move || {
        let mut chunk = vec![0; CHUNK_BYTES];
        let length = file.read(&mut chunk)?;
        chunk.truncate(length);
        Ok::<_, io::Error>((chunk, file))
    });
    let (chunk, file) = reading.await.map_err(io::Error::other)??;
    Ok((!chunk.is_empty()).then(|| (chunk.into(), (file, permit))))
}
