//! `Access`: all that the Data Center has decided about who may do what, as one replica knows it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;

use peerage_cluster::roster::Roster;
use peerage_crdt::{Document, Edit, Path, Replica};
use peerage_types::id::{GrantId, GroupId, NodeId, RoleId, SessionId, TokenId, UserId};
use peerage_types::time::Hlc;
use serde_json::json;

use super::account::{Account, Group, Groups, Wish, nesting, settle_groups, with_outer};
use super::caller::Rank;
use super::grant::{Grant, Grantee};
use super::names::{Name, Named, folded, same_name, settle};
use super::place::{Place, PlaceError};
use super::record::{MADE_ON, ROOT, Record, Subject, Touch, field};
use super::role::{BuiltIn, RoleRef, Verbs};
use super::token::{Scope, Token};

/// How many sessions may be ended before their time at once; beyond that, all of the user are ended.
const ENDED_MAX: usize = 1024;

/// How many digits of an id name it. Fewer are taken for a name.
const DIGITS_MIN: usize = 8;

/// The fields of a role's record.
const NAME: &str = "name";
const COMMENT: &str = "comment";
const REMOVED: &str = "removed";
/// The beginning of the fields that name the verbs of a role, one field for each.
const MAY: &str = "may:";

/// A role that the Data Center has made for itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnRole {
    /// Its id.
    pub id: RoleId,
    /// Its name.
    pub name: Name,
    /// What an administrator noted.
    pub comment: Option<String>,
    /// The verbs that it surely has, which a grant gives.
    pub sure: Verbs,
    /// The verbs that it may have, which a forbid takes away.
    pub maybe: Verbs,
    /// Whether it was removed.
    pub removed: bool,
}

impl OwnRole {
    fn read(id: RoleId, record: &Record) -> Self {
        let verbs = |all: bool| {
            let elements = record.elements(MAY).filter(|(_, is_sure)| all || *is_sure);
            elements.filter_map(|(verb, _)| verb.parse().ok()).collect()
        };
        Self {
            id,
            name: Name::new(record.text(NAME).unwrap_or_default(), record.since(NAME)),
            comment: record.text(COMMENT),
            sure: verbs(false),
            maybe: verbs(true),
            removed: record.maybe(REMOVED),
        }
    }

    /// The edit of a role's record after which it has this name, this comment and these verbs;
    /// `None` leaves them as they are. `before` is the role as it is.
    pub fn editing(
        before: Option<&Self>,
        name: Option<&str>,
        comment: Option<&str>,
        verbs: Option<Verbs>,
    ) -> Edit {
        let mut edit = Edit::default();
        if let Some(name) = name {
            edit.set.insert(field(NAME), json!(name));
        }
        match comment {
            Some("") if before.is_some_and(|role| role.comment.is_some()) => {
                edit.unset.insert(field(COMMENT));
            }
            None | Some("") => {}
            Some(comment) => drop(edit.set.insert(field(COMMENT), json!(comment))),
        }
        let had = before.map(|role| role.maybe).unwrap_or_default();
        if let Some(verbs) = verbs {
            let name = |verb| field(&format!("{MAY}{verb}"));
            edit.set.extend(verbs.iter().map(|verb| (name(verb), json!(true))));
            edit.unset.extend(had.iter().filter(|verb| !verbs.has(*verb)).map(name));
        }
        edit
    }
}

impl Named for OwnRole {
    fn name(&self) -> &Name {
        &self.name
    }

    fn name_mut(&mut self) -> &mut Name {
        &mut self.name
    }

    fn is_there(&self) -> bool {
        !self.removed
    }
}

/// All that the Data Center has decided about who may do what. What was removed stays in it, since a
/// forbid that names it still holds.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Access {
    accounts: BTreeMap<UserId, Arc<Account>>,
    groups: BTreeMap<GroupId, Arc<Group>>,
    roles: BTreeMap<RoleId, Arc<OwnRole>>,
    grants: BTreeMap<GrantId, Arc<Grant>>,
    tokens: BTreeMap<TokenId, Arc<Token>>,
    ended: BTreeMap<SessionId, u64>,
}

impl Access {
    /// Whether the record at this path is one of these.
    pub fn reads(path: &Path) -> bool {
        path.as_str().starts_with(ROOT)
    }

    /// Reads it out of a replica.
    pub fn of(replica: &Replica) -> Self {
        Self::default().after(replica, replica.documents(ROOT).map(|(path, _)| path))
    }

    /// As [`of`](Self::of) would read it after the documents at these paths have changed.
    pub fn after<'p>(
        &self,
        replica: &Replica,
        changed: impl IntoIterator<Item = &'p Path>,
    ) -> Self {
        let mut access = self.clone();
        for path in changed {
            let Some(subject) = Subject::at(path) else { continue };
            access.take(subject, record(replica, subject).as_ref());
        }
        access.settled()
    }

    /// As it would be after these edits, which are written at this time.
    pub fn edited(&self, replica: &Replica, edits: &[(Path, Edit)], at: Hlc) -> Self {
        let mut access = self.clone();
        for (path, edit) in edits {
            let Some(subject) = Subject::at(path) else { continue };
            let before = record(replica, subject).unwrap_or_default();
            access.take(subject, Some(&before.edited(edit, at)));
        }
        access.settled()
    }

    fn take(&mut self, subject: Subject, record: Option<&Record>) {
        fn put<I: Ord, T>(all: &mut BTreeMap<I, Arc<T>>, id: I, one: Option<T>) {
            match one {
                Some(one) => all.insert(id, Arc::new(one)),
                None => all.remove(&id),
            };
        }
        match subject {
            Subject::User(id) => {
                put(&mut self.accounts, id, record.map(|record| Account::read(id, record)));
            }
            Subject::Group(id) => {
                put(&mut self.groups, id, record.map(|record| Group::read(id, record)));
            }
            Subject::Role(id) => {
                put(&mut self.roles, id, record.map(|record| OwnRole::read(id, record)));
            }
            Subject::Grant(id) => {
                put(&mut self.grants, id, record.and_then(|record| Grant::read(id, record)));
            }
            Subject::Token(id) => {
                put(&mut self.tokens, id, record.and_then(|record| Token::read(id, record)));
            }
            Subject::Ended => {
                let all = record.into_iter().flat_map(|record| {
                    let ids =
                        record.elements("").filter_map(|(id, _)| Some((id, id.parse().ok()?)));
                    ids.filter_map(|(field, id)| Some((id, record.latest(field)?)))
                });
                self.ended = all.collect();
            }
        }
    }

    fn settled(mut self) -> Self {
        settle(&mut self.accounts);
        settle(&mut self.groups);
        settle(&mut self.roles);
        settle(&mut self.tokens);
        settle_groups(&mut self.accounts, &self.groups);
        self
    }

    /// The users, by id.
    pub fn accounts(&self) -> impl Iterator<Item = &Account> {
        self.accounts.values().map(|account| &**account).filter(|account| !account.removed)
    }

    /// A user.
    pub fn account(&self, id: &UserId) -> Option<&Account> {
        self.accounts.get(id).map(|account| &**account).filter(|account| !account.removed)
    }

    /// The user that a person means by a name or an id.
    pub fn account_named(&self, text: &str) -> Option<&Account> {
        match text.parse() {
            Ok(id) => self.account(&id),
            Err(_) => named(self.accounts(), |account| account.id, text),
        }
    }

    /// The user who signs in with this name.
    pub fn account_of(&self, name: &str) -> Option<&Account> {
        self.accounts().find(|account| same_name(&account.name.shown, name))
    }

    /// The name of a user, also of a removed one; the beginning of the id where nobody has it.
    pub fn name_of(&self, id: &UserId) -> String {
        self.accounts.get(id).map_or_else(|| id.short(), |account| account.name.shown.clone())
    }

    /// The place that a person means by a path, such as `/nodes/pve-1`.
    ///
    /// # Errors
    /// [`PlaceError`], with what to write instead.
    pub fn place(&self, path: &str, roster: &Roster) -> Result<Place, PlaceError> {
        Place::meant(path, roster, |name| self.account_named(name).map(|account| account.id))
    }

    /// The path of a place as people write it, with names in place of ids.
    pub fn name_of_place(&self, place: &Place, roster: &Roster) -> String {
        place.shown(roster, |id| self.name_of(id))
    }

    /// A scope of a token as people write it, with names in place of ids.
    pub fn name_of_scope(&self, scope: &Scope, roster: &Roster) -> String {
        match scope {
            Scope::Role(role, place) => {
                format!("{}@{}", self.name_of_role(role), self.name_of_place(place, roster))
            }
            other => other.to_string(),
        }
    }

    /// The groups, by id.
    pub fn groups(&self) -> impl Iterator<Item = &Group> {
        self.groups.values().map(|group| &**group).filter(|group| !group.removed)
    }

    /// The group that a person means by a name or an id.
    pub fn group_named(&self, text: &str) -> Option<&Group> {
        named(self.groups(), |group| group.id, text)
    }

    /// The name of a group, also of a removed one.
    pub fn name_of_group(&self, id: &GroupId) -> String {
        self.groups.get(id).map_or_else(|| id.short(), |group| group.name.shown.clone())
    }

    /// The names of groups that something was put into. A removed one is among them where a forbid
    /// still reaches through it, with a part of its id, since another may have its name by now.
    pub fn names_of_groups(&self, of: &Groups) -> Vec<String> {
        let mut names: Vec<_> = of.maybe.iter().filter_map(|id| self.name_in_list(id)).collect();
        names.sort();
        names
    }

    fn name_in_list(&self, id: &GroupId) -> Option<String> {
        let group = self.groups.get(id)?;
        let name = &group.name.shown;
        let still_counts = || self.forbids_of(Subject::Group(*id)).next().is_some();
        match group.removed {
            false => Some(name.clone()),
            true => still_counts().then(|| format!("{name}~{}", id.short())),
        }
    }

    /// The group that a person means by a name or an id, of those that something was put into.
    pub fn group_among(&self, of: &Groups, text: &str) -> Option<GroupId> {
        let is_it =
            |id: &&GroupId| self.name_in_list(id).is_some_and(|name| same_name(&name, text));
        let listed = of.maybe.iter().find(is_it).copied();
        listed.or_else(|| self.group_named(text).map(|group| group.id))
    }

    /// How many groups stand one in the other in the longest row that goes through this one; more than
    /// [`NESTING_MAX`](super::NESTING_MAX) where they stand in a circle.
    pub fn nesting_of_group(&self, id: GroupId) -> usize {
        nesting(&self.groups, id)
    }

    /// The roles that the Data Center has made for itself, by id.
    pub fn own_roles(&self) -> impl Iterator<Item = &OwnRole> {
        self.roles.values().map(|role| &**role).filter(|role| !role.removed)
    }

    /// The role that a person means by a name or an id.
    pub fn role_named(&self, text: &str) -> Option<RoleRef> {
        let own =
            || named(self.own_roles(), |role| role.id, text).map(|role| RoleRef::Own(role.id));
        BuiltIn::named(text).map(RoleRef::BuiltIn).or_else(own)
    }

    /// The name of a role.
    pub fn name_of_role(&self, role: &RoleRef) -> String {
        match role {
            RoleRef::BuiltIn(role) => role.name().to_owned(),
            RoleRef::Own(id) => {
                self.roles.get(id).map_or_else(|| id.short(), |role| role.name.shown.clone())
            }
        }
    }

    /// The verbs that a role gives in a grant, or takes away in a forbid.
    pub fn verbs(&self, role: &RoleRef, forbid: bool) -> Verbs {
        match role {
            RoleRef::BuiltIn(role) => role.verbs(),
            RoleRef::Own(id) => match self.roles.get(id) {
                Some(role) if forbid => role.maybe,
                Some(role) if !role.removed => role.sure,
                _ => Verbs::default(),
            },
        }
    }

    /// The grants that nobody has ended, by id; without the defaults.
    pub fn grants(&self) -> impl Iterator<Item = &Grant> {
        self.grants.values().map(|grant| &**grant).filter(|grant| !grant.ended)
    }

    /// The same as if no grant rested.
    pub(super) fn without_rests(&self) -> Self {
        let mut access = self.clone();
        let resting = access.grants.values_mut().filter(|grant| grant.rests_until_ms.is_some());
        resting.for_each(|grant| Arc::make_mut(grant).rests_until_ms = None);
        access
    }

    /// All grants, also those that have ended, by id; without the defaults.
    pub(super) fn any_grants(&self) -> impl Iterator<Item = &Grant> {
        self.grants.values().map(|grant| &**grant)
    }

    /// A grant, also one that has ended.
    pub(super) fn any_grant(&self, id: &GrantId) -> Option<&Grant> {
        self.grants.get(id).map(|grant| &**grant)
    }

    /// The grant whose id this is, or the only one whose id begins with these eight digits or more.
    pub fn grant_named(&self, text: &str) -> Option<&Grant> {
        if let Ok(id) = text.parse() {
            return self.any_grant(&id).filter(|grant| !grant.ended);
        }
        let is_it = |grant: &&Grant| {
            let id = grant.id.map(|id| id.to_string()).unwrap_or_default();
            text.len() >= DIGITS_MIN && id.starts_with(text)
        };
        let mut alike = self.grants().filter(is_it);
        alike.next().filter(|_| alike.next().is_none())
    }

    /// The default grants that still hold for the users of a host. A default ends with the first
    /// grant on / that is made to its rank there, so that ending that grant never gives more rights
    /// again. A grant on a smaller place adds to it: who may grant there decides nothing elsewhere.
    pub fn defaults_of(&self, host: NodeId) -> impl Iterator<Item = &'static Grant> {
        let names = move |grant: &Arc<Grant>, rank: Rank| match grant.to {
            Grantee::Local(of, on) => {
                let is_whole = !grant.forbid && grant.place.is_root();
                is_whole && of == rank && on.is_none_or(|on| on == host)
            }
            _ => false,
        };
        Grant::defaults().iter().filter(move |default| match default.to {
            Grantee::Local(rank, _) => !self.grants.values().any(|grant| names(grant, rank)),
            _ => false,
        })
    }

    /// A person's words for whom a grant is for.
    pub fn name_of_grantee(&self, to: &Grantee, node: impl Fn(&NodeId) -> String) -> String {
        match to {
            Grantee::User(id) => format!("user:{}", self.name_of(id)),
            Grantee::Group(id) => format!("group:{}", self.name_of_group(id)),
            Grantee::Token(id) => format!("token:{}", self.name_of_token(id)),
            Grantee::Local(rank, None) => format!("local:{}", rank.word()),
            Grantee::Local(rank, Some(id)) => format!("local:{}@{}", rank.word(), node(id)),
        }
    }

    /// The tokens that nobody has revoked, by id.
    pub fn tokens(&self) -> impl Iterator<Item = &Token> {
        self.tokens.values().map(|token| &**token).filter(|token| !token.revoked)
    }

    /// A token.
    pub fn token(&self, id: &TokenId) -> Option<&Token> {
        self.tokens.get(id).map(|token| &**token).filter(|token| !token.revoked)
    }

    /// The token that a person means by a name or an id.
    pub fn token_named(&self, text: &str) -> Option<&Token> {
        match text.parse() {
            Ok(id) => self.token(&id),
            Err(_) => named(self.tokens(), |token| token.id, text),
        }
    }

    /// The name of a token, also of a revoked one.
    pub fn name_of_token(&self, id: &TokenId) -> String {
        self.tokens.get(id).map_or_else(|| id.short(), |token| token.name.shown.clone())
    }

    /// Whether a session was ended before its time.
    pub fn has_ended(&self, session: &SessionId) -> bool {
        self.ended.contains_key(session)
    }

    /// The edit that ends a session which would last until `ends_ms`: for [`Subject::Ended`]. It
    /// forgets those that have ended by themselves meanwhile. `None` where too many are recorded: then
    /// all of the user have to end.
    pub fn ending(&self, session: SessionId, ends_ms: u64, now_ms: u64) -> Option<Edit> {
        let over = self.ended.iter().filter(|(_, ends_ms)| **ends_ms <= now_ms);
        let unset: BTreeSet<_> = over.map(|(id, _)| field(&id.to_string())).collect();
        if self.ended.len() - unset.len() >= ENDED_MAX {
            return None;
        }
        let set = [(field(&session.to_string()), json!(ends_ms))].into();
        Some(Edit { set, unset, ..Edit::default() })
    }

    /// The edit that changes the record of a user or a group as it stands in the replica.
    pub fn changing(replica: &Replica, subject: Subject, wish: &Wish) -> Edit {
        wish.edit(&record(replica, subject).unwrap_or_default())
    }

    /// The edits after which grants and tokens name the node `to` where they name `from`, whose place it
    /// has taken.
    pub fn handing_over(replica: &Replica, from: NodeId, to: NodeId) -> Vec<(Path, Edit)> {
        let (from, to) = (from.to_string(), to.to_string());
        let renamed = |(path, document): (&Path, &Document)| {
            let name = match Subject::at(path)? {
                Subject::Grant(_) => super::grant::GRANT,
                Subject::Token(_) => super::token::TOKEN,
                _ => return None,
            };
            let mut said = Record::of(document)?.value(name)?.clone();
            // Where it was made stays as it was.
            let made_on = said.as_object_mut()?.remove(MADE_ON);
            let text = said.to_string();
            // An id of 64 hexadecimal digits is nothing else.
            let text = text.contains(&from).then(|| text.replace(&from, &to))?;
            let mut said: serde_json::Value = serde_json::from_str(&text).ok()?;
            said.as_object_mut()?.extend(made_on.map(|node| (MADE_ON.to_owned(), node)));
            Some((path.clone(), Edit { set: [(field(name), said)].into(), ..Edit::default() }))
        };
        replica.documents(ROOT).filter_map(renamed).collect()
    }

    /// The forbids that name a role, or a group or one that it is in. The role or group cannot be
    /// removed before they are ended, since people would take that for the end of the forbid.
    pub fn forbids_of(&self, subject: Subject) -> impl Iterator<Item = &Grant> {
        let groups = match subject {
            Subject::Group(id) => with_outer(&self.groups, id),
            _ => BTreeSet::new(),
        };
        self.grants().filter(move |grant| {
            let is_named = match (subject, grant.to) {
                (Subject::Group(_), Grantee::Group(to)) => groups.contains(&to),
                (Subject::Role(id), _) => grant.role == RoleRef::Own(id),
                _ => false,
            };
            grant.forbid && is_named
        })
    }

    /// The edits that remove a user, a group or a role, and end the grants and tokens that are for
    /// it alone.
    pub fn removing(
        &self,
        replica: &Replica,
        subject: Subject,
        touch: &Touch,
    ) -> Vec<(Path, Edit)> {
        let subject_record = record(replica, subject).unwrap_or_default();
        let is_for_it = |grant: &&Grant| match (subject, grant.to) {
            // A forbid would let go of what it takes away.
            (Subject::Group(_) | Subject::Role(_), _) if grant.forbid => false,
            (Subject::User(id), Grantee::User(to)) => id == to,
            (Subject::Group(id), Grantee::Group(to)) => id == to,
            (Subject::User(id), Grantee::Token(to)) => {
                self.token(&to).is_some_and(|token| token.user == id)
            }
            _ => matches!(subject, Subject::Role(id) if grant.role == RoleRef::Own(id)),
        };
        let grants = self.grants().filter(is_for_it).filter_map(|grant| grant.id);
        let grants = grants.map(|id| (Subject::Grant(id).path(), Grant::ending(touch)));
        let tokens = self.tokens().filter(|token| subject == Subject::User(token.user));
        let tokens = tokens.map(|token| (Subject::Token(token.id).path(), Token::revoking(touch)));
        let itself = (subject.path(), Wish::removing(&subject_record, touch));
        std::iter::once(itself).chain(grants).chain(tokens).collect()
    }
}

fn record(replica: &Replica, subject: Subject) -> Option<Record> {
    Record::of(replica.document(&subject.path())?)
}

/// The one whose id this is, or else that shows this name, or else the only one whose id begins with
/// this text.
fn named<'a, T: Named + 'a, I: Display>(
    all: impl Iterator<Item = &'a T>,
    id: impl Fn(&T) -> I,
    text: &str,
) -> Option<&'a T> {
    let text = folded(text);
    let (mut by_name, mut by_digits, mut alike) = (None, None, 0);
    for one in all {
        if folded(&one.name().shown) == text {
            by_name = Some(one);
        }
        if text.len() >= DIGITS_MIN {
            let id = id(one).to_string();
            if id == text {
                return Some(one);
            }
            if id.starts_with(&text) {
                (by_digits, alike) = (Some(one), alike + 1);
            }
        }
    }
    by_name.or(by_digits.filter(|_| alike == 1))
}
