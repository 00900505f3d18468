//! Turns what a provider says about its users into edits of their records.

use std::collections::BTreeSet;

use peerage_crdt::{Edit, Path, Replica, to_nfc};
use peerage_settings::system_record;
use peerage_types::hash::sha256;
use peerage_types::id::{GroupId, UserId};

use super::access_map::Access;
use super::account::{Account, AccountUpdate, COMMENT_CHARS_MAX};
use super::names::ACCESS_NAME_CHARS_MAX;
use super::realm::{ProviderGroups, Realm, RealmLink, RealmStatus};
use super::record::{AuditStamp, Subject};
use super::token::Token;

/// Maximum number of users in a realm. A public provider could otherwise fill every node's store.
pub const REALM_USERS_MAX: usize = 2000;

/// How long the tokens of someone who has left are only suspended. A wrong filter looks like a
/// departure, and correcting it must not cost every program its token.
const REVOCATION_DELAY_MS: u64 = 24 * 3_600_000;

type Edits = Vec<(Path, Edit)>;

/// What an update does to a user's sessions.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Sessions {
    Keep,
    End,
}

/// A person as the provider knows them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Identity {
    /// See [`RealmLink::subject`].
    pub subject: String,
    /// The name at the provider. It only serves to name a new user.
    pub login: String,
    /// The e-mail address.
    pub mail: Option<String>,
    /// The provider's groups that a rule names.
    pub groups: ProviderGroups,
    /// Whether the answer is from the fallback server, which may lag. It then gives an existing
    /// user nothing new.
    pub may_be_stale: bool,
}

/// Why an identity gets no user.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProvisionError {
    /// The realm creates no users.
    #[error("{name} is not a user of this cluster yet: ask an administrator to run `{command}`")]
    NotLinked {
        /// The name that the user would have.
        name: String,
        /// The command that links the user.
        command: String,
    },
    /// The name belongs to a user who is linked to another account.
    #[error(
        "the user {name} belongs to another account at the provider: ask an administrator to \
         rename or remove that user or, if it is yours, to run `{command} --replace`"
    )]
    NameLinked {
        /// The name.
        name: String,
        /// The command that links the user.
        command: String,
    },
    /// The user is linked to another account, and the link was not to be replaced.
    #[error(
        "{0} is linked to another account, whose permissions the new one would get: if both are \
         the same person, replace the link (`--replace`)"
    )]
    NeedsReplace(String),
    /// A local user has the name.
    #[error(
        "{name} is a local user, which is not linked to the realm: if it is yours, ask an \
         administrator to run `{command}`"
    )]
    NameTaken {
        /// The name.
        name: String,
        /// The command that links the user.
        command: String,
    },
    /// The identity belongs to this other user.
    #[error(
        "this account of the realm is already linked to the user {0}: remove or unlink \
         that user first"
    )]
    AlreadyLinked(String),
    /// The realm has [`REALM_USERS_MAX`] users.
    #[error(
        "the realm has reached its limit of {REALM_USERS_MAX} users: ask an administrator \
         to remove some"
    )]
    Full,
}

/// Plans the changes to one realm's users within a transaction.
#[derive(Clone, Copy)]
pub struct RealmUsers<'a> {
    /// The replica.
    pub replica: &'a Replica,
    /// Its access control.
    pub access: &'a Access,
    /// The realm.
    pub realm: &'a Realm,
    /// Who makes the changes, and when.
    pub stamp: &'a AuditStamp,
    /// A random [`Account::generation`], for the users whose sessions end.
    pub generation: &'a str,
}

impl Realm {
    /// Returns the name of the user for a name at the provider, such as `ada@corp`.
    pub fn user_name(&self, login: &str) -> String {
        let login_chars_max = ACCESS_NAME_CHARS_MAX - '@'.len_utf8() - self.name.len();
        let login: String = to_nfc(login)
            .trim_start_matches(|c: char| !c.is_alphanumeric())
            .chars()
            .map(|c| if c.is_alphanumeric() || "._-+@".contains(c) { c } else { '_' })
            .take(login_chars_max)
            .collect();
        format!("{}@{}", if login.is_empty() { "user" } else { &login }, self.name)
    }

    /// Returns the part of a name before this realm's suffix, if it has that suffix.
    pub fn login_in<'n>(&self, name: &'n str) -> Option<&'n str> {
        let (login, suffix) = name.rsplit_once('@')?;
        suffix.eq_ignore_ascii_case(&self.name).then_some(login)
    }

    /// Returns the users with this subject. There are two if an administrator linked one during a
    /// partition while a sign-in created another, and the linked one comes first.
    pub fn users_with<'a>(&self, access: &'a Access, subject: &str) -> Vec<&'a Account> {
        let links = access
            .realms()
            .users(&self.name)
            .filter(|(_, link)| link.is_of(self) && link.subject == subject);
        let mut users: Vec<_> = links.filter_map(|(id, _)| access.account(&id)).collect();
        // The first user that a sign-in creates has the ID with number 0, and `true` sorts last.
        users.sort_by_key(|user| user.id == self.user_id(subject, 0));
        users
    }

    /// Derives a user's ID from the identity, so that nodes in a partition create the same user.
    /// A removal is permanent, so each return of the person takes the next `number`.
    fn user_id(&self, subject: &str, number: u32) -> UserId {
        let key = serde_json::json!([self.name, self.authority(), subject, number]).to_string();
        UserId(*sha256(&[key.as_bytes()]).first_chunk().expect("a hash is longer than an ID"))
    }
}

impl RealmUsers<'_> {
    /// Finds or creates the user for someone whom the provider has just authenticated.
    pub fn sign_in(&self, identity: &Identity) -> Result<(UserId, Edits), ProvisionError> {
        let users = self.realm.users_with(self.access, &identity.subject);
        if let Some(first) = users.first() {
            let mut edits = Vec::new();
            for user in &users {
                edits.extend(self.update(user, Some(&identity.groups), identity.may_be_stale));
            }
            return Ok((first.id, edits));
        }

        let name = self.realm.user_name(&identity.login);
        let command = self.link_command(&name, identity);
        if let Some(user) = self.access.account_of(&name) {
            if self.access.realms().link(&user.id).is_some() {
                return Err(ProvisionError::NameLinked { name, command });
            }
            return Err(ProvisionError::NameTaken { name, command });
        }

        // Someone whose user was removed may have left without the fallback server knowing.
        let is_doubtful =
            identity.may_be_stale && self.has_record(self.realm.user_id(&identity.subject, 0));
        if is_doubtful || self.realm.options.autocreate != Some(true) {
            return Err(ProvisionError::NotLinked { name, command });
        }

        let link = RealmLink { signed_in_ms: self.signed_in_ms(), ..self.link_for(identity) };
        self.create(name, identity, &link)
    }

    /// Links the user of this name to an identity, and creates it if there is none. The user's
    /// password and sessions end. A link to another account is changed only with `replace`.
    ///
    /// # Errors
    /// [`ProvisionError::AlreadyLinked`], [`ProvisionError::NeedsReplace`] or
    /// [`ProvisionError::Full`].
    pub fn link(
        &self,
        name: &str,
        identity: &Identity,
        replace: bool,
    ) -> Result<(UserId, Edits), ProvisionError> {
        let account = self.access.account_named(name);
        if let Some(holder) = self.realm.users_with(self.access, &identity.subject).first() {
            if account.is_some_and(|account| account.id == holder.id) {
                return Ok((holder.id, Vec::new()));
            }
            return Err(ProvisionError::AlreadyLinked(holder.name.shown.clone()));
        }

        let link = self.link_for(identity);
        let Some(account) = account else {
            return self.create(name.to_owned(), identity, &link);
        };
        let before = self.access.realms().link(&account.id);
        let is_other_identity = before
            .is_some_and(|before| before.realm != link.realm || before.subject != link.subject);
        if is_other_identity && !replace {
            return Err(ProvisionError::NeedsReplace(account.name.shown.clone()));
        }

        let update = AccountUpdate {
            password: Some(String::new()),
            ..self.account_update(account, Sessions::End, Some(&identity.groups))
        };
        let (path, mut edit) = self.edit(account.id, &update);
        link.write(before, &mut edit);
        // With OpenID Connect, the second factor is the provider's.
        if !self.realm.kind.is_directory()
            && let Some(codes) = &account.codes
        {
            edit.unset.extend(codes.disable_edit().unset);
        }

        let mut edits = Edits::new();
        if is_other_identity {
            edits.extend(self.revoke_tokens(account.id));
        }
        edits.push((path, edit));
        Ok((account.id, edits))
    }

    /// Makes a user a local one, without a password, sessions or tokens.
    pub fn unlink(&self, account: &Account) -> Edits {
        let update = AccountUpdate {
            password: Some(String::new()),
            ..self.account_update(account, Sessions::End, None)
        };
        let (path, mut edit) = self.edit(account.id, &update);
        RealmLink::erase(&mut edit);
        self.revoke_tokens(account.id).chain([(path, edit)]).collect()
    }

    /// Stores the groups that the provider gives a user, or `None` for one who has left. Losing a
    /// group ends the sessions. Being taken out of the last mapped group also revokes the tokens.
    pub fn update(
        &self,
        account: &Account,
        groups: Option<&ProviderGroups>,
        may_be_stale: bool,
    ) -> Edits {
        let Some(before) = self.access.realms().link(&account.id) else { return Vec::new() };
        let mut link = before.after(groups, may_be_stale, self.stamp.at_ms);
        link.signed_in_ms = self.signed_in_ms();

        let has_lost_group =
            before.groups.sure.difference(&link.groups.sure).any(|group| self.is_mapped(group));
        // A return ends sessions too: the other side of a partition may have begun one.
        let has_left_or_returned = before.left_ms != link.left_ms;
        let sessions =
            if has_lost_group || has_left_or_returned { Sessions::End } else { Sessions::Keep };

        let current_answer = if may_be_stale { None } else { groups };
        let update = self.account_update(account, sessions, current_answer);
        let (path, mut edit) = self.edit(account.id, &update);
        link.write(Some(before), &mut edit);

        // Only the first server's answers revoke tokens, since the fallback server may lag.
        let by_primary = before.by_primary();
        let is_long_gone = by_primary
            .left_ms
            .is_some_and(|left_ms| self.stamp.at_ms.saturating_sub(left_ms) >= REVOCATION_DELAY_MS);
        let has_lost_last_group = by_primary.groups.maybe.iter().any(|group| self.is_mapped(group))
            && link.groups.maybe.is_empty();

        let mut edits = Edits::new();
        if (is_long_gone || has_lost_last_group) && !may_be_stale {
            edits.extend(self.revoke_tokens(account.id));
        }
        if !edit.set.is_empty() || !edit.unset.is_empty() {
            edits.push((path, edit));
        }
        edits
    }

    /// Ends the sessions of all the realm's users.
    pub fn sign_out_all(&self) -> Edits {
        let update = AccountUpdate {
            generation: Some(self.generation.to_owned()),
            ..AccountUpdate::default()
        };
        self.access.realms().users(&self.realm.name).map(|(id, _)| self.edit(id, &update)).collect()
    }

    /// Removes the realm. Its users stay, without access, sessions or tokens.
    pub fn remove_realm(&self) -> Edits {
        let mut edits = Edits::new();
        for path in [self.realm.path(), RealmStatus::path(self.realm)] {
            let exists = self
                .replica
                .document(&path)
                .is_some_and(|document| document.fields().next().is_some());
            if exists {
                edits.push(system_record::remove(path));
            }
        }

        edits.extend(self.sign_out_all());
        for (id, _) in self.access.realms().users(&self.realm.name) {
            edits.extend(self.revoke_tokens(id));
        }
        edits
    }

    fn create(
        &self,
        name: String,
        identity: &Identity,
        link: &RealmLink,
    ) -> Result<(UserId, Edits), ProvisionError> {
        if self.access.realms().users(&self.realm.name).count() >= REALM_USERS_MAX {
            return Err(ProvisionError::Full);
        }

        let mut ids = (0..u32::MAX).map(|number| self.realm.user_id(&identity.subject, number));
        let id = ids.find(|id| !self.has_record(*id)).ok_or(ProvisionError::Full)?;
        let mail = identity
            .mail
            .clone()
            .filter(|mail| mail.len() <= COMMENT_CHARS_MAX && !mail.contains(char::is_control));

        // The user has no generation yet, so the sessions of both sides of a partition survive the
        // merge.
        let mut edit = AccountUpdate { name: Some(name), mail, ..AccountUpdate::default() }
            .create_edit(self.stamp);
        link.write(None, &mut edit);
        Ok((id, vec![(Subject::User(id).path(), edit)]))
    }

    /// Whether the replica has a record for this user, who may have been removed.
    fn has_record(&self, user: UserId) -> bool {
        self.replica.document(&Subject::User(user).path()).is_some()
    }

    /// Returns the time of the sign-in with which an OpenID Connect provider has answered.
    fn signed_in_ms(&self) -> Option<u64> {
        if self.realm.kind.is_directory() { None } else { Some(self.stamp.at_ms) }
    }

    fn link_for(&self, identity: &Identity) -> RealmLink {
        // A new link has no earlier groups, so treating the answer as stale would grant none.
        let may_be_stale = false;
        RealmLink {
            groups: ProviderGroups::default().after(&identity.groups, may_be_stale),
            ..RealmLink::new(self.realm, &identity.subject)
        }
    }

    /// Returns the command that links an identity. The provider's text is quoted for a shell.
    fn link_command(&self, name: &str, identity: &Identity) -> String {
        let command = format!("peerage realm link {} {name}", self.realm.name);
        let is_directory = self.realm.kind.is_directory();
        if is_directory && self.realm.login_in(name) == Some(&identity.login) {
            return command;
        }

        let (option, value) =
            if is_directory { ("login", &identity.login) } else { ("subject", &identity.subject) };
        let value = value.replace(|c: char| c.is_control() || c == '`', "?");
        format!("{command} --{option}='{}'", value.replace('\'', r"'\''"))
    }

    /// Returns the update that drops a user's own memberships in the groups that the rules manage.
    /// They would outlast a removal from the provider's group. A membership stays while the
    /// `answer` is uncertain.
    fn account_update(
        &self,
        account: &Account,
        sessions: Sessions,
        answer: Option<&ProviderGroups>,
    ) -> AccountUpdate {
        let mut update = AccountUpdate::default();
        if sessions == Sessions::End {
            update.generation = Some(self.generation.to_owned());
        }
        if let Some(answer) = answer {
            let memberships = account.groups.maybe.iter().copied();
            update.quits = memberships.filter(|group| self.is_decided(group, answer)).collect();
        }
        update
    }

    /// Whether the rules manage a group, and `answer` says for certain if the user is a member.
    fn is_decided(&self, group: &GroupId, answer: &ProviderGroups) -> bool {
        self.realm.manages(group)
            && self.maps_to(group, &answer.sure) == self.maps_to(group, &answer.maybe)
    }

    /// Whether a rule names this group of the provider.
    fn is_mapped(&self, name: &str) -> bool {
        self.realm.rules.iter().any(|rule| rule.from == name)
    }

    /// Whether a rule maps one of the provider's groups `names` to `group`.
    fn maps_to(&self, group: &GroupId, names: &BTreeSet<String>) -> bool {
        self.realm.rules.iter().any(|rule| rule.to == *group && names.contains(&rule.from))
    }

    fn edit(&self, user: UserId, update: &AccountUpdate) -> (Path, Edit) {
        (Subject::User(user).path(), Access::update_edit(self.replica, Subject::User(user), update))
    }

    fn revoke_tokens(&self, user: UserId) -> impl Iterator<Item = (Path, Edit)> {
        let tokens = self.access.tokens().filter(move |token| token.user == user);
        tokens.map(|token| (Subject::Token(token.id).path(), Token::revoke_edit(self.stamp)))
    }
}
