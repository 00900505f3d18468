//! The released names of methods that have been renamed. See `docs/compatibility.md`.

use std::time::Duration;

use serde_json::Value;

use crate::apply_status::TestTarget;
use crate::certs::CertState;
use crate::guests::{EngineStatus, Guest, GuestName, StepOutcome};
use crate::invites::Uses;
use crate::members::MemberState;
use crate::target::{Subject, Target};
use crate::{Method, Outline, ParamLocation};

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
