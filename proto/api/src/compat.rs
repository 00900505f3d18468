//! Released types that have an open successor, and the released names of methods.
//! See `docs/compatibility.md`.

use std::time::Duration;

use peerage_model::access::compat::{Right, Verb};
use peerage_model::access::{self, Caller, Policy};
use serde_json::{Map, Value};

use crate::apply_status::TestTarget;
use crate::certs::CertState;
use crate::description::{self, Field};
use crate::guests::{EngineStatus, Guest, GuestName, StepOutcome};
use crate::invites::Uses;
use crate::members::MemberState;
use crate::target::{Subject, Target};
use crate::{ErrorCode, Kind, Method, Outline, ParamLocation, Part, Restricted};

/// An item of a list or a stream.
pub trait Item: Part {
    /// Returns the privilege required to see the item, or `None` if the operation's own privilege
    /// is enough.
    fn right(&self) -> Option<Right<'_>>;

    /// Returns whether a caller who may call the operation may also see this item.
    #[doc(hidden)]
    fn is_visible_to(&self, policy: &Policy, caller: &Caller) -> bool {
        self.right().is_none_or(|right| access::compat::decide(policy, caller, right).allows())
    }
}

impl<T: Restricted> Item for T {
    fn right(&self) -> Option<Right<'_>> {
        Some(self.requirement()?.to_right())
    }

    // A `Right` cannot express every privilege.
    fn is_visible_to(&self, policy: &Policy, caller: &Caller) -> bool {
        self.requirement().is_none_or(|needed| access::decide(policy, caller, needed).allows())
    }
}

/// All operations, with the schemas that their responses refer to.
#[derive(Debug)]
pub struct Descriptions {
    /// The operations, in the order in which the `operations!` macro lists them.
    pub operations: Vec<Description>,
    /// The schemas of the response types, by name.
    pub schemas: Map<String, Value>,
}

impl Descriptions {
    /// Describes all operations.
    pub fn new() -> Self {
        let description::Descriptions { operations, schemas } = description::Descriptions::new();
        let operations = operations.into_iter().map(Description::from_internal).collect();
        Self { operations, schemas }
    }
}

impl Default for Descriptions {
    fn default() -> Self {
        Self::new()
    }
}

/// The description of one operation.
#[derive(Debug)]
pub struct Description {
    /// The operation's name, such as `ListMembers`.
    pub name: String,
    /// The HTTP method.
    pub method: Method,
    /// The absolute path, with `{field}` for each path parameter.
    pub path: String,
    /// The privilege that the caller must have, such as `settings.modify`.
    pub verb: Verb,
    /// A one-sentence summary.
    pub summary: String,
    /// The full description.
    pub text: String,
    /// The request fields: URL parameters first, body fields last.
    pub fields: Vec<Field>,
    /// The kind of response.
    pub kind: Kind,
    /// The schema of the response; for a stream, of one item.
    pub output: Value,
    /// Whether the operation can return HTTP 202, which means that the change has not yet reached
    /// the other nodes.
    pub may_be_on_its_way: bool,
    /// Whether the response has an `ETag` header.
    pub has_stamp: bool,
}

impl Description {
    fn from_internal(internal: description::Description) -> Self {
        Self {
            name: internal.name,
            method: internal.method,
            path: internal.path,
            verb: internal.privilege.to_verb(),
            summary: internal.summary,
            text: internal.text,
            fields: internal.fields,
            kind: internal.kind,
            output: internal.output,
            may_be_on_its_way: internal.may_be_on_its_way,
            has_stamp: internal.has_stamp,
        }
    }

    /// Returns the error codes that the agent may return for this operation.
    pub fn errors(&self) -> Vec<ErrorCode> {
        description::possible_errors(self.method, &self.fields)
    }
}

#[doc(hidden)]
impl Method {
    #[deprecated = "renamed to `is_read_only`"]
    pub const fn only_looks(self) -> bool {
        self.is_read_only()
    }
}

#[doc(hidden)]
impl Outline {
    #[deprecated = "renamed to `param_location`"]
    pub fn place(&self, field: &str) -> ParamLocation {
        self.param_location(field)
    }
}

#[doc(hidden)]
impl TestTarget {
    #[deprecated = "renamed to `TIMEOUT`"]
    pub const PATIENCE: Duration = Self::TIMEOUT;

    #[deprecated = "renamed to `is_target`"]
    pub fn fits(path: &str, of_type: Option<&Value>) -> bool {
        Self::is_target(path, of_type)
    }
}

#[doc(hidden)]
impl CertState {
    #[deprecated = "renamed to `needs_attention`"]
    pub fn needs_person(self) -> bool {
        self.needs_attention()
    }
}

#[doc(hidden)]
impl EngineStatus {
    #[deprecated = "renamed to `is_reportable`"]
    pub fn is_news(&self) -> bool {
        self.is_reportable()
    }

    #[deprecated = "renamed to `error_message`"]
    pub fn trouble(&self, node: &str) -> Option<String> {
        self.error_message(node)
    }
}

#[doc(hidden)]
impl Guest {
    #[deprecated = "renamed to `is_unchanged_from`"]
    pub fn is_as(&self, before: &Self) -> bool {
        self.is_unchanged_from(before)
    }
}

#[doc(hidden)]
impl GuestName {
    #[deprecated = "renamed to `find_matches`"]
    pub fn among<'g>(&self, guests: &'g [Guest]) -> Vec<&'g Guest> {
        self.find_matches(guests)
    }
}

#[doc(hidden)]
impl StepOutcome {
    #[deprecated = "renamed to `as_str`"]
    pub const fn word(self) -> &'static str {
        self.as_str()
    }
}

#[doc(hidden)]
impl Uses {
    #[deprecated = "renamed to `is_reusable`"]
    pub fn outlives_one(self) -> bool {
        self.is_reusable()
    }
}

#[doc(hidden)]
impl MemberState {
    #[deprecated = "renamed to `as_str`"]
    pub fn word(&self) -> &str {
        self.as_str()
    }
}

#[doc(hidden)]
impl Target {
    #[deprecated = "renamed to `may_match_node`"]
    pub fn may_pick_on(&self, name: &str, id: &str, tags: &[String]) -> bool {
        self.may_match_node(name, id, tags)
    }

    #[deprecated = "renamed to `matches`"]
    pub fn picks(&self, subject: &impl Subject) -> bool {
        self.matches(subject)
    }
}
