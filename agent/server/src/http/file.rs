//! File downloads, streamed in chunks at the client's pace.

use std::fs::File;
use std::io::{self, Read as _};

use axum::body::{Body, Bytes};
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_LENGTH, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use futures_util::stream;
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::spawn_blocking;

use crate::api::FileSent;

/// The content type of a download.
pub(super) const FILE: &str = "application/octet-stream";

/// Chunk size in bytes, which is all that is in memory per download.
const PIECE_BYTES: usize = 64 * 1024;

/// Returns a response that streams the file as an attachment.
pub fn file(FileSent { name, file, bytes, turn }: FileSent) -> Response {
    let headers = [
        (CONTENT_TYPE, FILE.to_owned()),
        (CONTENT_LENGTH, bytes.to_string()),
        (CONTENT_DISPOSITION, format!("attachment; filename=\"{name}\"")),
    ];
    let pieces = stream::try_unfold((file, turn), next);
    (headers, Body::from_stream(pieces)).into_response()
}

type Reading = (File, OwnedSemaphorePermit);

/// Reads the next chunk on a blocking thread.
async fn next((mut file, turn): Reading) -> io::Result<Option<(Bytes, Reading)>> {
    let reading = spawn_blocking(move || {
        let mut piece = vec![0; PIECE_BYTES];
        let length = file.read(&mut piece)?;
        piece.truncate(length);
        Ok::<_, io::Error>((piece, file))
    });
    let (piece, file) = reading.await.map_err(io::Error::other)??;
    Ok((!piece.is_empty()).then(|| (piece.into(), (file, turn))))
}
