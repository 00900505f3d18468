//! The checks of one node for `peerage doctor`.

mod expiries;
mod host;
mod paths;
mod replication;
mod vms;

use std::path::Path;
use std::time::Duration;

use peerage_access_proto::Caller;
use peerage_api::ApiResult;
use peerage_api::cluster::node::{GetStatus, Status};
use peerage_api::monitor::doctor::{CheckNode, Finding, Level};
use peerage_api::settings::section_status::{DocumentState, DocumentStatus, ListSectionStatus};
use peerage_helper::vms::host_support;
use peerage_types::notice::NoticeTopic;
use tokio::time::timeout;

use crate::api::cluster::status::notice_to_api;
use crate::api::{Agent, Serve, Target, WebStatus};

/// The sections whose documents a node applies to its host.
const APPLIED_SECTIONS: [&str; 9] = [
    "storage",
    "network",
    "hooks",
    "templates",
    "credentials",
    "metrics",
    "hosts",
    "time",
    "trust",
];

/// A clock offset is reported from this many milliseconds.
const CLOCK_OFFSET_MS: u64 = 2_000;

/// A certificate of the web UI is reported when it expires within this time.
const EXPIRY_MARGIN: Duration = Duration::from_secs(14 * 86_400);

const HELPER_TIMEOUT: Duration = Duration::from_secs(3);

impl Serve<CheckNode> for Agent {
    async fn serve(&self, caller: &Caller, request: CheckNode) -> ApiResult<Vec<Finding>> {
        let _permit = self.diagnosis_permits.acquire().await;
        if let Some(peer) = &request.peer {
            return Ok(self.check_paths(caller, Some(self.resolve_node_id(peer)?)).await);
        }
        let status = self.serve(caller, GetStatus {}).await?;
        let only_peer = None;
        let (paths, helper, settings, alerts, config, targets, realms, vms, replication) = tokio::join!(
            self.check_paths(caller, only_peer),
            self.check_helper(),
            self.check_settings(caller),
            self.check_alerts(caller),
            self.check_config(),
            self.check_notify_targets(caller),
            self.check_realms(caller),
            self.check_vms(caller),
            self.check_replication(caller)
        );
        let addresses = self.check_listen_addresses();
        let mut findings = [paths, helper, alerts, addresses, targets, realms].concat();
        findings.extend(self.check_web(&status));
        findings.extend(check_clock(&status));
        findings.extend(config);
        findings.extend(vms);
        findings.extend(replication);
        findings.extend(self.check_expiries(caller).await);
        // The findings for single documents say more than their common notice.
        let has_document_findings = settings.iter().any(|finding| finding.level != Level::Ok);
        findings.extend(self.check_notices(caller, has_document_findings));
        findings.extend(settings);

        // A check that has found a problem does not also report that it has passed.
        let problems = findings.iter().filter(|finding| finding.level != Level::Ok);
        let failed_checks = Vec::from_iter(problems.map(|finding| finding.check.clone()));
        findings.retain(|finding| {
            finding.level != Level::Ok || !failed_checks.contains(&finding.check)
        });
        Ok(findings)
    }
}

impl Agent {
    /// Runs the checks of a member, which may be this node.
    ///
    /// # Errors
    /// The member does not answer, or the caller may not see it.
    pub async fn check_member(&self, caller: &Caller, node: &str) -> ApiResult<Vec<Finding>> {
        match self.resolve_target(node)? {
            Target::Here => self.serve_authorized(caller, CheckNode::default()).await,
            Target::There(node) => self.ask(caller, node, &CheckNode::default()).await,
        }
    }

    /// Converts the node's notices, except those that another check covers.
    fn check_notices(&self, caller: &Caller, has_document_findings: bool) -> Vec<Finding> {
        let notices = self.node.notices().subscribe().borrow().clone();
        let filter = self.visibility_filter(caller).notice_filter();
        let mut findings = Vec::new();
        for (topic, notice) in notices.active() {
            let (check, level) = match topic {
                NoticeTopic::Consumers if has_document_findings => continue,
                NoticeTopic::Vitals
                | NoticeTopic::Resources
                | NoticeTopic::VmHealth
                | NoticeTopic::Replication
                | NoticeTopic::Failover => continue,
                NoticeTopic::Migration => ("migration", Level::Failed),
                NoticeTopic::Bulk => ("mtu", Level::Failed),
                NoticeTopic::Consumers | NoticeTopic::Mirror => ("settings", Level::Failed),
                NoticeTopic::Away | NoticeTopic::Name | NoticeTopic::Invitation => {
                    (topic.kind(), Level::Warning)
                }
                _ => (topic.kind(), Level::Failed),
            };
            let notice = notice_to_api(topic, notice, filter);
            let remedy = notice.hint.as_deref().unwrap_or("see `peerage guide troubleshooting`");
            findings.push(Finding { level, ..Finding::failed(check, &notice.message, remedy) });
        }
        findings
    }

    fn check_web(&self, status: &Status) -> Option<Finding> {
        let web = status.web.as_ref()?;
        if matches!(self.web, WebStatus::Off) {
            return Some(Finding::ok("web", "the web UI is turned off"));
        }
        if let Some(why) = &web.message {
            let message = format!("the web UI is not served as configured: {why}");
            let remedy =
                "free the port or correct the `web` keys in peerage.toml, then restart the agent";
            return Some(Finding::failed("web", message, remedy));
        }
        let soon = peerage_host::clock::rfc3339(self.now_ms() + EXPIRY_MARGIN.as_millis() as u64);
        // Times in RFC 3339 and UTC sort as text.
        if let Some(expires) = &web.expires
            && *expires < soon
        {
            let message = format!("the certificate of the web UI expires at {expires}");
            let remedy = "renew it: `peerage cert list` shows those that peerage manages";
            return Some(Finding::warning("web", message, remedy));
        }
        let port = web.port?;
        Some(Finding::ok("web", format!("the web UI listens on TCP port {port}")))
    }

    async fn check_notify_targets(&self, caller: &Caller) -> Vec<Finding> {
        let visibility = self.visibility_filter(caller);
        let unreachable =
            self.programs.unreachable_targets(|path| visibility.can_read(path.as_str())).await;
        let finding = |(path, why)| {
            Finding::failed(
                "notify",
                format!("{path} cannot be reached: {why}"),
                format!("check its server and address, then run `peerage settings test {path}`"),
            )
        };
        unreachable.into_iter().map(finding).collect()
    }

    /// Checks the helper, and whether the host supports what the helper allows.
    async fn check_helper(&self) -> Vec<Finding> {
        let helper = self.guests.helper();
        let problem = match timeout(HELPER_TIMEOUT, helper.list_capabilities()).await {
            Ok(Ok(Some(capabilities))) => {
                let mut allowed = Vec::new();
                let mut denied = Vec::new();
                for (name, is_allowed) in &capabilities {
                    let names = if *is_allowed { &mut allowed } else { &mut denied };
                    names.push(name.as_str());
                }

                let mut findings =
                    vec![Finding::ok("helper", describe_allowlist(&allowed, &denied))];
                findings.extend(host_support::check(Path::new("/"), &allowed).await);
                return findings;
            }
            Ok(Ok(None)) => Finding::warning(
                "helper",
                "the helper does not run, so this node applies no settings to its host",
                "as root, run `systemctl enable --now peerage-hands.socket`",
            ),
            Ok(Err(why)) => Finding::failed(
                "helper",
                format!("the helper refuses all requests: {why}"),
                "correct its allowlist, /etc/peerage/helper.toml",
            ),
            Err(_) => Finding::failed(
                "helper",
                "the helper does not answer",
                "as root, run `systemctl restart peerage-hands.service`",
            ),
        };
        vec![problem]
    }

    async fn check_settings(&self, caller: &Caller) -> Vec<Finding> {
        let mut findings = vec![Finding::ok("settings", "no setting fails on this node")];
        let visibility = self.visibility_filter(caller);
        for section in APPLIED_SECTIONS {
            let request =
                ListSectionStatus { section: section.to_owned(), node: Some(self.node.name()) };
            let documents = match self.serve_authorized(caller, request).await {
                Ok(list) => list.all(),
                Err(_) if self.node.membership().is_none() => return Vec::new(),
                Err(error) => {
                    return vec![Finding::warning(
                        "skipped",
                        format!("settings could not be checked: {}", error.message),
                        "run this again as root",
                    )];
                }
            };
            let visible = documents.iter().filter(|document| visibility.is_visible(*document));
            findings.extend(visible.flat_map(check_document));
        }
        findings
    }
}

fn check_clock(status: &Status) -> Option<Finding> {
    let offset_ms = status.clock.as_ref()?.ahead_ms.unsigned_abs();
    if offset_ms < CLOCK_OFFSET_MS {
        let message = format!("the clock is within {offset_ms} ms of the other nodes");
        return Some(Finding::ok("clock", message));
    }
    let message = format!("the clock differs from the other nodes by {} s", offset_ms / 1000);
    Some(Finding::warning("clock", message, "synchronize it: `timedatectl set-ntp true`"))
}

/// Returns the failures of a document, and the warnings of one that is in effect.
fn check_document(document: &DocumentStatus) -> Vec<Finding> {
    let path = &document.path;
    let mut findings = Vec::new();
    for status in document.nodes.iter().filter(|status| status.state == DocumentState::Failed) {
        let reason = status.reason.as_deref().unwrap_or_default();
        let message = format!("{path} is not in effect: {reason}");
        let remedy =
            format!("remove that cause, or correct the setting: `peerage settings edit {path}`");
        findings.push(Finding::failed("settings", message, remedy));
    }
    let active = document.nodes.iter().filter(|status| status.state == DocumentState::Active);
    for warning in active.filter_map(|status| status.reason.as_ref()) {
        let message = format!("{}: {warning}", document.path);
        findings.push(Finding::warning("settings", message, "see `peerage guide network`"));
    }
    findings
}

fn describe_allowlist(allowed: &[&str], denied: &[&str]) -> String {
    let [allowed, denied] = [allowed, denied]
        .map(|names| if names.is_empty() { "nothing".to_owned() } else { names.join(", ") });
    format!("the helper allows {allowed}; it denies {denied}")
}
