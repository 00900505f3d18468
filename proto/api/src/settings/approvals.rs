//! Approval of the destinations that stored secrets are sent to.

use std::time::Duration;

use peerage_access_proto::{Privilege, Requirement, Resource};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Fields, WriteOutcome, write_timeout};
use crate::{JsonResponse, Listed, Method, Operation, Recording, Restricted, Span, Wait};

/// Lists the documents whose secrets are withheld until their destination is approved.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ListPendingApprovals {
    /// Lists only documents whose path begins with this prefix.
    pub prefix: String,
}

impl Operation for ListPendingApprovals {
    type Answer = Listed<PendingApproval>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "approvals";
    const PRIVILEGE: Privilege = Privilege::SettingsAudit;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// A document whose secrets are withheld.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PendingApproval {
    /// The document.
    pub path: String,
    /// Descriptions of the withheld secrets.
    pub secrets: Vec<String>,
    /// The fields that decide where the secrets would go.
    pub destination: Fields,
    /// The document's `etag`. Pass it as `If-Match` to approve only what you have seen.
    pub etag: String,
}

impl Restricted for PendingApproval {
    fn requirement(&self) -> Option<Requirement<'_>> {
        Some(Privilege::SettingsAudit.on(Resource::Setting(&self.path)))
    }
}

/// Approves the destination of a document's secrets. Also requires `secrets.audit` on those
/// secrets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ApproveDestination {
    /// The document.
    #[schemars(example = "metrics/influx")]
    pub path: String,
    /// Approves only if the document still has this `etag`.
    pub if_match: Option<String>,
    /// How many nodes must have the approval before the response is sent.
    pub wait: Wait,
    /// How long to wait for the nodes to store the approval; `None` is ten seconds.
    pub timeout: Option<Span>,
}

impl Operation for ApproveDestination {
    type Answer = JsonResponse<WriteOutcome>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "approvals/{*path}";
    const PRIVILEGE: Privilege = Privilege::SettingsModify;
    const TASK: Recording = Recording::As("secret.approve");
    const QUERY: &'static [&'static str] = &["wait", "timeout"];
    const IS_ON_ITS_WAY: Option<fn(&WriteOutcome) -> bool> = Some(|written| !written.wait.met);
    const STAMP: Option<fn(&WriteOutcome) -> &str> = Some(|written| &written.etag);

    fn resource(&self) -> Resource<'_> {
        Resource::Setting(&self.path)
    }

    fn timeout(&self) -> Duration {
        write_timeout(self.wait, self.timeout)
    }
}
