//! Handlers that list and acknowledge the alerts of a node.

use std::path::Path;

use peerage_access_proto::Caller;
use peerage_api::monitor::alerts::{AcknowledgeAlert, Alert, AlertKind, ListAlerts};
use peerage_api::{ApiError, ApiResult, ErrorCode};

use crate::api::failure::{bad_request, failed_error};
use crate::api::{Agent, Serve, Target};

impl Serve<ListAlerts> for Agent {
    async fn serve(&self, caller: &Caller, request: ListAlerts) -> ApiResult<Vec<Alert>> {
        match self.resolve_target(&request.node)? {
            Target::Here => Ok(self.visible_alerts(caller).await),
            Target::There(other) => {
                let request = ListAlerts { node: other.id.to_string() };
                self.ask(caller, other, &request).await
            }
        }
    }
}

impl Serve<AcknowledgeAlert> for Agent {
    async fn serve(&self, caller: &Caller, request: AcknowledgeAlert) -> ApiResult<Vec<Alert>> {
        let AcknowledgeAlert { node, alert, undo } = request;
        if let Target::There(other) = self.resolve_target(&node)? {
            let request = AcknowledgeAlert { node: other.id.to_string(), alert, undo };
            return self.ask(caller, other, &request).await;
        }
        let mut alerts = self.visible_alerts(caller).await;
        let node = self.node.name();
        // An alert is selected by its ID or its name. Comparing paths ignores a trailing slash.
        alerts.retain(|candidate| {
            candidate.id == alert || Path::new(&candidate.name) == Path::new(&alert)
        });
        let id = match &alerts[..] {
            [only] => &only.id,
            [] => {
                let message = format!("{node} has no alert {alert:.80}");
                return Err(ApiError::new(ErrorCode::NotFound, message)
                    .hint(format!("`peerage node alerts {node}` lists its alerts")));
            }
            several => {
                let ids = Vec::from_iter(several.iter().map(|alert| alert.id.as_str())).join(", ");
                return Err(bad_request(format!("{node} has several alerts about {alert}"))
                    .hint(format!("use one of these IDs: {ids}")));
            }
        };
        self.resources.acknowledge(id, undo).await.map_err(|error| {
            failed_error(format!("the change lasts only until the agent restarts, because it cannot be saved: {error}"))
        })?;
        Ok(self.visible_alerts(caller).await)
    }
}

impl Agent {
    /// Returns this node's alerts, without those about storages that the caller may not read.
    pub(super) async fn visible_alerts(&self, caller: &Caller) -> Vec<Alert> {
        let mut alerts = self.resources.current_alerts().await;
        let visibility = self.visibility_filter(caller);
        alerts.retain(|alert| {
            alert.kind != AlertKind::Storage
                || visibility.can_read(&format!("storage/{}", alert.name))
        });
        alerts
    }
}
