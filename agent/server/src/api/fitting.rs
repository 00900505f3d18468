//! Schema validation of settings. A write must match its section's fields, and the documents that
//! it references must exist. Node names are stored as IDs, and readers see the current names.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use peerage_api::settings::Fields;
use peerage_api::{ApiError, ErrorCode};
use peerage_cluster::roster::Roster;
use peerage_crdt::{Document, Edit, Field, Path, Replica};
use peerage_model::settings::{self, Fault, Section, Wrong};
use peerage_node::replica::Edits;
use peerage_types::id::NodeId;
use serde_json::Value;

use super::redaction::hidden_refusal;
use super::write_options::{Returns, WriteOptions};
use super::{Answer, Sight, secrets};

/// Maximum number of violations or referring documents listed in one error message.
const NAMED_MAX: usize = 8;

/// The fields of each written document after the write. Empty if the write removes the document.
type After = BTreeMap<Path, BTreeMap<String, Value>>;

/// Validates edits and prepares them for writing: replaces node names with IDs and encrypts
/// secrets. Appends their approval records and a new epoch. Edits of reserved paths pass through
/// unchanged.
///
/// # Errors
/// An edit violates its schema or would leave a dangling reference.
pub(super) fn fitted(replica: &Replica, edits: Edits, options: WriteOptions) -> Answer<Edits> {
    let sight = options.sight;
    let edits: Edits = edits
        .into_iter()
        .map(|(path, edit)| (path.clone(), as_meant(&path, edit, &sight.policy.roster)))
        .collect();
    let of_sections = || edits.iter().filter(|(path, _)| Section::of(path.as_str()).is_some());
    let after: After = of_sections()
        .map(|(path, edit)| (path.clone(), after(replica.document(path), edit)))
        .collect();
    let referring = LazyCell::new(|| referring(replica, &after));
    for (path, _) in of_sections() {
        let before = replica.document(path).map(fields_of).unwrap_or_default();
        let now = refs(&after[path]);
        let mut wrong = settings::hardened(path.as_str(), &before, &now);
        match options.returns {
            Returns::No => {}
            Returns::OneField => wrong.retain(|fault| !matches!(fault.wrong, Wrong::Fixed { .. })),
            Returns::Whole => wrong.clear(),
        }
        wrong.extend(nowhere(path, &before, &now, replica, &after));
        wrong.extend(strangers(path, &before, &now));
        if !wrong.is_empty() {
            // Violations in a revert concern stored values, which the caller did not supply and may
            // not be allowed to read.
            let is_hidden = options.returns == Returns::Whole && !sight.can_read(path.as_str());
            return Err(if is_hidden { hidden_refusal() } else { unfit(path, &wrong) });
        }
        if now.is_empty()
            && !before.is_empty()
            && let Some(left) = referring.get(path.as_str())
        {
            return Err(referred_to(path, left, sight));
        }
    }
    if options.returns != Returns::Whole {
        check_by_own_schemas(replica, &edits, options.all_secret)?;
    }
    secrets::protect(replica, edits, options)
}

/// Returns all documents that refer to `path`, directly or transitively.
pub(super) fn all_referring(replica: &Replica, path: &Path) -> BTreeSet<Path> {
    let referring = referring(replica, &After::new());
    let (mut all, mut new) = (BTreeSet::new(), vec![path]);
    while let Some(path) = new.pop() {
        for one in referring.get(path.as_str()).into_iter().flatten() {
            if all.insert(one.clone()) {
                new.push(one);
            }
        }
    }
    all.remove(path);
    all
}

/// Maps each referenced path to the documents that refer to it after the write.
fn referring(replica: &Replica, after: &After) -> BTreeMap<String, BTreeSet<Path>> {
    let mut referring: BTreeMap<String, BTreeSet<Path>> = BTreeMap::new();
    let mut note = |path: &Path, fields: &settings::Fields| {
        for one in settings::references(path.as_str(), fields) {
            referring.entry(one.path).or_default().insert(path.clone());
        }
    };
    let names_any =
        |section: &&Section| settings::SECTIONS.iter().any(|other| section.names(other));
    for section in settings::SECTIONS.iter().filter(names_any) {
        let documents = replica.documents(section.name);
        for (path, document) in documents.filter(|(path, _)| !after.contains_key(*path)) {
            note(path, &fields_of(document));
            // References that return when an unconfirmed change rolls back must also stay valid.
            if let Some(lasting) = document.after_trials() {
                note(path, &lasting.iter().map(|(name, value)| (name.as_str(), value)).collect());
            }
        }
    }
    after.iter().for_each(|(path, fields)| note(path, &refs(fields)));
    referring
}

/// Returns a violation for each reference that the write adds to a missing document.
fn nowhere(
    path: &Path,
    before: &settings::Fields,
    now: &settings::Fields,
    replica: &Replica,
    after: &After,
) -> Vec<Fault> {
    let known: Vec<_> =
        settings::references(path.as_str(), before).into_iter().map(|one| one.path).collect();
    let is_there = |one: &settings::Reference| {
        let is_type = |fields: &settings::Fields| {
            let of_type = fields.get(settings::TYPE).and_then(|name| name.as_str());
            !fields.is_empty()
                && (one.types.is_empty() || of_type.is_some_and(|name| one.types.contains(&name)))
        };
        let Ok(path) = one.path.parse::<Path>() else { return false };
        match after.get(&path) {
            Some(fields) => is_type(&refs(fields)),
            None => replica.document(&path).is_some_and(|document| is_type(&fields_of(document))),
        }
    };
    let named = settings::references(path.as_str(), now).into_iter();
    let missing = named.filter(|one| !known.contains(&one.path) && !is_there(one));
    missing
        .map(|one| {
            let what = match one.types {
                [] => one.path,
                types => format!("{} (of type {})", one.path, types.join(" or ")),
            };
            Fault { place: one.place, wrong: Wrong::Nowhere { what } }
        })
        .collect()
}

/// Describes the dangling references of a stored document. They arise when the target was removed
/// on the other side of a partition.
pub(super) fn dangling(replica: &Replica, path: &Path, document: &Document) -> Vec<String> {
    let wrong =
        nowhere(path, &settings::Fields::new(), &fields_of(document), replica, &After::new());
    wrong.iter().map(Fault::to_string).collect()
}

/// Validates a write against custom schemas, including those in the same write. Existing violations
/// are tolerated.
fn check_by_own_schemas(replica: &Replica, edits: &Edits, is_secret: bool) -> Answer<()> {
    let is_own = |path: &Path| !path.is_reserved() && settings::may_hold_schema(path.as_str());
    let own = || edits.iter().filter(|(path, _)| is_own(path));
    let Ok(field) = Field::named(settings::SCHEMA) else { return Ok(()) };
    let touches =
        |edit: &Edit| edit.remove || edit.set.contains_key(&field) || edit.unset.contains(&field);
    let holders: BTreeMap<&str, &Edit> =
        own().filter(|(_, edit)| touches(edit)).map(|(path, edit)| (path.as_str(), edit)).collect();
    for (path, edit) in own() {
        if let Some(schema) = edit.set.get(&field) {
            if is_secret {
                let message = format!("{path}: a schema is no secret, for the nodes check by it");
                return Err(
                    ApiError::new(ErrorCode::BadRequest, message).hint("leave `--secret` out")
                );
            }
            let wrong = settings::schema_faults(schema);
            if !wrong.is_empty() {
                return Err(unfit(path, &wrong));
            }
        }
        let stored = |above: &str| replica.document(&above.parse().ok()?);
        let schema =
            settings::schemas_above(path.as_str()).find_map(|above| match holders.get(above) {
                Some(edit) => after(stored(above), edit).remove(settings::SCHEMA),
                None => stored(above)?.value(settings::SCHEMA).cloned(),
            });
        let (Some(schema), document) = (schema, replica.document(path)) else { continue };
        let now = after(document, edit);
        if now.is_empty() {
            continue;
        }
        let mut wrong = settings::own_faults(&schema, &refs(&now));
        if let Some(document) = document.filter(|document| document.exists()) {
            let known = settings::own_faults(&schema, &fields_of(document));
            wrong.retain(|fault| settings::are_all(&known) && !known.contains(fault));
        }
        if !wrong.is_empty() {
            return Err(unfit(path, &wrong));
        }
    }
    Ok(())
}

/// Returns a violation for each unknown node name that the write adds.
pub(super) fn strangers(
    path: &Path,
    before: &settings::Fields,
    now: &settings::Fields,
) -> Vec<Fault> {
    let known: BTreeSet<String> =
        settings::nodes(path.as_str(), before).into_iter().map(|(_, name)| name).collect();
    // Known names have already been replaced with IDs, so any remaining name is unknown.
    let named = settings::nodes(path.as_str(), now).into_iter();
    let unknown = named.filter(|(_, id)| id.parse::<NodeId>().is_err() && !known.contains(id));
    unknown
        .map(|(place, name)| Fault {
            place,
            wrong: Wrong::Nowhere { what: format!("the node {name}") },
        })
        .collect()
}

/// Normalizes an edit: converts values to their fields' canonical form and replaces node names with
/// IDs.
pub(super) fn as_meant(path: &Path, mut edit: Edit, roster: &Roster) -> Edit {
    let id_of = |name: &str| match name.parse::<NodeId>() {
        Ok(_) => name.to_owned(),
        Err(_) => {
            roster.resolve(name).map_or_else(|_| name.to_owned(), |member| member.id.to_string())
        }
    };
    let section = Section::of(path.as_str());
    for (field, value) in &mut edit.set {
        if let Some(rule) = section.and_then(|section| section.rule(field.as_str())) {
            *value = rule.kind.meant(value.take());
        }
        if let Some(by_id) = settings::renamed(path.as_str(), field.as_str(), value, &id_of) {
            *value = by_id;
        }
    }
    edit
}

/// Returns a message for each schema violation of a stored document.
pub(super) fn faults(path: &str, fields: &Fields) -> Vec<String> {
    let fields = fields.iter().map(|(name, value)| (name.as_str(), value)).collect();
    let told = |fault: &Fault| match fault.may_be_newer() {
        true => format!("{fault} (it is kept: a newer version may know it)"),
        false => fault.to_string(),
    };
    settings::faults(path, &fields).iter().map(told).collect()
}

pub(super) fn fields_of(document: &Document) -> settings::Fields<'_> {
    document.fields().map(|(field, value, _)| (field.as_str(), value)).collect()
}

pub(super) fn refs(fields: &BTreeMap<String, Value>) -> settings::Fields<'_> {
    fields.iter().map(|(name, value)| (name.as_str(), value)).collect()
}

pub(super) fn after(document: Option<&Document>, edit: &Edit) -> BTreeMap<String, Value> {
    if edit.remove {
        return BTreeMap::new();
    }
    let before = document.into_iter().flat_map(Document::fields);
    let stays = before.filter(|(field, ..)| !edit.unset.contains(*field));
    let stays = stays.map(|(field, value, _)| (field.to_string(), value.clone()));
    let set = edit.set.iter().map(|(field, value)| (field.to_string(), value.clone()));
    stays.chain(set).collect()
}

pub(super) fn unfit(path: &Path, wrong: &[Fault]) -> ApiError {
    let told = wrong.iter().take(NAMED_MAX).map(Fault::to_string).collect::<Vec<_>>().join("; ");
    let more = match wrong.len().saturating_sub(NAMED_MAX) {
        0 => String::new(),
        more => format!("; and {more} more"),
    };
    let hint = match Section::of(path.as_str()) {
        Some(section) => format!("`peerage settings schema {}` shows the fields", section.name),
        None => format!("see the settings guide for schemas in the field {}", settings::SCHEMA),
    };
    ApiError::new(ErrorCode::BadRequest, format!("{path}: {told}{more}")).hint(hint)
}

fn referred_to(path: &Path, referring: &BTreeSet<Path>, sight: &Sight) -> ApiError {
    let seen = referring.iter().filter(|path| sight.can_read(path.as_str())).take(NAMED_MAX);
    let mut named: Vec<String> = seen.map(Path::to_string).collect();
    match referring.len() - named.len() {
        0 => {}
        1 if named.is_empty() => named.push("another document".to_owned()),
        more => named.push(format!("{more} other documents")),
    }
    let verb = if referring.len() == 1 { "refers" } else { "refer" };
    let message = format!("{} {verb} to {}", named.join(", "), sight.name(path.as_str()));
    ApiError::new(ErrorCode::NeedsForce, message).hint(
        "change them first, or remove them together with it: `peerage settings unset --force`",
    )
}
