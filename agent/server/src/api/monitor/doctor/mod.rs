//! The checks of one node for `peerage doctor`.

mod expiries;
mod host;
mod paths;
mod vms;

use std::path::Path;
use std::time::Duration;

use peerage_access_proto::Caller;
use peerage_api::ApiResult;
use peerage_api::cluster::node::{GetStatus, Status};
use peerage_api::monitor::doctor::{CheckNode, Finding, Level};
use peerage_api::settings::section_status::{DocumentState, ListSectionStatus};
use peerage_helper::vms::host_support;
use peerage_types::notice::NoticeTopic;
use tokio::time::timeout;

use crate::api::cluster::status::notice_to_api;
use crate::api::{Agent, Serve, WebStatus};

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
        let (paths, helper, settings, alerts, config, targets, realms, vms) = tokio::join!(
            self.check_paths(caller, None),
            self.check_helper(),
            self.check_settings(caller),
            self.check_alerts(caller),
            self.check_config(),
            self.check_notify_targets(caller),
            self.check_realms(caller),
            self.check_vms(caller)
        );
        let addresses = self.check_listen_addresses();
        let web_and_clock = self.check_web_and_clock(&status);
        let mut findings =
            [paths, helper, alerts, addresses, targets, realms, web_and_clock].concat();
        findings.extend(config);
        findings.extend(vms);
        findings.extend(self.check_expiries(caller).await);
        // The findings for single documents say more than their common notice.
        let has_document_findings = settings.iter().any(|finding| finding.level != Level::Ok);
        let notices = self.node.notices().subscribe().borrow().clone();
        let filter = self.visibility_filter(caller).notice_filter();
        for (topic, notice) in notices.active() {
            let (check, level) = match topic {
                NoticeTopic::Consumers if has_document_findings => continue,
                NoticeTopic::Vitals
                | NoticeTopic::Resources
                | NoticeTopic::VmHealth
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
        findings.extend(settings);
        let troubled = Vec::from_iter(
            findings
                .iter()
                .filter(|finding| finding.level != Level::Ok)
                .map(|finding| finding.check.clone()),
        );
        findings.retain(|finding| finding.level != Level::Ok || !troubled.contains(&finding.check));
        Ok(findings)
    }
}

impl Agent {
    fn check_web_and_clock(&self, status: &Status) -> Vec<Finding> {
        let mut findings = Vec::new();
        if let Some(web) = &status.web {
            let soon =
                peerage_host::clock::rfc3339(self.now_ms() + EXPIRY_MARGIN.as_millis() as u64);
            findings.extend(match (&web.message, &web.expires, web.port) {
                _ if matches!(self.web, WebStatus::Off) => Some(Finding::ok("web", "the web UI is turned off")),
                (Some(why), ..) => Some(Finding::failed("web", format!("the web UI is not served as configured: {why}"), "free the port or correct the `web` keys in peerage.toml, then restart the agent")),
                (_, Some(expires), _) if *expires < soon => Some(Finding::warning("web", format!("the certificate of the web UI expires at {expires}"), "renew it: `peerage cert list` shows those that peerage manages")),
                (.., port) => port.map(|port| Finding::ok("web", format!("the web UI listens on TCP port {port}"))),
            });
        }
        findings.extend(status.clock.as_ref().map(|clock| match clock.ahead_ms.unsigned_abs() {
            offset_ms if offset_ms < CLOCK_OFFSET_MS => Finding::ok(
                "clock",
                format!("the clock is within {offset_ms} ms of the other nodes"),
            ),
            offset_ms => Finding::warning(
                "clock",
                format!("the clock differs from the other nodes by {} s", offset_ms / 1000),
                "synchronize it: `timedatectl set-ntp true`",
            ),
        }));
        findings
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
            for document in documents.iter().filter(|document| visibility.is_visible(*document)) {
                for status in
                    document.nodes.iter().filter(|status| status.state == DocumentState::Failed)
                {
                    let path = &document.path;
                    let reason = status.reason.as_deref().unwrap_or_default();
                    findings.push(Finding::failed("settings", format!("{path} is not in effect: {reason}"), format!("remove that cause, or correct the setting: `peerage settings edit {path}`")));
                }
                let active =
                    document.nodes.iter().filter(|status| status.state == DocumentState::Active);
                findings.extend(active.filter_map(|status| status.reason.as_ref()).map(
                    |warning| {
                        Finding::warning(
                            "settings",
                            format!("{}: {warning}", document.path),
                            "see `peerage guide network`",
                        )
                    },
                ));
            }
        }
        findings
    }
}

fn describe_allowlist(allowed: &[&str], denied: &[&str]) -> String {
    let [allowed, denied] = [allowed, denied]
        .map(|names| if names.is_empty() { "nothing".to_owned() } else { names.join(", ") });
    format!("the helper allows {allowed}; it denies {denied}")
}
