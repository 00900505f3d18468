//! Finds the checksum that a file must have: in the request, or in a checksum file on a server.

use peerage_api::guests::images::{CHECKSUM_FILE_BYTES_MAX, Checksum};
use peerage_api::{ApiError, ErrorCode};
use peerage_egress::{DownloadRules, DownloadUrl, Egress};
use peerage_types::text::decode_text;
use tokio::time::timeout;

use super::bad_request;
use super::source::{ImageSource as _, download_error};
use super::writer::{STALL_TIMEOUT, stall_error};

/// Where the expected checksum comes from.
pub(super) enum ChecksumSource {
    /// The request has it, or has none.
    Known(Option<Checksum>),
    /// A checksum file lists it under this name.
    File { url: DownloadUrl, file_name: String },
}

impl ChecksumSource {
    /// Parses the two fields of a request. `file_name` is the name of the file as it was shipped.
    /// Either field holds a checksum, the text of a checksum file, or the URL of such a file.
    pub(super) fn parse(
        sha256: Option<String>,
        checksum: Option<String>,
        file_name: &str,
    ) -> Result<Self, ApiError> {
        let text = match (sha256, checksum) {
            (None, None) => return Ok(Self::Known(None)),
            (Some(text), None) | (None, Some(text)) => text,
            (Some(_), Some(_)) => {
                let message = "give either sha256 or checksum, not both";
                return Err(ApiError::new(ErrorCode::BadRequest, message));
            }
        };

        let text = text.trim();
        let checksum = if text.contains(char::is_whitespace) {
            Checksum::find_in_file(text, file_name)
        } else if text.contains("://") {
            let url = DownloadUrl::parse(text).map_err(bad_request)?;
            return Ok(Self::File { url, file_name: file_name.to_owned() });
        } else {
            text.parse()
        };
        Ok(Self::Known(Some(checksum.map_err(bad_request)?)))
    }

    /// Returns the checksum, after downloading its file if necessary.
    pub(super) async fn resolve(
        self,
        egress: &Egress,
        allows_local: bool,
    ) -> Result<Option<Checksum>, ApiError> {
        let (url, file_name) = match self {
            Self::Known(checksum) => return Ok(checksum),
            Self::File { url, file_name } => (url, file_name),
        };
        let text = download_text(egress, url.clone(), allows_local).await.map_err(|error| {
            let message = format!("cannot download the checksum file {url}: {}", error.message);
            ApiError::new(error.code, message)
        })?;
        Checksum::find_in_file(&text, &file_name).map(Some).map_err(bad_request)
    }
}

/// Downloads a checksum file or an index.
pub(super) async fn download_text(
    egress: &Egress,
    url: DownloadUrl,
    allows_local: bool,
) -> Result<String, ApiError> {
    timeout(STALL_TIMEOUT, read_text(egress, url, allows_local)).await.map_err(|_| stall_error())?
}

async fn read_text(
    egress: &Egress,
    url: DownloadUrl,
    allows_local: bool,
) -> Result<String, ApiError> {
    let rules = DownloadRules { allows_local, has_checksum: false };
    let mut download = egress.download(url, rules, |_| {}).await.map_err(download_error)?;
    let mut bytes = Vec::new();
    while let Some(chunk) = download.next_chunk().await? {
        bytes.extend_from_slice(&chunk);
        if bytes.len() > CHECKSUM_FILE_BYTES_MAX {
            let message = "it is too large for a checksum file: check the address";
            return Err(ApiError::new(ErrorCode::BadRequest, message));
        }
    }
    decode_text(&bytes).map_err(bad_request)
}
