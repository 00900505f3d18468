//! The handler that sets a password in a VM, and what every use of a guest agent requires.

use peerage_access_proto::{Caller, Privilege, Resource};
use peerage_api::guests::consoles::guest_agent_error;
use peerage_api::guests::guest_agent::{SetGuestPassword, uses_guest_agent};
use peerage_api::guests::snapshots::AcceptedJob;
use peerage_api::{ApiResult, Operation as _};
use peerage_guest::GuestOperation;
use peerage_guest::guest_agent::{GuestAgentError, PasswordChange};
use peerage_inventory::GuestKey;
use peerage_jobs::JobSpec;
use peerage_monitor_proto::tasks::{TaskRecord, TaskStatus};

use crate::api::{Agent, Serve, Target};

const CANCEL_REMEDY: &str = "the password is already on its way: wait for the task to end";

impl Serve<SetGuestPassword> for Agent {
    async fn serve(&self, caller: &Caller, request: SetGuestPassword) -> ApiResult<AcceptedJob> {
        self.authorize_guest_agent(caller, request.resource())?;
        if !uses_guest_agent(request.engine) {
            return Err(guest_agent_error(GuestAgentError::OtherEngine));
        }
        if let Target::There(other) = self.resolve_target(&request.node)? {
            let request = SetGuestPassword { node: other.id.to_string(), ..request };
            return self.ask(caller, other, &request).await;
        }

        let SetGuestPassword { engine, key, user, password, .. } = request;
        let success = format!("the password of {user} was set");
        let change = PasswordChange { user, password };
        change.validate().map_err(guest_agent_error)?;
        let subject = format!("guest/{engine}/{key}");
        let (name, guest, _) = self.guests.find_guest_agent(&GuestKey { engine, key }).await?;

        let record =
            TaskRecord::new("guest.password", &name, subject).by(&self.caller_label(caller));
        let spec = JobSpec::uncancellable(record, Privilege::GuestAgent, CANCEL_REMEDY);
        let job = self.jobs().begin(spec);
        let task = job.id().to_owned();
        let outcome = self.guests.perform(&GuestOperation::SetPassword(guest, change)).await;
        if let Err(error) = outcome.map_err(guest_agent_error) {
            job.end(TaskStatus::Failed, &error.message);
            return Err(error);
        }
        job.end(TaskStatus::Ok, &success);
        Ok(AcceptedJob { node: self.node.name(), task })
    }
}

impl Agent {
    pub(super) fn authorize_guest_agent(
        &self,
        caller: &Caller,
        guest: Resource<'_>,
    ) -> ApiResult<()> {
        let visibility = self.visibility_filter(caller);
        visibility.authorize(Privilege::GuestAgent.on(guest))?;
        // A rule that keeps someone out of a guest can be older than the privilege.
        visibility.check_not_denied(Privilege::GuestConsole.on(guest))?;
        visibility.authorize(Privilege::GuestAudit.on(guest))
    }
}
