//! Estimates what a certificate spec costs against the CA's rate limits, before anything is sent.

use std::collections::{BTreeMap, BTreeSet};

use peerage_settings::FieldProblem;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::budget::buckets_for_new_certificate;
use super::spec::names_problem;
use super::{DAY_MS, DIRECTORIES, Fleet, Issuer, Limit, Limits, Shape, Spec};

/// Maximum number of names in Let's Encrypt's profiles `shortlived` and `tlsserver`.
const PROFILE_NAMES_MAX: usize = 25;

/// The rate-limit cost of issuing the first certificates of a spec.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Plan {
    /// The number of certificates needed.
    pub certificates: u64,
    /// The number of certificates that still have to be ordered.
    pub orders: u64,
    /// The names in one of the certificates, as an example.
    pub example: Vec<String>,
    /// For each rate limit, the account, domain or name set that has to wait longest. Empty if the
    /// issuer has no known limits.
    pub costs: Vec<Cost>,
    /// Time until the rate limits allow the last order, in seconds.
    pub seconds: u64,
    /// Time until the rate limits allow the last order, in whole days.
    pub days: u64,
    /// A suggestion that needs fewer orders, if there is one.
    pub cheaper: Option<String>,
}

/// A plan's usage of one rate limit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Cost {
    /// The limit.
    pub limit: Limit,
    /// What the limit applies to: an account, a domain or a set of names.
    pub subject: String,
    /// The amount that the plan needs.
    pub needed: u64,
    /// The amount available now.
    pub left: u64,
    /// Time until the limit allows the full amount, in seconds.
    pub seconds: u64,
}

impl Fleet {
    /// Estimates the rate-limit cost of a spec for the members that it covers, or for `nodes` nodes
    /// if given. If the account is unknown, the limits of Let's Encrypt apply.
    ///
    /// # Errors
    /// A message if the names are invalid.
    pub fn plan(&self, name: &str, spec: &Spec, nodes: Option<u32>) -> Result<Plan, FieldProblem> {
        let authority = self.catalog.authority().ok();
        let mut plan = Plan::default();
        let mut name_sets = Vec::new();
        for slot in super::Catalog::slots(name, spec, &self.roster) {
            let member = slot.node.and_then(|node| self.roster.member(&node));
            plan.example = spec.names_of(member, authority)?;
            self.check_names_with_ca(spec, &plan.example)?;
            plan.certificates += 1;
            let issued = self.catalog.record(&slot).issued.as_ref();
            if issued.is_none_or(|issued| issued.leaf.names != plan.example) {
                name_sets.push(plan.example.clone());
            }
        }

        if let Some(nodes) = nodes
            && spec.shape != Shape::Shared
        {
            for number in plan.certificates..u64::from(nodes) {
                name_sets.push(names_of_future_node(spec, number));
                plan.certificates += 1;
            }
        }

        plan.orders = name_sets.len() as u64;
        if let Some(account) = spec.account() {
            plan.costs = self.rate_limit_costs(account, &name_sets);
        }
        plan.seconds = plan.costs.iter().map(|cost| cost.seconds).max().unwrap_or(0);
        plan.days = plan.seconds / (DAY_MS / 1000);
        if plan.seconds > 0 && plan.orders > 1 {
            plan.cheaper = suggest_cheaper_spec(spec);
        }
        Ok(plan)
    }

    /// Checks the names of one certificate against the rules of Let's Encrypt, if that is its CA or
    /// the account is unknown ("Profiles" in its documentation; Boulder, `WillingToIssue`).
    ///
    /// # Errors
    /// A message that says why the CA would refuse the order.
    pub fn check_names_with_ca(&self, spec: &Spec, names: &[String]) -> Result<(), FieldProblem> {
        let Issuer::Acme { account, profile, .. } = &spec.issuer else { return Ok(()) };
        if self.catalog.account(account).is_ok_and(|account| !account.is_lets_encrypt()) {
            return Ok(());
        }
        let profile = profile.as_deref().unwrap_or_default();
        if ["shortlived", "tlsserver"].contains(&profile) && names.len() > PROFILE_NAMES_MAX {
            return Err(names_problem(format!(
                "Let's Encrypt allows {PROFILE_NAMES_MAX} names with the profile {profile}, and this \
                 has {}: split it",
                names.len()
            )));
        }
        for name in names.iter().filter(|name| !name.starts_with("*.")) {
            let wildcard = name.split_once('.').map(|(_, parent)| format!("*.{parent}"));
            if let Some(wildcard) = wildcard.filter(|wildcard| names.contains(wildcard)) {
                return Err(names_problem(format!(
                    "Let's Encrypt refuses {name} beside {wildcard}, which covers it: remove {name}"
                )));
            }
        }
        Ok(())
    }

    fn rate_limit_costs(&self, account: &str, name_sets: &[Vec<String>]) -> Vec<Cost> {
        let directory = match self.catalog.account(account) {
            Ok(account) if account.limits() == Limits::None => return Vec::new(),
            Ok(account) => &account.directory,
            // An unknown account is assumed to be at Let's Encrypt.
            Err(_) => DIRECTORIES[0].1,
        };
        let budget = self.rate_limit_budget(directory);
        let mut needs = BTreeMap::new();
        for bucket in name_sets.iter().flat_map(|names| buckets_for_new_certificate(account, names))
        {
            *needs.entry(bucket).or_insert(0) += 1;
        }

        let mut costs = Vec::new();
        for limit in [Limit::Orders, Limit::Domain, Limit::Set] {
            let slowest = needs
                .iter()
                .filter(|(bucket, _)| bucket.0 == limit)
                .map(|(bucket, &needed)| {
                    (budget.available_at_ms(bucket, needed, self.now_ms), bucket, needed)
                })
                .max();
            let Some((free_ms, bucket, needed)) = slowest else { continue };
            let left = budget.tokens_left(bucket, self.now_ms);
            let seconds = free_ms.saturating_sub(self.now_ms) / 1000;
            costs.push(Cost { limit, subject: bucket.1.clone(), needed, left, seconds });
        }
        costs
    }
}

/// Returns the names that a certificate would have on a node that has not joined yet.
fn names_of_future_node(spec: &Spec, number: u64) -> Vec<String> {
    let patterns = spec.names.iter().filter(|name| *name != "{address}");
    let names: BTreeSet<_> = patterns
        .map(|name| name.replace("{node}", &format!("node-{number}")).to_lowercase())
        .collect();
    // The address is not known yet. A unique placeholder shares no rate limit with another address.
    // `names` is shorter than the spec's list if that has `{address}`.
    let is_by_address = spec.shape == Shape::Address || names.len() < spec.names.len();
    let address = is_by_address.then(|| format!("the address of node-{number}"));
    names.into_iter().chain(address).collect()
}

fn suggest_cheaper_spec(spec: &Spec) -> Option<String> {
    let wildcards = spec.names.iter().map(|name| match name.split_once('.') {
        Some((first, rest)) if first.contains('{') => format!("*.{rest}"),
        _ => name.clone(),
    });
    let names = Vec::from_iter(wildcards).join(", ");
    Some(match spec.shape {
        Shape::Shared => return None,
        Shape::Node if names.contains('*') && !names.contains('{') => {
            format!(
                "one shared wildcard certificate for {names} needs only one order, with a DNS \
                 plugin"
            )
        }
        Shape::Node if !names.contains('{') => {
            format!("one shared certificate for {names} needs only one order")
        }
        _ => "the cluster's internal CA has no rate limits: see `peerage ca init`".to_owned(),
    })
}
