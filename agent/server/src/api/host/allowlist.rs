//! The handler that asks the nodes' helpers whether they would carry out a setting.

use std::time::Duration;

use peerage_access_proto::Caller;
use peerage_api::ApiResult;
use peerage_api::host::allowlist::{AllowlistVerdict, CheckAllowlist};
use peerage_helper_proto::HostRequest;
use tokio::time::timeout;

use crate::api::failure::parse_path;
use crate::api::{Agent, List, Serve};

/// Shorter than the time that another node waits for the answer.
const HELPER_TIMEOUT: Duration = Duration::from_millis(1500);

impl Serve<CheckAllowlist> for Agent {
    async fn serve(
        &self,
        caller: &Caller,
        request: CheckAllowlist,
    ) -> ApiResult<List<AllowlistVerdict>> {
        let path = parse_path(&request.path)?;
        let CheckAllowlist { storage_type, place, commands, secrets, .. } = request.clone();
        let capability = match path.as_str().split('/').next() {
            Some(name @ ("storage" | "network" | "hosts" | "time" | "trust")) => Some(name),
            Some("templates" | "hooks") => None,
            _ => return Ok(List::from_vec(Vec::new())),
        };
        let check = HostRequest::CheckAllowlist {
            storage_type,
            place: place.map(Into::into),
            has_secrets: secrets,
            commands: commands.iter().flat_map(|list| list.split(',')).map(str::to_owned).collect(),
        };
        let helper = self.guests.helper();
        let (local, others) = tokio::join!(
            timeout(HELPER_TIMEOUT, helper.check_allowlist(capability, &check)),
            self.list_from_members(caller, &request, |_| true)
        );
        let local = local.ok().map(|result| AllowlistVerdict {
            node: self.node.name(),
            id: self.node.id().to_string(),
            refusal: result.err().map(|error| error.to_string()),
        });
        // A member speaks only for itself.
        let others = others
            .into_iter()
            .filter(|(from, verdict)| verdict.id == *from)
            .map(|(_, verdict)| verdict);
        let mut verdicts = Vec::from_iter(local.into_iter().chain(others));
        verdicts.sort_by(|a, b| a.node.cmp(&b.node));
        Ok(List::from_vec(verdicts))
    }
}
