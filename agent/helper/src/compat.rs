//! The released names of methods that have been renamed. See `docs/compatibility.md`.

use std::path::PathBuf;

use peerage_model::guests::Source;
use peerage_model::helper::Request;

use crate::{EngineReports, HelperClient};

#[doc(hidden)]
impl HelperClient {
    #[deprecated = "renamed to `request`"]
    pub async fn ask(&self, request: &Request) -> Result<bool, String> {
        self.request(request).await
    }

    #[deprecated = "renamed to `request_if_enabled`"]
    pub async fn follow(&self, request: &Request, table: &str) -> Result<Option<String>, String> {
        self.request_if_enabled(request, table).await
    }

    #[deprecated = "renamed to `watch_guests`"]
    pub async fn guests(
        &self,
        source: Source,
        configured_path: Option<PathBuf>,
    ) -> Result<EngineReports, String> {
        self.watch_guests(source, configured_path).await
    }

    #[deprecated = "renamed to `request_outcome`"]
    pub async fn verdict(&self, request: &Request) -> Result<Result<bool, String>, String> {
        self.request_outcome(request).await
    }
}
