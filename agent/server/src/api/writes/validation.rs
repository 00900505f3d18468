//! Schema validation of settings. A write must match its section's fields, and the documents that
//! it references must exist. Node names are stored as IDs, and readers see the current names.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use peerage_api::settings::Fields;
use peerage_api::{ApiError, ApiResult, ErrorCode};
use peerage_cluster::roster::Roster;
use peerage_crdt::{Document, Edit, Field, Path, Replica};
use peerage_datacenter::validation::{find_problems, usability_problems};
use peerage_node::replica::Edits;
use peerage_settings::{FieldProblem, Section, Violation, ViolationKind};
use peerage_types::id::NodeId;
use serde_json::Value;

use super::network_validation::check_network;
use super::secrets;
use super::write_options::{RevertScope, WriteOptions};
use crate::api::VisibilityFilter;
use crate::api::failure::bad_request;
use crate::api::redaction::hidden_document_error;

/// Maximum number of violations or referring documents listed in one error message.
const LISTED_MAX: usize = 8;

/// The fields of each written document after the write. Empty if the write removes the document.
type FieldsAfterWrite = BTreeMap<Path, BTreeMap<String, Value>>;

/// Validates edits and prepares them for writing: replaces node names with IDs and encrypts
/// secrets. Appends the records that approve the secrets' destinations, and a new key epoch if
/// needed. Edits of reserved paths pass through unchanged.
///
/// # Errors
/// An edit violates its schema or would leave a dangling reference.
pub(crate) fn prepare_edits(
    replica: &Replica,
    edits: Edits,
    options: WriteOptions,
) -> ApiResult<Edits> {
    let visibility = options.visibility;
    let edits: Edits = edits
        .into_iter()
        .map(|(path, edit)| {
            let roster = &visibility.policy.roster;
            let edit = match options.revert {
                RevertScope::Whole => normalize_stored_edit(&path, edit, roster),
                _ => normalize_edit(replica, &path, edit, roster),
            };
            (path, edit)
        })
        .collect();

    let of_sections = edits.iter().filter(|(path, _)| Section::of(path.as_str()).is_some());
    let after: FieldsAfterWrite = of_sections
        .clone()
        .map(|(path, edit)| (path.clone(), fields_after_edit(replica.document(path), edit)))
        .collect();
    let referrers = LazyCell::new(|| referrers_by_path(replica, &after));
    for (path, _) in of_sections {
        let before = replica.document(path).map(document_fields).unwrap_or_default();
        let now = borrow_fields(&after[path]);
        let mut violations = schema_violations(path, &before, &now, options.revert);
        violations.extend(missing_references(path, &before, &now, replica, &after));
        violations.extend(unknown_nodes(path, &before, &now));
        if !violations.is_empty() {
            // In a revert, the violations would reveal stored values. Hide the details if the
            // caller is not allowed to read the document.
            if options.revert == RevertScope::Whole && !visibility.can_read(path.as_str()) {
                return Err(hidden_document_error());
            }
            return Err(validation_error(path, &violations));
        }
        if options.revert != RevertScope::Whole {
            check_usable(replica, path, &before, &now)?;
        }
        let is_removal = now.is_empty() && !before.is_empty();
        if is_removal && let Some(remaining) = referrers.get(path.as_str()) {
            return Err(still_referenced_error(path, remaining, visibility));
        }
    }

    if options.revert != RevertScope::Whole {
        check_network(replica, &after, visibility)?;
        check_custom_schemas(replica, &edits, options.all_secret)?;
    }
    secrets::encrypt_secrets(replica, edits, options)
}

/// Returns the violations of the section's schema that a write adds, and that `revert` does not allow.
fn schema_violations(
    path: &Path,
    before: &peerage_settings::Fields,
    now: &peerage_settings::Fields,
    revert: RevertScope,
) -> Vec<Violation> {
    let mut violations = peerage_settings::new_violations(path.as_str(), before, now);
    match revert {
        RevertScope::None => {}
        RevertScope::OneField => {
            // An immutable field may change here, but its violation hides those of its value.
            let mut unfixed = before.clone();
            for fault in &violations {
                if matches!(fault.wrong, ViolationKind::Fixed { .. }) {
                    unfixed.remove(fault.place.as_str());
                }
            }
            violations = peerage_settings::new_violations(path.as_str(), &unfixed, now);
            violations.retain(|fault| !matches!(fault.wrong, ViolationKind::Fixed { .. }));
        }
        RevertScope::Whole => violations.clear(),
    }
    violations
}

/// Returns all documents that refer to `path`, directly or transitively.
pub(crate) fn transitive_referrers(replica: &Replica, path: &Path) -> BTreeSet<Path> {
    let referrers = referrers_by_path(replica, &FieldsAfterWrite::new());
    let mut found = BTreeSet::new();
    let mut to_visit = vec![path];
    while let Some(path) = to_visit.pop() {
        for referrer in referrers.get(path.as_str()).into_iter().flatten() {
            if found.insert(referrer.clone()) {
                to_visit.push(referrer);
            }
        }
    }
    found.remove(path);
    found
}

/// Maps each referenced path to the documents that refer to it after the write.
fn referrers_by_path(
    replica: &Replica,
    after: &FieldsAfterWrite,
) -> BTreeMap<String, BTreeSet<Path>> {
    let mut referrers: BTreeMap<String, BTreeSet<Path>> = BTreeMap::new();
    let mut add_references = |path: &Path, fields: &peerage_settings::Fields| {
        for reference in peerage_settings::references(path.as_str(), fields) {
            referrers.entry(reference.path).or_default().insert(path.clone());
        }
    };
    let has_references = |section: &&Section| {
        peerage_settings::SECTIONS.iter().any(|other| section.can_reference(other))
    };
    for section in peerage_settings::SECTIONS.iter().filter(has_references) {
        let documents = replica.documents(section.name);
        for (path, document) in documents.filter(|(path, _)| !after.contains_key(*path)) {
            add_references(path, &document_fields(document));
            // Also count the references that the document will have again if its unconfirmed trial
            // change is rolled back.
            if let Some(after_rollback) = document.after_trials() {
                let fields = after_rollback.iter().map(|(name, value)| (name.as_str(), value));
                add_references(path, &fields.collect());
            }
        }
    }
    for (path, fields) in after {
        add_references(path, &borrow_fields(fields));
    }
    referrers
}

/// Returns a violation for each reference that the write adds to a missing document.
fn missing_references(
    path: &Path,
    before: &peerage_settings::Fields,
    now: &peerage_settings::Fields,
    replica: &Replica,
    after: &FieldsAfterWrite,
) -> Vec<Violation> {
    let old_references = peerage_settings::references(path.as_str(), before);
    let mut violations = Vec::new();
    for reference in peerage_settings::references(path.as_str(), now) {
        let is_old = old_references.iter().any(|old| old.path == reference.path);
        if is_old || has_target(&reference, replica, after) {
            continue;
        }
        let what = match reference.types {
            [] => reference.path,
            types => format!("{} (of type {})", reference.path, types.join(" or ")),
        };
        violations
            .push(Violation { place: reference.place, wrong: ViolationKind::Nowhere { what } });
    }
    violations
}

/// Returns whether the document that `reference` names exists after the write, with a fitting type.
fn has_target(
    reference: &peerage_settings::Reference,
    replica: &Replica,
    after: &FieldsAfterWrite,
) -> bool {
    let Ok(path) = reference.path.parse::<Path>() else { return false };
    let fields = match after.get(&path) {
        Some(fields) => borrow_fields(fields),
        None => replica.document(&path).map(document_fields).unwrap_or_default(),
    };
    let of_type = fields.get(peerage_settings::TYPE).and_then(|name| name.as_str());
    !fields.is_empty()
        && (reference.types.is_empty()
            || of_type.is_some_and(|name| reference.types.contains(&name)))
}

/// Describes the dangling references of a stored document. They arise when the target was removed
/// on the other side of a partition.
pub(crate) fn dangling_references(
    replica: &Replica,
    path: &Path,
    document: &Document,
) -> Vec<String> {
    let violations = missing_references(
        path,
        &peerage_settings::Fields::new(),
        &document_fields(document),
        replica,
        &FieldsAfterWrite::new(),
    );
    violations.iter().map(Violation::to_string).collect()
}

/// Validates edits against user-defined schemas, including schemas that the same write sets.
/// Violations that a document already had are tolerated.
fn check_custom_schemas(replica: &Replica, edits: &Edits, is_secret: bool) -> ApiResult<()> {
    let custom_edits = edits.iter().filter(|(path, _)| {
        !path.is_reserved() && peerage_settings::may_hold_schema(path.as_str())
    });
    let Ok(field) = Field::named(peerage_settings::SCHEMA) else { return Ok(()) };
    let mut schema_edits: BTreeMap<&str, &Edit> = BTreeMap::new();
    for (path, edit) in custom_edits.clone() {
        if edit.remove || edit.set.contains_key(&field) || edit.unset.contains(&field) {
            schema_edits.insert(path.as_str(), edit);
        }
    }

    for (path, edit) in custom_edits {
        if let Some(schema) = edit.set.get(&field) {
            if is_secret {
                let message = format!(
                    "{path}: a schema cannot be secret, because the nodes \
                     validate documents with it"
                );
                return Err(bad_request(message).hint("omit `--secret`"));
            }
            let violations = peerage_settings::schema_violations(schema);
            if !violations.is_empty() {
                return Err(validation_error(path, &violations));
            }
        }

        let schema = peerage_settings::schemas_above(path.as_str()).find_map(|above| {
            let stored = above.parse().ok().and_then(|above| replica.document(&above));
            match schema_edits.get(above) {
                Some(edit) => fields_after_edit(stored, edit).remove(peerage_settings::SCHEMA),
                None => stored?.value(peerage_settings::SCHEMA).cloned(),
            }
        });
        let Some(schema) = schema else { continue };
        let document = replica.document(path);
        let now = fields_after_edit(document, edit);
        if now.is_empty() {
            continue;
        }
        let mut violations = peerage_settings::custom_violations(&schema, &borrow_fields(&now));
        if let Some(document) = document.filter(|document| document.exists()) {
            let known = peerage_settings::custom_violations(&schema, &document_fields(document));
            // If the list of known violations is cut off, none can be shown to be new.
            violations.retain(|fault| {
                peerage_settings::is_violation_list_complete(&known) && !known.contains(fault)
            });
        }
        if !violations.is_empty() {
            return Err(validation_error(path, &violations));
        }
    }
    Ok(())
}

/// Returns a violation for each unknown node name that the write adds.
pub(crate) fn unknown_nodes(
    path: &Path,
    before: &peerage_settings::Fields,
    now: &peerage_settings::Fields,
) -> Vec<Violation> {
    let named_before: BTreeSet<String> =
        peerage_settings::nodes(path.as_str(), before).into_iter().map(|(_, name)| name).collect();
    // Known names have already been replaced with IDs, so any remaining name is unknown.
    let named = peerage_settings::nodes(path.as_str(), now).into_iter();
    let unknown =
        named.filter(|(_, id)| id.parse::<NodeId>().is_err() && !named_before.contains(id));
    unknown
        .map(|(place, name)| Violation {
            place,
            wrong: ViolationKind::Nowhere { what: format!("the node {name}") },
        })
        .collect()
}

/// Rejects a write that would add a reason why nodes cannot use the document. Existing ones are
/// tolerated, so that a document written by an older version can still be changed.
fn check_usable(
    replica: &Replica,
    path: &Path,
    before: &peerage_settings::Fields,
    now: &peerage_settings::Fields,
) -> ApiResult<()> {
    let problems_of = |fields: &peerage_settings::Fields| {
        // The placeholders of a webhook need the names of its secrets, but not their values.
        let opened = fields
            .get("secret")
            .and_then(|sealed| replica.open(path, &Field::named("secret").ok()?, sealed).ok());
        let names = opened
            .as_ref()
            .and_then(Value::as_object)
            .map(|map| Value::from_iter(map.keys().map(|name| (name, "-"))));
        let mut fields = fields.clone();
        fields.extend(names.as_ref().map(|names| ("secret", names)));
        find_problems(path.as_str(), &fields)
    };
    let known = BTreeSet::from_iter(problems_of(before));
    let mut problems = problems_of(now);
    problems.retain(|problem| !known.contains(problem));
    if problems.is_empty() { Ok(()) } else { Err(validation_error(path, &problems)) }
}

/// Describes why a stored document does not take effect as it was meant: it has a value that nodes
/// cannot use, or names a node that is no longer a member.
pub(crate) fn stored_problems(path: &Path, document: &Document, roster: &Roster) -> Vec<String> {
    let fields = document_fields(document);
    let mut problems = Vec::from_iter(usability_problems(path.as_str(), &fields));
    for (place, id) in peerage_settings::nodes(path.as_str(), &fields) {
        let Some(id) = id.parse::<NodeId>().ok().filter(|id| !roster.is_current(id)) else {
            continue;
        };
        let name = roster.name_of(&id);
        let short = id.short();
        let remedy = match roster.holder_of(&name) {
            Some(_) => "another node now has that name: set the field again to refer to that node",
            None => "replace it with a current member, or remove it from the field",
        };
        let place = peerage_settings::describe_place(&place);
        let problem =
            format!("{place} names {name} ({short}), which is no longer a member; {remedy}");
        problems.push(problem);
    }
    problems
}

/// Normalizes a user's edit: converts values to their stored form, and node names to IDs.
pub(crate) fn normalize_edit(
    replica: &Replica,
    path: &Path,
    mut edit: Edit,
    roster: &Roster,
) -> Edit {
    if Section::of(path.as_str()).is_some() {
        let stored = replica.document(path).map(document_fields).unwrap_or_default();
        let set = std::mem::take(&mut edit.set).into_iter();
        let mut set = set.map(|(field, value)| (field.to_string(), value)).collect();
        peerage_settings::normalize_fields(path.as_str(), &stored, &mut set);
        edit.set = set
            .into_iter()
            .filter_map(|(name, value)| Some((Field::named(&name).ok()?, value)))
            .collect();
        edit.unset.retain(|field| !edit.set.contains_key(field));
    }
    normalize_stored_edit(path, edit, roster)
}

/// Normalizes an edit whose values keep their spelling: converts their types, and node names to IDs.
fn normalize_stored_edit(path: &Path, mut edit: Edit, roster: &Roster) -> Edit {
    let id_of = |name: &str| match name.parse::<NodeId>() {
        Ok(_) => name.to_owned(),
        Err(_) => {
            roster.resolve(name).map_or_else(|_| name.to_owned(), |member| member.id.to_string())
        }
    };
    let section = Section::of(path.as_str());
    for (field, value) in &mut edit.set {
        if let Some(rule) = section.and_then(|section| section.rule(field.as_str())) {
            *value = rule.kind.coerce(value.take());
        }
        if let Some(by_id) =
            peerage_settings::map_node_refs(path.as_str(), field.as_str(), value, &id_of)
        {
            *value = by_id;
        }
    }
    edit
}

/// Returns a message for each schema violation of a stored document.
pub(crate) fn violation_messages(path: &str, fields: &Fields) -> Vec<String> {
    let fields = fields.iter().map(|(name, value)| (name.as_str(), value)).collect();
    let describe = |fault: &Violation| match fault.may_be_newer() {
        true => format!("{fault} (the value is kept, because a newer version may support it)"),
        false => fault.to_string(),
    };
    peerage_settings::section_violations(path, &fields).iter().map(describe).collect()
}

pub(crate) fn document_fields(document: &Document) -> peerage_settings::Fields<'_> {
    document.fields().map(|(field, value, _)| (field.as_str(), value)).collect()
}

pub(crate) fn borrow_fields(fields: &BTreeMap<String, Value>) -> peerage_settings::Fields<'_> {
    fields.iter().map(|(name, value)| (name.as_str(), value)).collect()
}

pub(crate) fn fields_after_edit(
    document: Option<&Document>,
    edit: &Edit,
) -> BTreeMap<String, Value> {
    if edit.remove {
        return BTreeMap::new();
    }
    let before = document.into_iter().flat_map(Document::fields);
    let stays = before.filter(|(field, ..)| !edit.unset.contains(*field));
    let stays = stays.map(|(field, value, _)| (field.to_string(), value.clone()));
    let set = edit.set.iter().map(|(field, value)| (field.to_string(), value.clone()));
    stays.chain(set).collect()
}

/// Lists the violations in one error, which names the field of the first.
pub(crate) fn validation_error<V: Clone + ToString + Into<FieldProblem>>(
    path: &Path,
    violations: &[V],
) -> ApiError {
    let first: Option<FieldProblem> = violations.first().cloned().map(Into::into);
    let listed =
        violations.iter().take(LISTED_MAX).map(ToString::to_string).collect::<Vec<_>>().join("; ");
    let more = match violations.len().saturating_sub(LISTED_MAX) {
        0 => String::new(),
        more => format!("; and {more} more"),
    };
    let hint = match Section::of(path.as_str()) {
        Some(section) => format!("`peerage settings schema {}` shows the fields", section.name),
        None => {
            format!("see the settings guide for schemas in the field {}", peerage_settings::SCHEMA)
        }
    };
    let error = bad_request(format!("{listed}{more}")).in_document(path.as_str()).hint(hint);
    ApiError { field: first.and_then(|problem| problem.field), ..error }
}

fn still_referenced_error(
    path: &Path,
    referrers: &BTreeSet<Path>,
    visibility: &VisibilityFilter,
) -> ApiError {
    let readable =
        referrers.iter().filter(|path| visibility.can_read(path.as_str())).take(LISTED_MAX);
    let mut named: Vec<String> = readable.map(Path::to_string).collect();
    match referrers.len() - named.len() {
        0 => {}
        1 if named.is_empty() => named.push("another document".to_owned()),
        more => named.push(format!("{more} other documents")),
    }
    let verb = if referrers.len() == 1 { "refers" } else { "refer" };
    let message =
        format!("{} {verb} to {}", named.join(", "), visibility.redact_path(path.as_str()));
    ApiError::new(ErrorCode::NeedsForce, message).hint(
        "change those settings first, or remove them too with `peerage settings unset --force`",
    )
}
