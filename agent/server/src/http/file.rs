//! A file as an answer: read piece by piece, as its reader takes it.

use std::fs::File;
use std::io::{self, Read as _};

use axum::body::{Body, Bytes};
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_LENGTH, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use futures_util::stream;
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::spawn_blocking;

use crate::api::FileSent;

/// The kind of such an answer.
pub(super) const FILE: &str = "application/octet-stream";

/// How much of a file is in memory for each reader.
const PIECE_BYTES: usize = 64 * 1024;

/// The response with this file, which a browser saves.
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

/// The next piece, read on a thread that may wait for the disk.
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
