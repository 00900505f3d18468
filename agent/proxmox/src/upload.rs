//! The upload of an image, as a multipart form whose file comes last.

use std::time::Duration;

use axum::body::Body;
use axum::http::StatusCode;
use futures_util::{StreamExt as _, stream};
use multer::{Constraints, Multipart, SizeLimit};
use peerage_api::guests::images::UploadImage;
use peerage_api::{ApiError, ErrorCode};
use tokio::time::timeout;

use crate::call::{Call, Data};
use crate::error::{Error, Result};
use crate::storage::{storage_id, take_checksum};
use crate::tasks::Subject;

/// How long a client may send nothing.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

const FILE_FIELD: &str = "filename";
const TEXT_BYTES_MAX: u64 = 1024;
/// The parser buffers all that precedes the file's data, so this limits its memory.
const HEAD_BYTES_MAX: usize = 1 << 20;

pub(crate) async fn upload(mut call: Call, content_type: &str, body: Body) -> Result<Data> {
    let node = call.node()?.name;
    let storage: String = call.params.require("storage")?;
    let mut request = UploadImage {
        node: Some(node.clone()),
        storage: storage_id(&storage)?,
        name: String::new(),
        size: None,
        sha256: None,
        checksum: None,
        file_name: None,
        // As in Proxmox VE. An image that a guest depends on is never replaced.
        replace: Some(true),
    };
    call.authorize(&request)?;

    let (has_file, mut file_has_begun) = tokio::sync::watch::channel(false);
    let mut head_bytes = 0;
    let chunks = stream::unfold(body.into_data_stream(), |mut data| async {
        // The parser reads for as long as data is ready, so it must be interrupted to hand any on.
        tokio::task::yield_now().await;
        let chunk = match timeout(STALL_TIMEOUT, data.next()).await {
            Ok(chunk) => chunk?.map_err(|error| error.to_string()),
            Err(_) => Err("the client has stopped sending".to_owned()),
        };
        Some((chunk, data))
    });
    let chunks = chunks.map(move |chunk| {
        if head_bytes > HEAD_BYTES_MAX && !*file_has_begun.borrow_and_update() {
            return Err("no file follows the fields".to_owned());
        }
        head_bytes += chunk.as_ref().map_or(0, |bytes| bytes.len());
        chunk
    });
    let limits = SizeLimit::new().per_field(TEXT_BYTES_MAX).for_field(FILE_FIELD, u64::MAX);
    let boundary = multer::parse_boundary(content_type).map_err(malformed)?;
    let mut form =
        Multipart::with_constraints(chunks, boundary, Constraints::new().size_limit(limits));

    while let Some(field) = form.next_field().await.map_err(malformed)? {
        let name = field.name().unwrap_or_default().to_owned();
        let Some(file_name) = field.file_name().filter(|_| name == FILE_FIELD) else {
            call.params.0.insert(name, field.text().await.map_err(malformed)?);
            continue;
        };
        has_file.send_replace(true);
        file_name.clone_into(&mut request.name);
        request.checksum = take_checksum(&mut call.params)?;
        let data = field.map(|chunk| {
            chunk.map_err(|error| ApiError::new(ErrorCode::BadRequest, malformed(error).message))
        });
        call.agent.upload_image(&call.caller, request, data).await?;
        return call
            .start(Subject::of_storage("imgcopy", &node, &storage), |_| async { Ok(()) })
            .upid()
            .await;
    }
    Err(Error::at(FILE_FIELD, "the form has no file"))
}

fn malformed(error: multer::Error) -> Error {
    Error::new(StatusCode::BAD_REQUEST, format!("the upload is incomplete or malformed: {error}"))
}
