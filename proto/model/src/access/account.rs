//! Users and groups of the Data Center, as their records say.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use peerage_crdt::Edit;
use peerage_types::id::{GroupId, UserId};
use serde_json::json;

use super::codes::Codes;
use super::names::{Name, Named};
use super::record::{Record, Touch, field};

/// How many groups may stand one in the other.
pub const NESTING_MAX: usize = 8;

/// How long a comment or a mail address may be, in characters.
pub const COMMENT_CHARS_MAX: usize = 500;

/// The fields of the records.
const NAME: &str = "name";
const COMMENT: &str = "comment";
const MAIL: &str = "mail";
const EXPIRES: &str = "expires_ms";
const DISABLED: &str = "disabled";
const PASSWORD: &str = "password";
const GENERATION: &str = "generation";
const REMOVED: &str = "removed";
/// The beginning of the fields that name the groups that something is in, one field for each.
const IN: &str = "in:";

/// The groups that something is in. What gives a right takes the groups in which it surely is; what
/// takes one away, those in which it may be.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Groups {
    /// The groups that all who wrote it name.
    pub sure: BTreeSet<GroupId>,
    /// The groups that anyone names.
    pub maybe: BTreeSet<GroupId>,
}

impl Groups {
    fn read(record: &Record) -> Self {
        let mut groups = Self::default();
        for (id, is_sure) in record.elements(IN) {
            let Ok(id) = id.parse() else { continue };
            groups.maybe.insert(id);
            if is_sure {
                groups.sure.insert(id);
            }
        }
        groups
    }

    /// These groups, and those that they are in: of what surely is so, up to [`NESTING_MAX`] one in the
    /// other. The two sides of a partition may have made a longer row, and a forbid reaches through all
    /// of it.
    fn with_outer(&self, groups: &BTreeMap<GroupId, Arc<Group>>) -> Self {
        let is_there = |id: &GroupId| groups.get(id).is_some_and(|group| !group.removed);
        type Outer<'a> = &'a dyn Fn(&Group) -> BTreeSet<GroupId>;
        let all = |first: &BTreeSet<GroupId>, most: usize, outer: Outer<'_>| {
            let (mut all, mut edge) = (first.clone(), first.clone());
            for _ in 1..most {
                if edge.is_empty() {
                    break;
                }
                let found = edge.iter().filter_map(|id| groups.get(id)).flat_map(|g| outer(g));
                edge = found.filter(|id| !all.contains(id)).collect();
                all.extend(edge.iter().copied());
            }
            all
        };
        let living = |ids: &BTreeSet<GroupId>| ids.iter().copied().filter(is_there).collect();
        Self {
            sure: all(&living(&self.sure), NESTING_MAX, &|group| living(&group.groups.sure)),
            maybe: all(&self.maybe, groups.len() + 1, &|group| group.groups.maybe.clone()),
        }
    }
}

/// A user of the Data Center.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Account {
    /// Its id.
    pub id: UserId,
    /// Its name.
    pub name: Name,
    /// Whether it may not sign in, and may do nothing.
    pub disabled: bool,
    /// What an administrator noted.
    pub comment: Option<String>,
    /// Its mail address.
    pub mail: Option<String>,
    /// When it ends, in milliseconds since 1970.
    pub expires_ms: Option<u64>,
    /// The hash of its password, as a PHC string; `None` where it has none. Of two that were set on
    /// both sides of a partition neither counts: one may be a thief's.
    pub password: Option<String>,
    /// Whether two passwords were set so, and none since.
    pub password_contested: bool,
    /// The codes that it shows beside its password; `None` where the password is enough.
    pub codes: Option<Codes>,
    /// Which sessions hold: those that carry this text. It is drawn anew to end all, and where this was
    /// done on both sides of a partition, the sessions of both sides end.
    pub generation: String,
    /// The groups that it was put into.
    pub groups: Groups,
    /// These groups, and those that they are in.
    pub all_groups: Groups,
    /// Whether it was removed.
    pub removed: bool,
}

impl Account {
    pub(super) fn read(id: UserId, record: &Record) -> Self {
        let given = record.text(NAME).unwrap_or_default();
        Self {
            id,
            name: Name::new(given, record.since(NAME)),
            disabled: record.maybe(DISABLED),
            comment: record.text(COMMENT),
            mail: record.text(MAIL),
            expires_ms: record.earliest(EXPIRES),
            password: record.agreed(PASSWORD),
            password_contested: record.maybe(PASSWORD) && record.agreed(PASSWORD).is_none(),
            codes: Codes::read(record),
            generation: record.joined(GENERATION),
            groups: Groups::read(record),
            all_groups: Groups::default(),
            removed: record.maybe(REMOVED),
        }
    }

    /// Whether it has ended by itself at this time.
    pub fn has_expired(&self, now_ms: u64) -> bool {
        self.expires_ms.is_some_and(|expires| expires <= now_ms)
    }
}

/// A group of users.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Group {
    /// Its id.
    pub id: GroupId,
    /// Its name.
    pub name: Name,
    /// What an administrator noted.
    pub comment: Option<String>,
    /// The groups that it is in.
    pub groups: Groups,
    /// Whether it was removed.
    pub removed: bool,
}

impl Group {
    pub(super) fn read(id: GroupId, record: &Record) -> Self {
        let given = record.text(NAME).unwrap_or_default();
        Self {
            id,
            name: Name::new(given, record.since(NAME)),
            comment: record.text(COMMENT),
            groups: Groups::read(record),
            removed: record.maybe(REMOVED),
        }
    }
}

impl Named for Account {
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

impl Named for Group {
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

/// Finds the groups of each account, through the groups that they are in.
pub(super) fn settle_groups(
    accounts: &mut BTreeMap<UserId, Arc<Account>>,
    groups: &BTreeMap<GroupId, Arc<Group>>,
) {
    for account in accounts.values_mut() {
        let all = account.groups.with_outer(groups);
        if all != account.all_groups {
            Arc::make_mut(account).all_groups = all;
        }
    }
}

/// This group, and all that it is or may be in.
pub(super) fn with_outer(groups: &BTreeMap<GroupId, Arc<Group>>, id: GroupId) -> BTreeSet<GroupId> {
    let alone = Groups { maybe: [id].into(), ..Groups::default() };
    alone.with_outer(groups).maybe
}

/// How many groups stand one in the other in the longest row that goes through this one; more than
/// [`NESTING_MAX`] where they stand in a circle. The work grows with the groups, and not with the
/// number of such rows.
pub(super) fn nesting(groups: &BTreeMap<GroupId, Arc<Group>>, id: GroupId) -> usize {
    type Ids = BTreeSet<GroupId>;
    let steps = |next: &dyn Fn(&Ids) -> Ids| {
        let rounds = std::iter::successors(Some(Ids::from([id])), |edge| Some(next(edge)));
        rounds.skip(1).take(NESTING_MAX).take_while(|edge| !edge.is_empty()).count()
    };
    let outer = |edge: &Ids| {
        let of_edge = edge.iter().filter_map(|id| groups.get(id));
        of_edge.flat_map(|group| group.groups.maybe.iter().copied()).collect()
    };
    let inner = |edge: &Ids| {
        let is_in = |group: &Group| !group.groups.maybe.is_disjoint(edge);
        groups.iter().filter(|(_, group)| is_in(group)).map(|(id, _)| *id).collect()
    };
    1 + steps(&outer) + steps(&inner)
}

/// What is to be changed of a user or a group. `None` leaves a field as it is; an empty text takes
/// it away.
#[derive(Debug, Clone, Default)]
pub struct Wish {
    /// Another name.
    pub name: Option<String>,
    /// Another comment.
    pub comment: Option<String>,
    /// Another mail address.
    pub mail: Option<String>,
    /// Another end, in milliseconds since 1970; `Some(None)` for none.
    pub expires_ms: Option<Option<u64>>,
    /// Whether it may sign in.
    pub enabled: Option<bool>,
    /// The hash of another password; an empty text takes the password away.
    pub password: Option<String>,
    /// Another [`Account::generation`].
    pub generation: Option<String>,
    /// The groups that it is put into.
    pub enters: Vec<GroupId>,
    /// The groups that it is taken out of. One that it is put into as well stays.
    pub quits: Vec<GroupId>,
}

impl Wish {
    /// The edit of a record that adds its subject.
    pub fn adding(&self, touch: &Touch) -> Edit {
        touch.adding(self.edit(&Record::default()))
    }

    /// The edit of a record as it is.
    pub(super) fn edit(&self, record: &Record) -> Edit {
        let mut edit = Edit::default();
        let mut put = |name: &str, value: Option<serde_json::Value>| match value {
            Some(value) => drop(edit.set.insert(field(name), value)),
            None if record.maybe(name) => drop(edit.unset.insert(field(name))),
            None => {}
        };
        let texts = [
            (NAME, &self.name),
            (COMMENT, &self.comment),
            (MAIL, &self.mail),
            (PASSWORD, &self.password),
            (GENERATION, &self.generation),
        ];
        for (name, text) in texts {
            if let Some(text) = text {
                put(name, (!text.is_empty()).then(|| json!(text)));
            }
        }
        if let Some(expires_ms) = self.expires_ms {
            put(EXPIRES, expires_ms.map(|at| json!(at)));
        }
        if let Some(enabled) = self.enabled {
            put(DISABLED, (!enabled).then_some(json!(true)));
        }
        let quits = self.quits.iter().filter(|group| !self.enters.contains(group));
        quits.for_each(|group| put(&format!("{IN}{group}"), None));
        self.enters.iter().for_each(|group| put(&format!("{IN}{group}"), Some(json!(true))));
        edit
    }

    /// The edit that removes the subject of a record. What is known of a person goes. All else stays:
    /// the name for history, and the groups and rights for forbids, which may come from the other side
    /// of a partition.
    pub(super) fn removing(record: &Record, touch: &Touch) -> Edit {
        let codes = Codes::read(record).map(|codes| codes.ending().unset).unwrap_or_default();
        let known = record.those_of(&[COMMENT, MAIL, PASSWORD, GENERATION]);
        Edit {
            set: [(field(REMOVED), touch.value())].into(),
            unset: known.chain(codes).collect(),
            ..Edit::default()
        }
    }
}
