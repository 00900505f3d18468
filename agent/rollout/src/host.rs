//! What a step needs from its host. The simulation of rollouts has its own implementation.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use peerage_apply::Programs;
use peerage_helper::{HelperClient, HelperError};
use peerage_helper_proto::{HostRequest, HostResponse};
use peerage_monitor::resources::Resources;
use peerage_monitor_proto::resources::alerts::{AlertKind, AlertLevel};

/// The host on which a step runs.
pub trait RolloutHost: Send + Sync + 'static {
    /// Sends a request to the privileged helper.
    fn request(
        &self,
        request: &HostRequest,
    ) -> impl Future<Output = Result<HostResponse, HelperError>> + Send;

    /// Returns a value that changes with each boot.
    fn boot_id(&self) -> String;

    /// Probes the storages and networks again, and checks the disks unless the last check is younger
    /// than `age_max`.
    fn probe(&self, age_max: Duration) -> impl Future<Output = ()> + Send;

    /// Returns the state of the storages, networks and alerts.
    fn condition(&self) -> impl Future<Output = HostCondition> + Send;
}

/// What is wrong with a host, or not known yet.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostCondition {
    /// A message for each problem, by an ID that outlasts a reboot.
    pub problems: BTreeMap<String, String>,
    /// The paths of the storages and networks that have not been seen to work or to fail yet.
    pub pending: Vec<String>,
}

/// The host that the agent runs on.
pub struct LocalHost {
    /// Its privileged helper.
    pub helper: HelperClient,
    /// Its storages and networks.
    pub programs: Programs,
    /// Its alerts.
    pub resources: Resources,
}

impl RolloutHost for LocalHost {
    async fn request(&self, request: &HostRequest) -> Result<HostResponse, HelperError> {
        self.helper.request_host(request).await
    }

    /// A container can see the boot ID of its host's kernel, so the start time of PID 1 is part of it.
    fn boot_id(&self) -> String {
        let stat = fs::read_to_string("/proc/1/stat").unwrap_or_default();
        // The start time is the 20th field after the command's name: see proc_pid_stat(5).
        let started =
            stat.rsplit_once(')').and_then(|(_, fields)| fields.split_whitespace().nth(19));
        let kernel_id = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        format!("{}/{}", kernel_id.trim(), started.unwrap_or_default())
    }

    async fn probe(&self, age_max: Duration) {
        self.programs.observe_again();
        self.resources.check_disks(age_max).await;
    }

    async fn condition(&self) -> HostCondition {
        let mut problems = BTreeMap::new();
        for alert in
            self.resources.current_alerts().await.iter().filter(|alert| alert.needs_attention())
        {
            // A failure includes the warning, so that only a change for the worse is a new problem.
            let levels = [AlertLevel::Warning, AlertLevel::Failure].into_iter();
            for level in levels.filter(|level| *level <= alert.level) {
                let message = match alert.kind {
                    AlertKind::Storage => {
                        "a storage is too full: `peerage storage list` shows which".to_owned()
                    }
                    _ => format!("the node has a new alert: {}", alert.message),
                };
                problems.insert(format!("{}:{}", level.as_str(), alert.id), message);
            }
        }
        let pending = self.programs.pending_paths();
        for path in self.programs.failed_host_paths() {
            let message = format!(
                "{} is not active: `peerage doctor` shows which, and why",
                describe_kind(&path)
            );
            problems.insert(path, message);
        }
        HostCondition { problems, pending }
    }
}

/// Says what the document at `path` is. Its name may be hidden from those who can see the rollout.
pub(super) fn describe_kind(path: &str) -> &'static str {
    if path.starts_with(peerage_network::SECTION) { "a network" } else { "a storage" }
}
