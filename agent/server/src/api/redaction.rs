//! Redacts document paths from responses to callers who may not read those documents.
//!
//! [`VisibilityFilter::is_visible`] filters whole items. This module covers everything else that can reveal a path
//! which the caller did not supply: errors, dry runs, notices and their events.

use peerage_access_proto::{Privilege, Resource};
use peerage_api::settings::audit::{LostField, RevertedDocument};
use peerage_api::{ApiError, ApiResult, ErrorCode};
use peerage_crdt::{Field, Path, WriteError};
use peerage_node::replica::WriteFailure;
use peerage_types::notice::{NoticeTopic, SharedNotice};

use super::VisibilityFilter;
use super::failure::write_error_to_api;

/// Placeholder for the path of a document that the caller may not read.
pub(super) const HIDDEN: &str = "(hidden)";

const READ: Privilege = Privilege::SettingsAudit;
const WRITE: Privilege = Privilege::SettingsModify;

impl VisibilityFilter {
    /// Returns whether the caller may read a document.
    pub(super) fn can_read(&self, path: &str) -> bool {
        self.is_allowed(READ.on(Resource::Setting(path)))
    }

    /// Returns whether the caller may read the secrets of a document.
    pub(super) fn can_read_secrets(&self, path: &str) -> bool {
        self.is_allowed(Privilege::SecretsAudit.on(Resource::Setting(path)))
    }

    /// Returns whether the caller may read the secrets of every document that is or will be below
    /// `prefix`.
    pub(super) fn can_read_secrets_below(&self, prefix: &str) -> bool {
        self.holds_below(prefix, |path| self.can_read_secrets(path))
    }

    /// Returns whether the caller may read every document that is or will be below `prefix`.
    pub(super) fn can_read_below(&self, prefix: &str) -> bool {
        self.holds_below(prefix, |path| self.can_read(path))
    }

    fn holds_below(&self, prefix: &str, is_allowed: impl Fn(&str) -> bool) -> bool {
        // The decision can only change at a path that a grant names. A random name stands for all
        // other children of such a path.
        let below = format!("{prefix}/");
        let child = rand::random::<u128>();
        let places = self.policy.access.grants().map(|grant| grant.place.as_str());
        let granted = places.filter_map(|place| place.strip_prefix("/settings/"));
        granted
            .filter(|path| path.starts_with(&below))
            .chain([prefix])
            .all(|path| is_allowed(path) && is_allowed(&format!("{path}/{child:x}")))
    }

    /// Returns whether the caller may see a certificate.
    pub(super) fn can_read_cert(&self, name: &str) -> bool {
        self.is_allowed(Privilege::CertAudit.on(Resource::Cert(name)))
    }

    /// Returns `path` if the caller may read it, otherwise [`HIDDEN`].
    pub(super) fn redact_path<'p>(&self, path: &'p str) -> &'p str {
        if self.can_read(path) { path } else { HIDDEN }
    }

    /// Checks that the caller is allowed to write a document that a bulk operation affects but the
    /// request does not name. The error hides the path if the caller cannot read it.
    pub(super) fn authorize_indirect_write(&self, path: &Path) -> ApiResult<()> {
        match self.authorize(WRITE.on(Resource::Setting(path.as_str()))) {
            Err(_) if !self.can_read(path.as_str()) => Err(hidden_document_error()),
            result => result,
        }
    }

    /// Converts a failed write to an API error. A quota error lists the largest documents; those
    /// that the caller cannot read are removed from that list.
    pub(super) fn redacted_write_error(&self, mut failure: WriteFailure) -> ApiError {
        if let WriteFailure::Rule(WriteError::Full(full)) = &mut failure {
            full.largest.retain(|holder| self.can_read(holder.largest.as_str()));
        }
        write_error_to_api(failure)
    }

    /// Returns the filter for the notices that the caller is shown.
    pub(super) fn notice_filter(&self) -> NoticeFilter {
        let settings = self.is_allowed_everywhere(READ);
        let certificates = settings || self.is_allowed_everywhere(Privilege::CertAudit);
        NoticeFilter { settings, certificates }
    }
}

/// Returns the error for a bulk write that would change a document that the caller cannot read. It
/// does not name the document.
pub(super) fn hidden_document_error() -> ApiError {
    let message = "this would also change a document that you have no permission to read or change";
    ApiError::new(ErrorCode::Forbidden, message)
        .hint("limit it to a path on which you have settings.modify, or ask an administrator")
}

/// The changes of a bulk revert, redacted for the caller.
#[derive(Default)]
pub(super) struct RevertReport {
    pub(super) documents: Vec<RevertedDocument>,
    pub(super) lost: Vec<LostField>,
}

impl RevertReport {
    /// Records which fields of a document are set, unset, or left unchanged because the history
    /// lacks their earlier value.
    pub(super) fn add_document<'f>(
        &mut self,
        path: &Path,
        set: impl Iterator<Item = &'f Field>,
        unset: impl Iterator<Item = &'f Field>,
        lost: impl Iterator<Item = &'f Field>,
        visibility: &VisibilityFilter,
    ) {
        let can_read = visibility.can_read(path.as_str());
        let redact = |name: &str| if can_read { name } else { HIDDEN }.to_owned();
        let path = redact(path.as_str());
        let redact_field = |field: &Field| redact(field.as_str());
        self.lost
            .extend(lost.map(|field| LostField { path: path.clone(), field: redact_field(field) }));
        let set = Vec::from_iter(set.map(redact_field));
        let unset = Vec::from_iter(unset.map(redact_field));
        if !set.is_empty() || !unset.is_empty() {
            self.documents.push(RevertedDocument { path, set, unset });
        }
    }
}

/// Replaces the text of notices that can contain document names with a generic message. The default
/// filter replaces all such notices.
///
/// Notices are free text and also come from other nodes, so individual names cannot be redacted.
/// Only a caller who can read all documents of that kind gets the original text.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct NoticeFilter {
    settings: bool,
    certificates: bool,
}

impl NoticeFilter {
    /// Returns the generic message and hint to show instead of a notice of this kind, or `None` if
    /// the caller can see the original.
    pub(super) fn replacement_text(self, kind: &str) -> Option<(&'static str, &'static str)> {
        const STATUS: &str =
            "`peerage settings status PATH` shows it for a document that you may read";
        match NoticeTopic::named(kind)? {
            NoticeTopic::Consumers if !self.settings => {
                Some(("a hook, template, storage or network could not be applied", STATUS))
            }
            NoticeTopic::Notify if !self.settings => {
                Some(("notifications cannot be delivered to a target", STATUS))
            }
            NoticeTopic::Resources if !self.settings => Some((
                "a disk, storage, memory or CPU is beyond its limit",
                "`peerage top` and the node's Disks page show the details",
            )),
            NoticeTopic::Backups if !self.settings => {
                Some(("a scheduled backup failed", "an administrator can see why"))
            }
            NoticeTopic::Certificates if !self.certificates => Some((
                "a certificate or an ACME account needs attention",
                "`peerage cert list` shows the certificates that you may read",
            )),
            _ => None,
        }
    }

    /// Returns the message of a notice, or its replacement.
    pub(super) fn redact_message(self, kind: &str, message: &str) -> String {
        self.replacement_text(kind).map_or(message, |(replacement, _)| replacement).to_owned()
    }

    pub(super) fn redact_notices(self, notices: &[SharedNotice]) -> Vec<SharedNotice> {
        let redacted = notices.iter().map(|notice| SharedNotice {
            message: self.redact_message(&notice.kind, &notice.message),
            ..notice.clone()
        });
        redacted.collect()
    }
}
