//! Handlers for guest power actions, which run as jobs on the guest's node.

use std::time::Duration;

use peerage_access_proto::Caller;
use peerage_api::guests::{PowerGuest, PowerTask, Powered, StartPowerTask};
use peerage_api::{ApiResult, ErrorCode, Output, Span};
use peerage_guests::PowerRequest;
use peerage_inventory::{DEADLINE_MAX, GuestKey};
use peerage_types::id::NodeId;
use serde_json::json;
use tokio::time::sleep;

use crate::api::calls::{OutgoingCall, RemoteOperation, Target};
use crate::api::failure::bad_request;
use crate::api::{Agent, FeedEvent, Serve};

/// Maximum length of an operation ID, in bytes.
const ID_BYTES_MAX: usize = 64;

/// Number of retries of an action whose response was lost. `RETRY_DELAY` is the delay between
/// them.
const RETRIES: u32 = 3;
const RETRY_DELAY: Duration = Duration::from_secs(1);

impl Serve<PowerGuest> for Agent {
    async fn serve(&self, caller: &Caller, request: PowerGuest) -> ApiResult<Powered> {
        let action = self.validate_power_request(caller, &request)?;
        let Target::There(node) = self.resolve_target(&request.node)? else {
            return self.guests.power.perform(action).await;
        };
        let id = node.id;
        let call = self.call(caller, node).await;
        let call = call.map_err(|error| self.suggest_recovery(error, id, request.engine))?;
        self.publish_sent_event(id, &action);
        let powered = self.forward_power::<PowerGuest>(caller, id, call, request, &action).await?;
        self.guests.refresh(id);
        Ok(powered)
    }
}

impl Serve<StartPowerTask> for Agent {
    async fn serve(&self, caller: &Caller, request: StartPowerTask) -> ApiResult<PowerTask> {
        let request = PowerGuest::from(request);
        let action = self.validate_power_request(caller, &request)?;
        let Target::There(node) = self.resolve_target(&request.node)? else {
            let operation = action.operation.clone();
            let task = self.guests.power.start(action).await?.saved_id().await;
            return Ok(PowerTask { task, operation });
        };
        let id = node.id;
        let call = self.call(caller, node).await;
        let call = call.map_err(|error| self.suggest_recovery(error, id, request.engine))?;
        let started =
            self.forward_power::<StartPowerTask>(caller, id, call, request, &action).await;
        let is_not_found = started.as_ref().is_err_and(|error| error.code == ErrorCode::NotFound);
        if !is_not_found {
            self.publish_sent_event(id, &action);
        }
        started
    }
}

impl Agent {
    fn validate_power_request(
        &self,
        caller: &Caller,
        request: &PowerGuest,
    ) -> ApiResult<PowerRequest> {
        let timeout = validate_timeout(request.timeout)?;
        let operation = request.operation.clone().unwrap_or_else(PowerRequest::new_id);
        if !(1..=ID_BYTES_MAX).contains(&operation.len())
            || !operation.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-')
        {
            let message = format!(
                "an operation ID must have 1 to {ID_BYTES_MAX} letters, digits and hyphens"
            );
            return Err(bad_request(message));
        }
        let guest = GuestKey { engine: request.engine, key: request.key.clone() };
        let by = self.caller_label(caller);
        Ok(PowerRequest { guest, action: request.action, timeout, operation, by })
    }

    fn publish_sent_event(&self, node: NodeId, request: &PowerRequest) {
        let PowerRequest { guest, action, operation, by, .. } = request;
        let name = &self.node_name(&node);
        let data = json!({
            "id": node, "engine": guest.engine, "key": guest.key,
            "operation": operation, "step": "sent",
        });
        let message = format!(
            "{name}/{guest}: {by} requested to {action} it; the request was sent to {name}"
        );
        let sent = FeedEvent::local_observation("guest-power", name, message);
        self.node.events().publish(FeedEvent { data, ..sent }, self.now_ms());
    }

    /// Forwards a power action to its node, which authorizes it against its own copy of the policy.
    /// The operation ID makes it safe to repeat the request if the response is lost.
    async fn forward_power<O: RemoteOperation + From<PowerGuest>>(
        &self,
        caller: &Caller,
        node: NodeId,
        call: OutgoingCall,
        request: PowerGuest,
        PowerRequest { operation, .. }: &PowerRequest,
    ) -> ApiResult<Output<O>> {
        let request = O::from(PowerGuest {
            node: node.to_string(),
            operation: Some(operation.clone()),
            ..request
        });
        let mut answer = call.request(&request).await;
        for _ in 0..RETRIES {
            let is_lost =
                answer.as_ref().is_err_and(|error| error.code == ErrorCode::NodeUnreachable);
            if !is_lost {
                return answer;
            }
            sleep(RETRY_DELAY).await;
            if let Ok(call) = self.call_node_by_id(caller, node).await {
                answer = call.request(&request).await;
            }
        }
        answer.map_err(|error| match error.code {
            ErrorCode::NodeUnreachable => error.hint(format!(
                "the result is unknown; repeat the request with `--operation {operation}` to make \
                 sure that it runs at most once"
            )),
            _ => error,
        })
    }
}

/// Validates the timeout of a guest action.
pub(super) fn validate_timeout(timeout: Option<Span>) -> ApiResult<Option<Duration>> {
    match timeout.map(Span::duration) {
        Some(timeout) if timeout < Duration::from_secs(1) || timeout > DEADLINE_MAX => {
            Err(bad_request("the timeout for a guest must be between 1s and 1h"))
        }
        timeout => Ok(timeout),
    }
}
