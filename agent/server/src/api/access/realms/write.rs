//! Adds, changes and removes realms.

use peerage_access::realms::check_realm_syntax;
use peerage_access_proto::{
    Access, BoundSecret, Caller, MappingRule, REALMS_MAX, RULES_MAX, Realm, RealmTrust, RealmUsers,
    realm_name, same_name,
};
use peerage_api::access::realms::{AddRealm, GroupRule, RealmDetails, RemoveRealm, SetRealm};
use peerage_api::{ApiError, ApiResult, AtField as _, ErrorCode};
use peerage_cluster::secrets::Sealer;
use peerage_node::replica::Edits;
use serde_json::json;

use super::details::find_realm;
use crate::api::access::users::new_session_generation;
use crate::api::access::write::{
    AccessTxContext, commit_access_edits, not_found_error, validate_new_name,
};
use crate::api::failure::{bad_request, refused_error};
use crate::api::{Agent, Serve};

const SECRET_BYTES_MAX: usize = 4096;
const PROVIDER_GROUP_BYTES_MAX: usize = 512;

impl Serve<AddRealm> for Agent {
    async fn serve(&self, caller: &Caller, request: AddRealm) -> ApiResult<RealmDetails> {
        let (realm, _) = commit_access_edits(self, caller, request, add_realm).await?;
        Ok(self.realm_to_api(caller, &realm))
    }
}

fn add_realm(tx: &AccessTxContext<'_>, request: AddRealm) -> ApiResult<(Realm, Edits)> {
    let AddRealm { realm, kind, options, secret, map } = request;
    let existing = Vec::from_iter(tx.access.realms().all().map(|realm| realm.name.as_str()));
    let name = realm_name(&realm)?;
    let name = validate_new_name(&name, "realm", existing.iter().copied()).at_field("realm")?;
    if existing.len() >= REALMS_MAX {
        return Err(refused_error(format!("a cluster can have at most {REALMS_MAX} realms")));
    }

    // The first realm approves the CAs that are under `trust/` now. From then on, the
    // write of a CA decides whether that CA is approved.
    let changes = SetRealm {
        options,
        secret,
        map,
        approve_trust: existing.is_empty(),
        ..SetRealm::default()
    };
    let (realm, mut edits) = apply_changes(tx, Realm { name, kind, ..Realm::default() }, changes)?;
    let (path, edit) = realm.edit(None);
    edits.push((path, tx.audit_stamp.stamp_creation(edit)));
    Ok((realm, edits))
}

impl Serve<SetRealm> for Agent {
    async fn serve(&self, caller: &Caller, request: SetRealm) -> ApiResult<RealmDetails> {
        let (realm, _) = commit_access_edits(self, caller, request, update_realm).await?;
        Ok(self.realm_to_api(caller, &realm))
    }
}

fn update_realm(tx: &AccessTxContext<'_>, request: SetRealm) -> ApiResult<(Realm, Edits)> {
    let before = find_realm(tx.access, &request.realm)?;
    let (realm, mut edits) =
        apply_changes(tx, Realm { is_contested: false, ..Realm::clone(&before) }, request)?;
    if realm != *before {
        edits.push(realm.edit(Some(&before)));
    }

    let realms = tx.access.realms();
    if realms.users(&realm.name).next().is_some() {
        edits.extend(realms.status(&realm).client_change_edit(&before, &realm));
    }

    // Neither enabling a realm nor a longer lifetime may revive old sessions.
    if realm.is_in_use() != before.is_in_use()
        || realm.session_lifetime() > before.session_lifetime()
    {
        edits.extend(with_users(tx, &realm, |users| users.sign_out_all()));
    }
    Ok((realm, edits))
}

impl Serve<RemoveRealm> for Agent {
    async fn serve(&self, caller: &Caller, request: RemoveRealm) -> ApiResult<RealmDetails> {
        let (realm, _) = commit_access_edits(self, caller, request, |tx, request| {
            let realm = find_realm(tx.access, &request.realm)?;
            Ok((realm.clone(), with_users(tx, &realm, |users| users.remove_realm())))
        })
        .await?;
        Ok(self.realm_to_api(caller, &realm))
    }
}

/// Runs `plan` on the realm's users within a transaction, with a new session generation.
pub(super) fn with_users<T>(
    tx: &AccessTxContext<'_>,
    realm: &Realm,
    plan: impl FnOnce(RealmUsers<'_>) -> T,
) -> T {
    plan(RealmUsers {
        replica: tx.replica,
        access: tx.access,
        realm,
        stamp: tx.audit_stamp,
        generation: &new_session_generation(),
    })
}

/// Returns the changed realm, and the edits of other records that go with it.
fn apply_changes(
    tx: &AccessTxContext<'_>,
    mut realm: Realm,
    changes: SetRealm,
) -> ApiResult<(Realm, Edits)> {
    let old_destinations = realm.options.destinations();
    realm.options = realm.options.with_changes(&changes.options).with_defaults(realm.kind);
    realm.options.validate(realm.kind)?;
    check_realm_syntax(&realm.options)?;
    change_rules(&mut realm, tx.access, &changes).at_field("map")?;

    let destinations = realm.options.destinations();
    let has_new_destination =
        destinations.iter().any(|address| !old_destinations.contains(address));
    let mut sealer = Sealer::new(tx.replica, &tx.policy.roster);
    let is_anonymous = realm.kind.is_directory() && realm.options.bind_dn.is_none();
    realm.secret = match changes.secret {
        Some(value) if value.is_empty() => None,
        Some(_) if is_anonymous => {
            return Err(bad_request("bind_dn is required with a password").at("bind_dn"));
        }
        Some(value) if value.len() > SECRET_BYTES_MAX => {
            return Err(bad_request(format!("the secret is longer than {SECRET_BYTES_MAX} bytes"))
                .at("secret"));
        }
        Some(value) => Some(sealer.seal(
            &realm.path(),
            &Realm::secret_field(),
            &json!(BoundSecret { value, destinations }),
            &mut rand::rng(),
        )),
        None if is_anonymous => None,
        None if realm.secret.is_some() && has_new_destination => {
            return Err(refused_error(
                "the stored secret is not sent to a new address: enter it again with this change",
            )
            .hint("add `--secret-stdin`")
            .at("secret"));
        }
        None => realm.secret,
    };
    if realm.options.bind_dn.is_some() && realm.secret.is_none() && realm.is_in_use() {
        return Err(bad_request("the password of the search account is required")
            .hint("add `--secret-stdin`")
            .at("secret"));
    }

    let mut edits = Edits::new();
    if changes.approve_trust {
        let in_settings = RealmTrust::in_settings(tx.replica);
        edits.extend(tx.access.realms().trust().edits_to(&in_settings));
    }
    edits.extend(sealer.into_new_epoch());
    Ok((realm, edits))
}

/// Compares the groups by name, so that the rule for a group that was removed is also found.
fn is_same_rule(access: &Access, stored: &MappingRule, rule: &GroupRule) -> bool {
    stored.from == rule.from && same_name(&access.name_of_group(&stored.to), &rule.group)
}

/// Removes the rules in `changes.unmap`, which must exist, and adds those in `changes.map`.
fn change_rules(realm: &mut Realm, access: &Access, changes: &SetRealm) -> ApiResult<()> {
    for rule in &changes.unmap {
        if !realm.rules.iter().any(|stored| is_same_rule(access, stored, rule)) {
            let message = format!("the realm has no rule {:.200}", rule.to_string());
            return Err(ApiError::new(ErrorCode::NotFound, message)
                .hint(format!("`peerage realm show {}` lists its rules", realm.name)));
        }
    }

    // A rule that is added again replaces the stored rule, whose group may have been removed.
    for rule in changes.unmap.iter().chain(&changes.map) {
        realm.rules.retain(|stored| !is_same_rule(access, stored, rule));
    }

    for GroupRule { from, group } in &changes.map {
        if !(1..=PROVIDER_GROUP_BYTES_MAX).contains(&from.len())
            || from.contains(char::is_control)
            || from.trim() != from
        {
            return Err(bad_request(format!(
                "the provider's group in a rule must be one line of 1 to \
                 {PROVIDER_GROUP_BYTES_MAX} bytes"
            )));
        }
        let Some(target) = access.group_named(group) else {
            return Err(not_found_error("group", group)
                .hint("a rule ends in a group of this cluster: add that group first"));
        };
        realm.rules.insert(MappingRule { from: from.clone(), to: target.id });
    }

    if realm.rules.len() > RULES_MAX {
        return Err(bad_request(format!("a realm can have at most {RULES_MAX} rules")));
    }
    Ok(())
}
