//! Asks the privileged helper to run the commands of a step.

use std::time::Duration;

use peerage_helper::HelperError;
use peerage_helper_proto::{HostRequest, HostResponse};
use peerage_rollout_proto::Step;
use peerage_rollout_proto::updates::{JobStatus, UpdateReport};
use tokio::time::{Instant, sleep};

use super::host::RolloutHost;

/// How long the helper may be unavailable, as it is while peerage is upgraded.
const HELPER_TIMEOUT: Duration = Duration::from_secs(120);
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The jobs of one attempt at a step. The helper starts a job with the same ID only once.
pub(super) struct Jobs<'a, H> {
    host: &'a H,
    id_prefix: String,
}

impl<'a, H: RolloutHost> Jobs<'a, H> {
    pub(super) fn of(step: &Step, host: &'a H) -> Self {
        Self { host, id_prefix: format!("{}-{}-", step.rollout, step.attempt) }
    }

    /// Returns an ID for a part of this attempt, which is the same after a restart.
    pub(super) fn id_of(&self, part: &str) -> String {
        self.id_prefix.clone() + part
    }

    /// Starts a command, and waits while the helper is unavailable or busy with another.
    pub(super) async fn start(
        &self,
        command: &str,
        allow_removals: bool,
    ) -> Result<(), HelperError> {
        self.ask(self.start_request(command, allow_removals)).await.map(drop)
    }

    /// Starts a command now or not at all.
    pub(super) async fn try_start(&self, command: &str) -> Result<(), HelperError> {
        self.host.request(&self.start_request(command, false)).await.map(drop)
    }

    fn start_request(&self, command: &str, allow_removals: bool) -> HostRequest {
        let id = self.id_of(command);
        let command = command.to_owned();
        match allow_removals {
            true => HostRequest::StartJobWithRemovals { id, command },
            false => HostRequest::StartJob { id, command },
        }
    }

    pub(super) async fn status(&self, command: &str) -> Result<Option<JobStatus>, HelperError> {
        match self.ask(HostRequest::CheckJob(self.id_of(command))).await? {
            HostResponse::Job(job) => Ok(job),
            _ => Ok(None),
        }
    }

    /// Returns the allowed commands, and whether the host needs a reboot or is still booting.
    pub(super) async fn host_report(&self) -> Result<UpdateReport, HelperError> {
        self.check_updates(true).await
    }

    /// Like [`Self::host_report`], with the packages.
    pub(super) async fn package_report(&self) -> Result<UpdateReport, HelperError> {
        self.check_updates(false).await
    }

    async fn check_updates(&self, skip_packages: bool) -> Result<UpdateReport, HelperError> {
        match self.ask(HostRequest::CheckUpdates { skip_packages }).await? {
            HostResponse::Updates(report) => Ok(report),
            _ => Ok(UpdateReport::default()),
        }
    }

    /// Sends an idempotent request, and repeats it while it fails.
    async fn ask(&self, request: HostRequest) -> Result<HostResponse, HelperError> {
        let started = Instant::now();
        loop {
            match self.host.request(&request).await {
                Err(_) if started.elapsed() < HELPER_TIMEOUT => sleep(RETRY_DELAY).await,
                response => return response,
            }
        }
    }
}
