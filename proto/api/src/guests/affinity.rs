//! The API operations for affinity rules, and for balancing the nodes.
//!
//! A rule can select any guest, so each of them also needs `guest.audit` everywhere.

use std::num::NonZeroU32;
use std::time::Duration;

use peerage_access_proto::{Privilege, Resource};
use peerage_inventory::Engine;
pub use peerage_inventory::affinity::AffinityKind;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    JsonResponse, Method, Operation, Recording, TaskSpec, deserialize_flag,
    deserialize_positive_count,
};

/// Lists the affinity rules, each with its guests and its observed state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListAffinityRules {}

impl Operation for ListAffinityRules {
    type Answer = JsonResponse<Vec<AffinityStatus>>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "affinity-rules";
    const PRIVILEGE: Privilege = Privilege::GuestAudit;

    fn resource(&self) -> Resource<'_> {
        Resource::Root
    }
}

/// An affinity rule, and whether it holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AffinityStatus {
    /// Its name.
    pub rule: String,
    /// What it asks.
    pub kind: AffinityKind,
    /// Its filter, or the names of its guests.
    pub guests: String,
    /// The names of its nodes.
    pub nodes: Vec<String>,
    /// Whether it forbids the nodes that would break it.
    pub required: bool,
    /// Whether it holds.
    pub state: AffinityState,
    /// The guests that it selects.
    pub members: Vec<PlacedGuest>,
    /// Why it cannot hold, or is not obeyed everywhere.
    pub warnings: Vec<String>,
}

/// Whether an affinity rule holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum AffinityState {
    /// All its guests are where it wants them.
    Ok,
    /// A guest is not.
    Broken,
    /// It selects no guest.
    Unused,
    /// A node that has or may have one of its guests does not answer.
    Unknown,
}

/// A guest on its present node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PlacedGuest {
    /// The name of its node.
    pub node: String,
    /// The ID of its node.
    pub node_id: String,
    /// Its engine.
    pub engine: Engine,
    /// Its key.
    pub key: String,
    /// Its name.
    pub name: String,
    /// The rule that it breaks there.
    pub breaks: Option<String>,
}

/// The fields of an affinity rule. Those that are null keep their values.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct AffinityOptions {
    /// What it asks. A new rule needs this.
    pub kind: Option<AffinityKind>,
    /// Names of guests, or a filter with the keys `tag`, `pool`, `id` and `name`. A new rule needs this.
    pub guests: Option<String>,
    /// The names or IDs of the nodes, for the kind `nodes`.
    pub nodes: Option<Vec<String>>,
    /// Whether it forbids the nodes that would break it. By default they only come last.
    pub required: Option<bool>,
}

/// Declares an operation that writes a rule, and responds with that rule.
macro_rules! write_rule {
    ($about:literal, $name:ident, $method:ident $path:literal, $action:literal $(, $options:ident)?) => {
        #[doc = $about]
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
        #[serde(deny_unknown_fields)]
        pub struct $name {
            /// The name of the rule.
            pub rule: String,
            $(
                /// Its fields.
                pub $options: AffinityOptions,
            )?
        }

        impl Operation for $name {
            type Answer = JsonResponse<AffinityStatus>;
            const METHOD: Method = Method::$method;
            const PATH: &'static str = $path;
            const PRIVILEGE: Privilege = Privilege::DataCenterModify;
            const TASK: Recording = Recording::As($action);

            fn resource(&self) -> Resource<'_> {
                Resource::Root
            }

            fn task(&self) -> Option<TaskSpec<'_>> {
                Some(TaskSpec { target: Some(&self.rule), ..TaskSpec::new($action) })
            }
        }
    };
}

write_rule! { "Adds an affinity rule.", AddAffinityRule, Post "affinity-rules", "affinity.add", options }
write_rule! { "Changes an affinity rule.", SetAffinityRule, Patch "affinity-rules/{rule}", "affinity.set", options }
write_rule! { "Removes an affinity rule.", RemoveAffinityRule, Delete "affinity-rules/{rule}", "affinity.remove" }

/// Proposes the migrations that fix broken affinity rules, and that even out memory and CPU. Each has
/// passed a dry run. It changes nothing: migrate the guests in the order of the plan.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct GetBalancePlan {
    /// How many percentage points a node may be from the cluster's average. The default is 10.
    #[serde(deserialize_with = "deserialize_positive_count")]
    pub tolerance: Option<NonZeroU32>,
    /// Whether running containers may move too, which restarts them.
    #[serde(deserialize_with = "deserialize_flag")]
    pub containers: bool,
}

impl Operation for GetBalancePlan {
    type Answer = JsonResponse<BalancePlan>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "balance";
    const PRIVILEGE: Privilege = Privilege::GuestMigrate;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Root
    }

    fn timeout(&self) -> Duration {
        Duration::from_secs(120)
    }
}

/// The migrations that balance the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BalancePlan {
    /// The migrations, in their order.
    pub migrations: Vec<ProposedMigration>,
    /// The nodes that take part.
    pub nodes: Vec<NodeBalance>,
    /// What was left out, and what the plan does not achieve.
    pub warnings: Vec<String>,
}

/// A step of a [`BalancePlan`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProposedMigration {
    /// The guest.
    pub guest: PlacedGuest,
    /// The name of its new node.
    pub target: String,
}

/// How much of a node its guests use, before and after a [`BalancePlan`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeBalance {
    /// The name of the node.
    pub node: String,
    /// The percentages of its memory.
    pub memory_percent: [u32; 2],
    /// The percentages of its processors.
    pub cpu_percent: [u32; 2],
}
