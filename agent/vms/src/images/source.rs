//! Where the data of an image comes from. The trait lets uploads and downloads share one writer.

use bytes::Bytes;
use peerage_api::{ApiError, ErrorCode};
use peerage_egress::{Download, DownloadError};

/// An upload or a download.
pub trait ImageSource: Send {
    /// Returns the next data, or `None` once the image is known to be complete.
    fn next_chunk(&mut self) -> impl Future<Output = Result<Option<Bytes>, ApiError>> + Send;
}

impl ImageSource for Download {
    async fn next_chunk(&mut self) -> Result<Option<Bytes>, ApiError> {
        self.read().await.map_err(download_error)
    }
}

pub(super) fn download_error(error: DownloadError) -> ApiError {
    let code = match error {
        DownloadError::LocalAddress(_) | DownloadError::Downgrade | DownloadError::UnknownEnd => {
            ErrorCode::Refused
        }
        _ => ErrorCode::Failed,
    };
    ApiError::new(code, error.to_string())
}
