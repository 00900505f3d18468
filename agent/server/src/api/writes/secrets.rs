//! Secrets in the settings: encrypts them on write and decrypts them for authorized callers.

use std::collections::{BTreeMap, BTreeSet};

use peerage_access_proto::approval::{Author, DeniedError, Secret, approval_record_edits};
use peerage_access_proto::{Caller, Privilege, Resource, Subject};
use peerage_api::settings::Fields;
use peerage_api::settings::secrets::{ExposedSecret, ListExposed, USER_PATH_PREFIX};
use peerage_api::{ApiError, ApiResult, ErrorCode};
use peerage_cluster::roster::Roster;
use peerage_cluster::secrets::{self, DecryptError, Sealer, SecretExposure};
use peerage_crdt::{Document, Edit, Field, Path, Replica};
use peerage_monitor_proto::tasks::{TaskRecord, TaskStatus};
use peerage_node::feed::FeedEvent;
use peerage_node::replica::Edits;
use peerage_settings::{Section, TYPE};
use peerage_types::redact::split_proxy_password;
use peerage_types::sealing::is_sealed;
use serde_json::{Value, json};

use super::write_options::{RevertScope, WriteOptions};
use crate::api::failure::{bad_request, read_replica, refused_error};
use crate::api::{Agent, List, Serve, VisibilityFilter, authorize};

/// Maximum number of key holders listed in a message.
const HOLDERS_LISTED_MAX: usize = 3;

impl Serve<ListExposed> for Agent {
    async fn serve(&self, _: &Caller, _: ListExposed) -> ApiResult<List<ExposedSecret>> {
        let Some(membership) = self.node.membership() else {
            return Ok(List::from_vec(Vec::new()));
        };
        let roster = membership.roster();
        let access = self.sign_in.rights().policy().access;
        let exposed = read_replica(&membership, move |replica| {
            let mut exposed = Vec::new();
            for SecretExposure { path, field, to } in secrets::exposed_secrets(replica, &roster) {
                let path = match Subject::at(&path) {
                    Some(Subject::User(id)) => format!("{USER_PATH_PREFIX}{}", access.name_of(&id)),
                    _ => path.to_string(),
                };
                let known_to = to.iter().map(|node| roster.name_of(node)).collect();
                exposed.push(ExposedSecret { path, field: field.to_string(), known_to });
            }
            exposed
        });
        Ok(List::from_vec(exposed.await?))
    }
}

impl Agent {
    /// Checks that the caller may see a document's secrets, and emits an event that records it.
    pub(crate) fn authorize_reveal(&self, caller: &Caller, path: &str) -> ApiResult<()> {
        let policy = self.sign_in.rights().policy();
        authorize(&policy, caller, Privilege::SecretsAudit.on(Resource::Setting(path)))?;
        let message = format!("the secrets of {path} were shown to {}", caller.actor().who);
        let task = TaskRecord::new("secret.reveal", path, format!("settings/{path}"));
        self.node.tasks().record(task.by(&self.caller_label(caller)), TaskStatus::Ok, "");
        let event = FeedEvent::local_observation("secrets", &self.node.name(), message);
        let event = FeedEvent { data: json!({ "path": path }), ..event };
        self.node.events().publish(event, self.node.now().wall_ms);
        Ok(())
    }
}

/// Decrypts the sealed fields in place. Returns the reason for each field that cannot be decrypted.
pub(crate) fn decrypt_fields(
    replica: &Replica,
    roster: &Roster,
    path: &Path,
    fields: &mut Fields,
) -> BTreeMap<String, String> {
    let mut reasons = BTreeMap::new();
    for (name, value) in fields.iter_mut().filter(|(_, value)| is_sealed(value)) {
        let Ok(field) = Field::named(name) else { continue };
        match replica.open(path, &field, value) {
            Ok(opened) => *value = opened,
            Err(error) => {
                reasons.insert(name.clone(), decrypt_error_message(&error, roster));
            }
        }
    }
    reasons
}

/// Returns whether this encrypted value occurs in the document's history. If so, a write is allowed
/// to store it again as it is.
fn is_in_history(document: Option<&Document>, field: &Field, value: &Value) -> bool {
    let mut history = document.into_iter().flat_map(Document::history);
    history.any(|(change, _)| change.set.get(field) == Some(value))
}

/// Returns whether a field is a secret. If the document belongs to a settings section, the
/// section's schema decides. Otherwise a field is a secret if it has ever been stored encrypted.
fn is_secret(
    path: &Path,
    document: Option<&Document>,
    field: &Field,
    has_any_secrets: bool,
) -> bool {
    match Section::of(path.as_str()) {
        Some(_) => peerage_settings::is_secret(path.as_str(), field.as_str()),
        None if !has_any_secrets => false,
        None => {
            let mut history = document.into_iter().flat_map(Document::history);
            history.any(|(change, _)| change.set.get(field).is_some_and(is_sealed))
        }
    }
}

/// Encrypts the secret fields in the edits. Appends the records that approve the secrets'
/// destinations, and a new key epoch if one is needed. Every write to the settings passes through
/// here.
///
/// # Errors
/// The write would send a secret that the caller cannot read to a new destination, or contains an
/// encrypted value that cannot be decrypted.
pub(crate) fn encrypt_secrets(
    replica: &Replica,
    mut edits: Edits,
    options: WriteOptions,
) -> ApiResult<Edits> {
    let WriteOptions { visibility, all_secret, revert, dry_run } = options;
    let roster = &*visibility.policy.roster;
    let mut supplied = BTreeSet::new();
    let mut sealer = Sealer::new(replica, roster);
    let has_any_secrets = secrets::has_secrets(replica);
    for (path, edit) in edits.iter_mut().filter(|(path, _)| !path.is_reserved()) {
        let document = replica.document(path);
        let has_section = Section::of(path.as_str()).is_some();
        if path.as_str() == "options" && revert != RevertScope::Whole {
            move_proxy_password(edit, document)?;
        }
        if revert != RevertScope::Whole {
            keep_or_generate_restic_password(path, edit, document);
        }

        for (field, value) in &mut edit.set {
            // A value that is encrypted already stays as it is, if it belongs to this field.
            if is_sealed(value) {
                if !is_in_history(document, field, value) {
                    let opened = replica.open(path, field, value);
                    opened.map_err(|why| decrypt_error(&why, field.as_str(), roster))?;
                }
                continue;
            }
            let is_secret = is_secret(path, document, field, has_any_secrets);
            if all_secret && has_section && !is_secret {
                let message = format!("{path}: {field} is not a secret field of its section");
                let hint =
                    "omit `--secret`: the secret fields of built-in sections are always encrypted";
                return Err(bad_request(message).hint(hint));
            }
            if !(all_secret || is_secret) {
                continue;
            }

            let stored = document.and_then(|document| document.value(field.as_str()));
            supplied.insert((path.clone(), field.clone()));
            // Reuse the stored ciphertext for an unchanged value only if the caller is allowed to
            // read secrets. Otherwise the caller could confirm a guess by seeing that nothing
            // changed.
            let unchanged = stored.filter(|stored| {
                visibility.can_read_secrets(path.as_str())
                    && replica.open(path, field, stored).as_ref() == Ok(value)
            });
            *value = match unchanged {
                Some(stored) => stored.clone(),
                // `seal` could show whether the value was stored before.
                None if dry_run && !visibility.can_read_secrets(path.as_str()) => {
                    sealer.seal_with_current_key(path, field, value, &mut rand::rng())
                }
                None => sealer.seal(path, field, value, &mut rand::rng()),
            };
        }
    }

    // Approve the destinations of the secrets that the caller may read, or has supplied.
    let author = Author {
        name: &visibility.caller.actor().who,
        can_read_secrets: &|path| visibility.can_read_secrets(path),
        can_read_secrets_below: &|path| visibility.can_read_secrets_below(path),
        supplied: &supplied,
        is_revert: revert == RevertScope::Whole,
    };
    let records = approval_record_edits(replica, &edits, author)
        .map_err(|error| denied_error(&error, visibility))?;
    edits.extend(super::realm_trust::approval_edits(replica, &edits, options));
    edits.extend(records.into_iter().chain(sealer.into_new_epoch()));
    Ok(edits)
}

/// Gives a new restic storage a password. An existing one keeps it even if a file without secrets
/// replaces the document, because nothing else opens the repository.
fn keep_or_generate_restic_password(path: &Path, edit: &mut Edit, document: Option<&Document>) {
    let stored = |name: &str| document?.value(name);
    let is_restic = edit.set.get(TYPE).or(stored(TYPE)).is_some_and(|name| name == "restic");
    let Ok(field) = Field::named("password") else { return };
    let is_removal = edit.remove || edit.unset.contains(TYPE);
    if !path.as_str().starts_with("storage/") || !is_restic || is_removal {
        return;
    }
    edit.unset.remove(&field);
    if stored("password").is_none() {
        let password = format!("{:032x}", rand::random::<u128>());
        edit.set.entry(field).or_insert(password.into());
    }
}

/// Moves the password in a new `http_proxy` to the field that is encrypted, and removes it with the proxy.
fn move_proxy_password(edit: &mut Edit, options: Option<&Document>) -> ApiResult<()> {
    let (Ok(proxy), Ok(secret)) = (Field::named("http_proxy"), Field::named("http_proxy_password"))
    else {
        return Ok(());
    };
    let mut has_no_password = edit.unset.contains(&proxy);
    if let Some((url, password)) =
        edit.set.get(&proxy).and_then(Value::as_str).and_then(split_proxy_password)
    {
        if password.contains(char::REPLACEMENT_CHARACTER) {
            return Err(bad_request("the proxy's password has a percent escape that is not UTF-8")
                .hint("write % as %25"));
        }
        edit.set.insert(proxy, url.into());
        has_no_password = password.is_empty();
        if !has_no_password {
            edit.unset.remove(&secret);
            edit.set.insert(secret.clone(), password.into());
        }
    }
    if has_no_password
        && !edit.set.contains_key(&secret)
        && options.is_some_and(|options| options.value(secret.as_str()).is_some())
    {
        edit.unset.insert(secret);
    }
    Ok(())
}

/// Runs the checks of [`encrypt_secrets`] on all edits of a bulk revert at once. A dry run thus reports a
/// refusal, and a real run fails before its first commit.
pub(crate) fn check_revert_of_secrets(
    replica: &Replica,
    mut edits: Edits,
    options: WriteOptions,
) -> ApiResult<()> {
    edits.retain(|(path, _)| {
        Section::of(path.as_str()).and_then(Section::destination_fields).is_some()
    });
    encrypt_secrets(replica, edits, options).map(drop)
}

fn denied_error(error: &DeniedError, visibility: &VisibilityFilter) -> ApiError {
    let DeniedError { path, secret, .. } = error;
    if !visibility.can_read(path.as_str()) {
        let message = "this write would send a stored secret to a different destination";
        return ApiError::new(ErrorCode::Forbidden, message).hint(
            "enter the secret again with this change, or ask for the privilege to read secrets \
             (secrets.audit)",
        );
    }
    let right = format!("the privilege secrets.audit on /settings/{}", secret.source(path));
    let hint = match secret {
        Secret::Field(field) => format!("enter {field} again with this change, or ask for {right}"),
        Secret::ImportedKey(_) => format!("import the certificate again, or ask for {right}"),
        Secret::Proxied(_) => {
            format!("a proxy can read the secrets in plain HTTP requests, so this requires {right}")
        }
        _ => format!("any change to a template that uses secrets requires {right}"),
    };
    ApiError::new(ErrorCode::Forbidden, error.to_string()).hint(hint)
}

fn decrypt_error(why: &DecryptError, field: &str, roster: &Roster) -> ApiError {
    let message =
        format!("the secret {field} cannot be written: {}", decrypt_error_message(why, roster));
    refused_error(message).hint("specify the value itself")
}

fn decrypt_error_message(why: &DecryptError, roster: &Roster) -> String {
    match why {
        DecryptError::NoKey(holders) => {
            let names = holders.iter().filter(|node| roster.is_current(node));
            let names: Vec<String> =
                names.take(HOLDERS_LISTED_MAX).map(|n| roster.name_of(n)).collect();
            match names.as_slice() {
                [] => "no member has its key".to_owned(),
                names => format!(
                    "this node does not have the decryption key yet, and is fetching it from a \
                     member: {}",
                    names.join(", ")
                ),
            }
        }
        DecryptError::Strange => {
            "it was encrypted for another document, or in another cluster".to_owned()
        }
    }
}
