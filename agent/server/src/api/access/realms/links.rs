//! Links users to realms, and lists users with their links.

use peerage_access_proto::{
    Access, Account, Caller, Groups, Identity, Privilege, Realm, Resource, access_name,
};
use peerage_api::access::realms::{LinkUser, UnlinkUser};
use peerage_api::access::{ListUsers, UserDetails, UserRealm};
use peerage_api::{ApiError, ApiResult, ErrorCode};
use peerage_host::clock::rfc3339;

use super::details::{find_realm, provider_error};
use super::write::with_users;
use crate::api::access::users::user_to_api;
use crate::api::access::write::{commit_access_edits, find_user};
use crate::api::failure::{bad_request, refused_error};
use crate::api::{Agent, List, Serve, authorize};

/// Maximum length of a subject, or of a name in a directory.
const SUBJECT_BYTES_MAX: usize = 255;

impl Serve<ListUsers> for Agent {
    async fn serve(&self, _: &Caller, _: ListUsers) -> ApiResult<List<UserDetails>> {
        let access = self.access();
        let mut users: Vec<_> =
            access.accounts().map(|account| user_details(account, &access)).collect();
        users.sort_by(|a, b| a.user.name.cmp(&b.user.name));
        Ok(List::from_vec(users))
    }
}

impl Serve<LinkUser> for Agent {
    async fn serve(&self, caller: &Caller, request: LinkUser) -> ApiResult<UserDetails> {
        let access = self.access();
        let realm = find_realm(&access, &request.realm)?;
        let name = match find_user(&access, &request.user) {
            Ok(account) => account.name.shown.clone(),
            Err(_) if realm.login_in(request.user.trim()).is_some() => {
                access_name(request.user.trim()).map_err(bad_request)?
            }
            Err(error) => {
                let hint = format!("to create the user, end its name in @{}", realm.name);
                return Err(error.hint(hint));
            }
        };

        let key = provider_key(&access, &realm, &name, &request)?;
        let identity = if realm.kind.is_directory() {
            Box::pin(self.sign_in.realms().find_user(&realm, &key)).await.map_err(provider_error)?
        } else {
            Identity { subject: key, ..Identity::default() }
        };

        let requester = caller.clone();
        let (id, policy) = commit_access_edits(self, caller, request, move |tx, request| {
            authorize(tx.policy, &requester, Privilege::AccessModify.on(Resource::Account(&name)))?;
            if find_realm(tx.access, &request.realm)? != realm {
                return Err(refused_error("the realm was changed in the meantime: try again"));
            }
            with_users(tx, &realm, |users| users.link(&name, &identity, request.replace))
                .map_err(refused_error)
        })
        .await?;
        Ok(user_details(find_user(&policy.access, &id.to_string())?, &policy.access))
    }
}

impl Serve<UnlinkUser> for Agent {
    async fn serve(&self, caller: &Caller, request: UnlinkUser) -> ApiResult<UserDetails> {
        let requester = caller.clone();
        let (id, policy) = commit_access_edits(self, caller, request, move |tx, request| {
            authorize(
                tx.policy,
                &requester,
                Privilege::AccessModify.on(Resource::Account(&request.user)),
            )?;
            let account = find_user(tx.access, &request.user)?;
            let link = tx.access.realms().link(&account.id);
            let is_linked =
                link.is_some_and(|link| link.realm.eq_ignore_ascii_case(&request.realm));
            if !is_linked {
                let message = format!("{} is not linked to this realm", account.name.shown);
                return Err(ApiError::new(ErrorCode::NotFound, message)
                    .hint("`peerage user list` shows the realm of each user"));
            }

            // The realm may have been removed.
            let realm = find_realm(tx.access, &request.realm).unwrap_or_default();
            Ok((account.id, with_users(tx, &realm, |users| users.unlink(account))))
        })
        .await?;
        Ok(user_details(find_user(&policy.access, &id.to_string())?, &policy.access))
    }
}

/// Returns the name in the directory, or the subject, to which a request links the user `name`.
fn provider_key(
    access: &Access,
    realm: &Realm,
    name: &str,
    request: &LinkUser,
) -> ApiResult<String> {
    let key = if realm.kind.is_directory() {
        if request.subject.is_some() {
            return Err(bad_request("a directory has no subjects")
                .hint("specify the name in the directory with `--login`"));
        }
        match &request.login {
            Some(login) => login.as_str(),
            None => realm.login_in(name).unwrap_or(name),
        }
    } else {
        let subject = match &request.subject {
            Some(subject) => Some(subject.as_str()),
            None => known_subject(access, realm, name),
        };
        match subject {
            Some(subject) if request.login.is_none() => subject,
            _ => return Err(subject_required_error(name)),
        }
    };

    if !(1..=SUBJECT_BYTES_MAX).contains(&key.trim().len()) || key.contains(char::is_control) {
        let message =
            format!("a login or subject must be one line of 1 to {SUBJECT_BYTES_MAX} bytes");
        return Err(bad_request(message));
    }
    Ok(key.trim().to_owned())
}

/// Returns the OpenID Connect subject of the user `name` from an earlier link to this realm, or
/// from the name if the realm names its users after their subjects.
fn known_subject<'a>(access: &'a Access, realm: &Realm, name: &'a str) -> Option<&'a str> {
    if let Some(account) = access.account_of(name)
        && let Some(link) = access.realms().link(&account.id)
        && link.realm == realm.name
        // The authority is empty if concurrent links disagree.
        && !link.authority.is_empty()
    {
        return Some(link.subject.as_str());
    }
    if realm.options.username_claim.as_deref() == Some("sub") {
        return realm.login_in(name);
    }
    None
}

fn subject_required_error(name: &str) -> ApiError {
    let message = format!(
        "the subject of {name} at the provider is required, because a name does not prove \
         who someone is"
    );
    bad_request(message).hint("have the user try to sign in: the refusal shows the subject")
}

fn user_details(account: &Account, access: &Access) -> UserDetails {
    let realm = user_realm(account, access);
    UserDetails { user: user_to_api(account, access), realm }
}

/// Describes a user's link. Returns `None` for a local user.
fn user_realm(account: &Account, access: &Access) -> Option<UserRealm> {
    let realms = access.realms();
    let id = &account.id;
    let link = realms.link(id)?;
    let state = realms.user_state(id)?;
    let [sure, _maybe] = realms.mapped_groups(id);
    Some(UserRealm {
        name: link.realm.clone(),
        subject: link.subject.clone(),
        state,
        tokens_end: realms.tokens_end_ms(id).map(rfc3339),
        groups: access.names_of_groups(&Groups { maybe: sure.clone(), sure }),
    })
}
