//! Holds the parts of an uploaded backup between requests.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use peerage_base::task::spawn;
use peerage_store::Upload;
use tokio::task::JoinHandle;
use tokio::time::sleep;

/// An upload that gets no further part for this long is dropped, which frees its memory.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Debug)]
pub(super) struct PendingUpload {
    upload: Arc<Mutex<Option<Upload>>>,
    expiry: JoinHandle<()>,
}

impl PendingUpload {
    pub(super) fn new(upload: Upload) -> Self {
        let upload = Arc::new(Mutex::new(Some(upload)));
        let expiring = upload.clone();
        let expiry = spawn(async move {
            sleep(IDLE_TIMEOUT).await;
            expiring.lock().unwrap_or_else(PoisonError::into_inner).take();
        });
        Self { upload, expiry }
    }

    /// Returns the upload, unless it has expired.
    pub(super) fn into_upload(self) -> Option<Upload> {
        self.upload.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

impl Drop for PendingUpload {
    fn drop(&mut self) {
        self.expiry.abort();
    }
}
