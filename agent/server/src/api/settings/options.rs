//! The cluster-wide `options` for the web UI, which follows some of them for every visitor.

use std::sync::{Arc, PoisonError};
use std::time::Duration;

use peerage_api::settings::Fields;
use peerage_crdt::{Path, Replica};
use peerage_settings::effective_fields;
use tokio::time::timeout;

use crate::api::Agent;

/// The fields that the web UI uses. Others, such as the proxy with its password, are left out.
const UI_FIELDS: [&str; 6] =
    ["checklist", "consent-text", "description", "language", "max_workers", "tag-style"];

/// Timeout for reading the replica. A stalled disk must not block the web UI, which reports it.
const READ_TIMEOUT: Duration = Duration::from_millis(500);

impl Agent {
    /// Returns the fields of `options` that the web UI uses, without checking any privilege. If the
    /// replica does not respond, returns them as they were last read.
    pub async fn ui_options(&self) -> Arc<Fields> {
        let Some(membership) = self.node.membership() else { return Arc::default() };
        let roster = membership.roster();
        let read = membership.replica.read(move |replica: &Replica| {
            let path = Path::setting("options").ok()?;
            let mut fields = effective_fields(&path, replica.document(&path)?, &roster);
            fields.retain(|name, _| UI_FIELDS.contains(&name.as_str()));
            Some(fields)
        });
        let read = timeout(READ_TIMEOUT, read).await;
        let mut cached = self.ui_options.lock().unwrap_or_else(PoisonError::into_inner);
        if let Ok(Ok(fields)) = read {
            *cached = Arc::new(fields.unwrap_or_default());
        }
        cached.clone()
    }
}
