//! Writes imported settings documents, without changing those that exist.
//!
//! The agent validates them in dry runs, so its rules are not repeated here. If it rejects a
//! document, the optional fields and their items are tried one by one, and only the rejected ones are left out.

use std::collections::{BTreeMap, BTreeSet};

use peerage_api::redact::split_proxy_password;
use peerage_api::settings::apply::{Applied, ApplyDocuments};
use peerage_api::settings::schema::{FieldInfo, SectionInfo};
use peerage_api::settings::{Document, Fields, ListDocuments};
use peerage_api::{ApiError, ErrorCode};
use serde_json::Value;

use super::history::History;
use super::report::{Outcome, Report};
use crate::Client;

/// The only document that is merged, because a cluster has just one.
pub(super) const OPTIONS: &str = "options";

/// Optional fields that a document is not imported without: they limit where it applies, or its
/// required fields depend on them.
const ESSENTIAL_FIELDS: [&str; 4] = ["type", "nodes", "tag", "secret"];

/// Fields whose loss does not change what a document does.
const COSMETIC_FIELDS: [&str; 2] = ["comment", "author"];

/// Fields that may contain a credential, which the agent's errors would quote.
const UNQUOTED_FIELDS: [&str; 3] = ["http_proxy", "url", "header"];

/// The fields that name other documents of the same section.
const REFERENCE_FIELDS: [&str; 3] = ["target", "zone", "vnet"];

/// The sections in which an ID may be changed. Guests refer to storages and networks by theirs.
const RENAMED_SECTIONS: [&str; 3] = ["notify", "metrics", "acme/plugins"];

/// A document to import.
#[derive(Debug)]
pub(super) struct Draft {
    pub(super) path: String,
    pub(super) fields: Fields,
    /// Why the import disables the document, if it does.
    disabled_because: Option<&'static str>,
    /// Its path with the ID of Proxmox VE, if that is not valid here.
    former_path: Option<String>,
}

impl Draft {
    pub(super) fn new(path: String, fields: Fields) -> Self {
        Self { path, fields, disabled_because: None, former_path: None }
    }

    pub(super) fn set(&mut self, field: &str, value: impl Into<Value>) {
        self.fields.insert(field.to_owned(), value.into());
    }

    pub(super) fn set_default(&mut self, field: &str, value: impl Into<Value>) {
        self.fields.entry(field.to_owned()).or_insert_with(|| value.into());
    }

    /// Removes a field and returns its text.
    pub(super) fn take(&mut self, field: &str) -> Option<String> {
        self.fields.remove(field)?.as_str().map(str::to_owned)
    }

    pub(super) fn disable(&mut self, reason: &'static str) {
        self.set("disable", true);
        self.disabled_because.get_or_insert(reason);
    }

    /// Changes the IDs that Proxmox VE accepts and peerage does not, in the path and in references.
    fn normalize_ids(&mut self) {
        let Some((section, id)) =
            self.path.rsplit_once('/').filter(|parts| RENAMED_SECTIONS.contains(&parts.0))
        else {
            return;
        };
        let path = format!("{section}/{}", normalize_id(id));
        if path != self.path {
            self.former_path = Some(std::mem::replace(&mut self.path, path));
        }
        let targets = self.fields.get_mut("target").and_then(Value::as_array_mut);
        for target in targets.into_iter().flatten() {
            *target = normalize_id(target.as_str().unwrap_or_default()).into();
        }
    }

    /// Returns the name of a field in the report.
    pub(super) fn item(&self, field: &str) -> String {
        format!("{} {field}", self.path)
    }
}

/// Adds drafts to the cluster. A draft must come after those that it refers to.
pub(super) struct DocumentWriter<'a> {
    client: &'a Client,
    members: &'a BTreeSet<String>,
    history: &'a mut History,
    existing: BTreeMap<String, Fields>,
    /// The paths of the documents that were added or found unchanged.
    imported: BTreeSet<String>,
    /// The documents that a dry run would have added. Later drafts may refer to them.
    unwritten: Vec<Document>,
}

impl<'a> DocumentWriter<'a> {
    pub(super) async fn new(
        client: &'a Client,
        members: &'a BTreeSet<String>,
        history: &'a mut History,
    ) -> Result<Self, ApiError> {
        let documents = client.call(&ListDocuments::default()).await?;
        let existing =
            documents.into_iter().map(|document| (document.path, document.fields)).collect();
        Ok(Self {
            client,
            members,
            history,
            existing,
            imported: BTreeSet::new(),
            unwritten: Vec::new(),
        })
    }

    /// Returns whether the document at `path` is the imported one.
    pub(super) fn is_imported(&self, path: &str) -> bool {
        self.imported.contains(path)
    }

    /// Imports a draft and reports the outcome. Returns whether it added anything.
    ///
    /// # Errors
    /// Only those that end the import.
    pub(super) async fn write(
        &mut self,
        mut draft: Draft,
        report: &mut Report,
    ) -> Result<bool, ApiError> {
        draft.normalize_ids();
        let path = draft.path.clone();
        // A disabled document has no effect, so it can be removed and imported again.
        let is_disabled = draft.fields.get("disable") == Some(&Value::Bool(true));
        if !is_disabled
            && !self.existing.contains_key(&path)
            && self.history.was_removed(&path, report)
        {
            return Ok(false);
        }

        let Some(schema) = schema_of(&draft) else {
            let kind = draft.take("type").unwrap_or_default();
            report.skip(&path, &format!("peerage has no type {kind}"));
            return Ok(false);
        };
        for field in Vec::from_iter(draft.fields.keys().cloned()) {
            if field != "type" && !schema.iter().any(|known| known.name == field) {
                report.skip(&draft.item(&field), "peerage has no such field");
                draft.fields.remove(&field);
            }
        }
        if !self.retain_resolvable(&mut draft, report) {
            return Ok(false);
        }

        let outcome = if path == OPTIONS {
            self.merge(draft, report).await
        } else {
            self.create(draft, &schema, report).await
        };
        if self.is_imported(&path) {
            self.history.insert(&path);
        }
        match outcome {
            Ok(has_added) => Ok(has_added),
            Err(error) => {
                report.reject(&path, error)?;
                Ok(false)
            }
        }
    }

    /// Sets the fields that the document lacks. Returns whether it added any.
    async fn merge(&mut self, draft: Draft, report: &mut Report) -> Result<bool, ApiError> {
        let mut has_added = false;
        for (field, value) in &draft.fields {
            let item = draft.item(field);
            let mut fields = Fields::from([(field.clone(), value.clone())]);
            if field == "http_proxy"
                && let Some((url, password)) = value.as_str().and_then(split_proxy_password)
            {
                fields.insert(field.clone(), url.into());
                fields.insert("http_proxy_password".to_owned(), password.into());
            } else if item_count(value) > 1 && self.is_rejected(&draft.path, &fields).await {
                self.retain_valid_items(&draft.path, &mut fields, field, report).await?;
            }

            let existing = self.existing.get(&draft.path);
            let is_set = existing.is_some_and(|old| fields.keys().any(|key| old.contains_key(key)));
            if !is_set && self.history.was_removed(&item, report) {
                continue;
            }
            // A field that has a value is only compared.
            let dry_run = is_set || report.is_dry_run();
            match self.apply(&draft.path, &fields, dry_run).await {
                Err(error) => report.reject(&item, error)?,
                Ok(applied) if applied.changed == 0 => {
                    report.record(Outcome::Unchanged, &item, "");
                    self.history.insert(&item);
                }
                Ok(_) if is_set => report.record(Outcome::Kept, &item, "it has another value"),
                Ok(_) => {
                    report.record(Outcome::Added, &item, "");
                    self.history.insert(&item);
                    has_added = true;
                }
            }
        }
        Ok(has_added)
    }

    /// Adds the document, or only compares it if it exists. Returns whether it was added.
    async fn create(
        &mut self,
        mut draft: Draft,
        schema: &[FieldInfo],
        report: &mut Report,
    ) -> Result<bool, ApiError> {
        let path = draft.path.clone();
        if self.existing.contains_key(&path) {
            self.compare(draft, schema, report).await?;
            return Ok(false);
        }
        self.retain_valid(&mut draft, schema, report).await?;
        if report.is_dry_run() {
            let path = path.clone();
            let fields = draft.fields;
            self.unwritten.push(Document { path, fields, ..Document::default() });
        } else {
            let dry_run = false;
            self.apply(&path, &draft.fields, dry_run).await?;
        }
        let reason = draft.disabled_because.map(|reason| format!("disabled: {reason}"));
        let renamed = draft.former_path.map(|former| format!("renamed from {former}"));
        let notes = Vec::from_iter(renamed.into_iter().chain(reason));
        report.record(Outcome::Added, &path, &notes.join("; "));
        self.imported.insert(path);
        Ok(true)
    }

    /// Reports whether the existing document equals the draft. `disable` does not count, because
    /// users are expected to change it.
    async fn compare(
        &mut self,
        mut draft: Draft,
        schema: &[FieldInfo],
        report: &mut Report,
    ) -> Result<(), ApiError> {
        let path = draft.path.clone();
        draft.fields.remove("disable");
        let compared = async {
            self.retain_valid(&mut draft, schema, report).await?;
            // `retain_valid` may have disabled the draft.
            draft.fields.remove("disable");
            self.validate(&draft).await
        };
        let reason = match compared.await {
            Ok(applied) => match applied.changes.into_iter().find(|change| change.path == path) {
                Some(change) => {
                    let fields = Vec::from_iter(change.set.into_keys()).join(", ");
                    format!("it exists and differs in {fields}")
                }
                None => {
                    report.record(Outcome::Unchanged, &path, "");
                    self.imported.insert(path);
                    return Ok(());
                }
            },
            Err(error) if error.code == ErrorCode::BadRequest => "it exists and differs".to_owned(),
            Err(error) => return Err(error),
        };
        report.record(Outcome::Kept, &path, &reason);
        Ok(())
    }

    /// Removes the optional fields that the agent rejects, and disables the draft if that changes
    /// what it does.
    ///
    /// # Errors
    /// The agent rejects the draft even without its optional fields.
    async fn retain_valid(
        &self,
        draft: &mut Draft,
        schema: &[FieldInfo],
        report: &mut Report,
    ) -> Result<(), ApiError> {
        match self.validate(draft).await {
            Err(error) if error.code == ErrorCode::BadRequest => {}
            other => return other.map(drop),
        }
        let (essential, optional): (Fields, Fields) =
            std::mem::take(&mut draft.fields).into_iter().partition(|(name, value)| {
                let is_valid_disable = name == "disable" && value.is_boolean();
                let is_required = schema.iter().any(|field| field.required && field.name == *name);
                ESSENTIAL_FIELDS.contains(&name.as_str()) || is_valid_disable || is_required
            });
        draft.fields = essential;
        self.validate(draft).await?;

        let mut is_incomplete = false;
        for (field, value) in optional {
            draft.set(&field, value);
            if let Err(error) = self.validate(draft).await {
                if !self.retain_valid_items(&draft.path, &mut draft.fields, &field, report).await? {
                    draft.fields.remove(&field);
                    report.reject(&draft.item(&field), error)?;
                }
                is_incomplete |= !COSMETIC_FIELDS.contains(&field.as_str());
            }
        }
        if is_incomplete {
            draft.disable("a field is missing");
        }
        Ok(())
    }

    /// Reduces a rejected list or group to the items that the agent accepts, and reports the others.
    /// Returns false, and changes nothing, if it accepts none.
    async fn retain_valid_items(
        &self,
        path: &str,
        fields: &mut Fields,
        field: &str,
        report: &mut Report,
    ) -> Result<bool, ApiError> {
        let items = fields[field].clone();
        let mut kept = Vec::new();
        let mut rejected = Vec::new();
        let mut trial = fields.clone();
        for index in 0..item_count(&items) {
            kept.push(index);
            trial.insert(field.to_owned(), select_items(&items, &kept));
            if let Err(error) = self.dry_run(path, &trial).await {
                kept.pop();
                rejected.push(error);
            }
        }
        if kept.is_empty() {
            return Ok(false);
        }
        fields.insert(field.to_owned(), select_items(&items, &kept));
        for error in rejected {
            report.reject(&format!("{path} {field}"), error)?;
        }
        Ok(true)
    }

    /// Has the agent check a draft in a dry run.
    async fn validate(&self, draft: &Draft) -> Result<Applied, ApiError> {
        self.dry_run(&draft.path, &draft.fields).await
    }

    async fn dry_run(&self, path: &str, fields: &Fields) -> Result<Applied, ApiError> {
        let dry_run = true;
        self.apply(path, fields, dry_run).await
    }

    async fn is_rejected(&self, path: &str, fields: &Fields) -> bool {
        self.dry_run(path, fields).await.is_err_and(|error| error.code == ErrorCode::BadRequest)
    }

    /// Removes the nodes that are not members and the documents that were not imported. Returns
    /// false if a field has none left: without `nodes`, a document would apply to all of them.
    fn retain_resolvable(&self, draft: &mut Draft, report: &mut Report) -> bool {
        let is_storage = draft.path.split('/').next() == Some("storage");
        let references = if is_storage { &[][..] } else { &REFERENCE_FIELDS[..] };
        for field in references.iter().chain(&["nodes"]) {
            let item = draft.item(field);
            let is_resolvable = match draft.fields.get_mut(*field) {
                None => true,
                Some(Value::Array(names)) => {
                    names.retain(|name| {
                        self.check_reference(&draft.path, field, name, &item, report)
                    });
                    !names.is_empty()
                }
                Some(name) => self.check_reference(&draft.path, field, name, &item, report),
            };
            if !is_resolvable {
                let reason = format!("none of the values of its field {field} could be imported");
                report.skip(&draft.path, &reason);
                return false;
            }
        }
        true
    }

    /// Returns whether `name`, a value of `field` in the document at `from`, refers to something
    /// that exists. If not, reports `item` as skipped.
    fn check_reference(
        &self,
        from: &str,
        field: &str,
        name: &Value,
        item: &str,
        report: &mut Report,
    ) -> bool {
        let name = name.as_str().unwrap_or_default();
        let section = from.split('/').next().unwrap_or_default();
        let path = format!("{section}/{name}");
        let problem = if field == "nodes" {
            (!self.members.contains(name)).then(|| format!("{name} is not a member"))
        } else {
            // A comparison writes nothing, so it may refer to an edited document.
            let is_compared = self.existing.contains_key(from) && self.existing.contains_key(&path);
            (!is_compared && !self.is_imported(&path)).then(|| format!("{path} was not imported"))
        };
        let Some(problem) = problem else { return true };
        report.skip(item, &problem);
        false
    }

    /// Writes a document, together with the unwritten ones that it may refer to.
    async fn apply(&self, path: &str, fields: &Fields, dry_run: bool) -> Result<Applied, ApiError> {
        let section = path.split('/').next().unwrap_or_default();
        let has_references = REFERENCE_FIELDS.iter().any(|field| fields.contains_key(*field));
        let needed =
            self.unwritten.iter().filter(|other| has_references && other.path.starts_with(section));
        let mut documents = Vec::from_iter(needed.cloned());
        let document =
            Document { path: path.to_owned(), fields: fields.clone(), ..Document::default() };
        documents.push(document);
        let request = ApplyDocuments { documents, dry_run, ..ApplyDocuments::default() };
        self.client.call(&request).await.map_err(|error| redact_error(error, path, fields))
    }
}

fn normalize_id(id: &str) -> String {
    let starts_well =
        id.len() > 1 && id.starts_with(|character: char| character.is_ascii_alphabetic());
    let ends_well = id.ends_with(|character: char| character.is_ascii_alphanumeric());
    format!("{}{id}{}", if starts_well { "" } else { "pve-" }, if ends_well { "" } else { "pve" })
}

fn item_count(value: &Value) -> usize {
    match value {
        Value::Array(list) => list.len(),
        Value::Object(group) => group.len(),
        _ => 0,
    }
}

/// Returns a list or group with only the items at these positions.
fn select_items(value: &Value, positions: &[usize]) -> Value {
    match value {
        Value::Object(group) => positions
            .iter()
            .filter_map(|at| group.iter().nth(*at))
            .map(|(key, item)| (key.clone(), item.clone()))
            .collect(),
        list => positions.iter().map(|at| list[*at].clone()).collect(),
    }
}

/// Returns the fields that the draft's type has, or `None` if there is no such type.
fn schema_of(draft: &Draft) -> Option<Vec<FieldInfo>> {
    let SectionInfo { mut fields, types, .. } = SectionInfo::at(&draft.path)?;
    if !types.is_empty() {
        let name = draft.fields.get("type")?;
        fields.extend(types.into_iter().find(|known| *name == known.name)?.fields);
    }
    Some(fields)
}

/// Removes the path, which the report shows anyway. Replaces the whole message if it may quote a
/// credential, because an error can describe more problems than that of its field.
fn redact_error(mut error: ApiError, path: &str, fields: &Fields) -> ApiError {
    if !matches!(error.code, ErrorCode::BadRequest | ErrorCode::TooLarge | ErrorCode::Refused) {
        return error;
    }
    if UNQUOTED_FIELDS.iter().any(|field| fields.contains_key(*field)) {
        error.message = match &error.field {
            Some(field) => format!("peerage does not accept the value of {field}"),
            None => "peerage does not accept these settings".to_owned(),
        };
    } else if let Some(problems) = error.message.strip_prefix(&format!("{path}: ")) {
        error.message = problems.to_owned();
    }
    error
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_keeps_its_reason_unless_that_may_quote_a_credential() {
        let error = ApiError::new(ErrorCode::BadRequest, "notify/a: method of a/hunter2 is wrong");
        let plain = redact_error(error.clone(), "notify/a", &Fields::new());
        assert_eq!(plain.message, "method of a/hunter2 is wrong");

        let fields = Fields::from_iter([
            ("url".to_owned(), "htp://a/hunter2".into()),
            ("method".to_owned(), "x".into()),
        ]);
        for (error, shown) in [
            (error.clone().at("method"), "peerage does not accept the value of method"),
            (error.clone().at("url"), "peerage does not accept the value of url"),
            (error, "peerage does not accept these settings"),
        ] {
            assert_eq!(redact_error(error, "notify/a", &fields).message, shown);
        }
    }
}
