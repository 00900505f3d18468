//! Asks the privileged helper to run the commands of a step.

use std::time::Duration;

use peerage_helper::HelperClient;
use peerage_model::helper::{HostRequest, HostResponse};
use peerage_model::rollout::Step;
use peerage_model::updates::{JobStatus, UpdateReport};
use tokio::time::{Instant, sleep};

/// How long the helper may be unavailable, as it is while peerage is upgraded.
const HELPER_TIMEOUT: Duration = Duration::from_secs(120);
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The jobs of one attempt at a step. The helper starts a job with the same ID only once.
pub(super) struct Jobs<'a> {
    helper: &'a HelperClient,
    id_prefix: String,
}

impl<'a> Jobs<'a> {
    pub(super) fn of(step: &Step, helper: &'a HelperClient) -> Self {
        Self { helper, id_prefix: format!("{}-{}-", step.rollout, step.attempt) }
    }

    pub(super) async fn start(&self, command: &str) -> Result<(), String> {
        let request = HostRequest::StartJob {
            id: self.id_prefix.clone() + command,
            command: command.to_owned(),
        };
        self.helper.request_host(&request).await.map(drop)
    }

    pub(super) async fn status(&self, command: &str) -> Result<Option<JobStatus>, String> {
        match self.ask(HostRequest::CheckJob(self.id_prefix.clone() + command)).await? {
            HostResponse::Job(job) => Ok(job),
            _ => Ok(None),
        }
    }

    pub(super) async fn updates(&self) -> Result<UpdateReport, String> {
        match self.ask(HostRequest::CheckUpdates { skip_packages: true }).await? {
            HostResponse::Updates(report) => Ok(report),
            _ => Ok(UpdateReport::default()),
        }
    }

    /// Sends a request that changes nothing, and repeats it while the helper is unavailable.
    async fn ask(&self, request: HostRequest) -> Result<HostResponse, String> {
        let started = Instant::now();
        loop {
            match self.helper.request_host(&request).await {
                Err(_) if started.elapsed() < HELPER_TIMEOUT => sleep(RETRY_DELAY).await,
                response => return response,
            }
        }
    }
}
