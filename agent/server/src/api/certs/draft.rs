//! Validates a certificate's document as it would be after a request, before anything is written.

use std::collections::BTreeMap;
use std::sync::Arc;

use peerage_access_proto::{Caller, Policy, Privilege, Resource};
use peerage_api::settings::Fields;
use peerage_api::{ApiError, ApiResult, AtField as _};
use peerage_certs_proto::{CERTS, Catalog, Fleet, Issuer, Spec};
use peerage_cluster::roster::Roster;
use peerage_crdt::{Edit, Path, Replica};
use peerage_settings::{FieldProblem, TYPE, deserialize_document};
use serde_json::Value;

use super::documents::{build_edit, document_path};
use crate::api::authorize;
use crate::api::failure::{bad_request, refused_error};
use crate::api::writes::validation;

/// An edit, and the certificate spec that results from it.
pub(super) struct Draft {
    pub(super) edit: (Path, Edit),
    pub(super) spec: Spec,
}

/// What a draft is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// A dry run. The account and the plugin need not exist yet.
    Plan,
    Write,
}

impl Draft {
    pub(super) fn new(
        replica: &Replica,
        fleet: &Fleet,
        name: &str,
        (mut set, unset): (Fields, &[String]),
        purpose: Purpose,
    ) -> ApiResult<Self> {
        let path = document_path(CERTS, name).at_field("name")?;
        let catalog = &fleet.catalog;
        let document = replica.document(&path);
        let stored = |field: &str| document.and_then(|document| document.value(field));
        if stored(TYPE).is_none() || set.contains_key("account") {
            set.entry(TYPE.to_owned()).or_insert("acme".into());
        }
        let is_acme = set.get(TYPE).or(stored(TYPE)).is_some_and(|name| name == "acme");
        // An ACME certificate defaults to the only account, and to the only plugin.
        let defaults = [
            ("account", name_if_only_entry(&catalog.accounts)),
            ("plugin", name_if_only_entry(&catalog.plugins)),
        ];
        for (field, default) in defaults {
            if !is_acme || set.contains_key(field) || stored(field).is_some() {
                continue;
            }
            let value = match default {
                Some(name) => name,
                None if purpose == Purpose::Plan => "new-account".into(),
                None => return Err(missing_field_error(field)),
            };
            set.insert(field.to_owned(), value);
        }
        let edit = build_edit(replica, &path, set, unset)?;
        let edit = validation::normalize_edit(replica, &path, edit, &fleet.roster);
        let after = validation::fields_after_edit(document, &edit);
        let before = document.map(validation::document_fields).unwrap_or_default();
        let after_fields = validation::borrow_fields(&after);
        let mut faults = peerage_settings::new_violations(path.as_str(), &before, &after_fields);
        // The `type` of a certificate may change, although the schema marks it as immutable.
        faults
            .retain(|fault| !matches!(fault.wrong, peerage_settings::ViolationKind::Fixed { .. }));
        faults.extend(validation::unknown_nodes(&path, &before, &after_fields));
        if !faults.is_empty() {
            return Err(validation::validation_error(&path, &faults));
        }

        let spec = deserialize_document(path.as_str(), after)
            .map_err(|problem| bad_request(problem.message))?;
        let draft = Self { edit: (path, edit), spec };
        if purpose == Purpose::Write {
            draft.validate_spec(fleet, name).map_err(|FieldProblem { field, message: why }| {
                ApiError { field, ..refused_error(format!("{CERTS}{name}: {why}")) }
            })?;
        }
        Ok(draft)
    }

    /// Rejects changes that affect the hosts (files, reload commands, web UI), unless the caller
    /// has the privilege to modify all certificates.
    pub(super) fn authorize_host_effects(
        self,
        before: Option<&Spec>,
        policy: &Policy,
        caller: &Caller,
    ) -> ApiResult<Self> {
        if host_effects(&self.spec) != before.and_then(host_effects) {
            authorize(policy, caller, Privilege::CertModify.on(Resource::Cert("")))?;
        }
        Ok(self)
    }

    /// Rejects a spec that no node could order, or whose directory overlaps that of another
    /// certificate.
    fn validate_spec(&self, fleet: &Fleet, name: &str) -> Result<(), FieldProblem> {
        let spec = &self.spec;
        let roster = &fleet.roster;
        if spec.disable {
            return Ok(());
        }
        let mut others = fleet.catalog.specs.iter().filter(|(other, _)| &***other != name);
        // The error does not name the other certificate, because the caller might not be allowed to
        // see it.
        if others.any(|(_, other)| {
            other.value.as_ref().is_ok_and(|other| shares_folder(spec, other, roster))
        }) {
            return Err(FieldProblem::at(
                "folder",
                "another certificate already uses that directory: use a separate one for each",
            ));
        }

        let slots = Catalog::slots(name, spec, roster);
        let cases = slots.iter().filter_map(|slot| fleet.case_with(slot, spec));
        let verdicts = cases.map(|case| match spec.issuer {
            Issuer::Manual => case.names.map(drop),
            _ => {
                case.source()?;
                case.names.and_then(|names| fleet.check_names_with_ca(spec, &names))
            }
        });
        // One node that can order the certificate is enough.
        verdicts.reduce(Result::or).unwrap_or(Ok(()))
    }
}

fn missing_field_error(field: &str) -> ApiError {
    let message = format!("specify the {field} of this certificate, as {field}=NAME");
    let hint = format!(
        "add one with `peerage acme {field} add`, or use `--ca internal`, which needs none"
    );
    bad_request(message).hint(hint).at(field)
}

/// Returns the parts of a certificate that change its hosts, or `None` if it changes none.
fn host_effects(spec: &Spec) -> Option<impl PartialEq + use<>> {
    let has_effect = spec.web
        || spec.files.folder.is_some()
        || spec.files.reload.is_some()
        || spec.files.check.is_some();
    has_effect.then(|| (spec.files.clone(), spec.web, spec.nodes.clone()))
}

fn shares_folder(spec: &Spec, other: &Spec, roster: &Roster) -> bool {
    let folders = spec.files.folder.as_ref().zip(other.files.folder.as_ref());
    folders.is_some_and(|(own, other)| own.starts_with(other) || other.starts_with(own))
        && !other.disable
        && spec.members(roster).any(|member| other.is_for(member, roster))
}

fn name_if_only_entry<T>(entries: &BTreeMap<Arc<str>, T>) -> Option<Value> {
    if entries.len() != 1 {
        return None;
    }
    entries.keys().next().map(|name| Value::from(&**name))
}
