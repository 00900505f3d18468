//! Handlers for affinity rules. They are system records, so any node can write them.

mod balance;

use std::collections::BTreeSet;

use peerage_access_proto::Caller;
use peerage_api::guests::affinity::{
    AddAffinityRule, AffinityKind, AffinityOptions, AffinityState, AffinityStatus,
    ListAffinityRules, PlacedGuest, RemoveAffinityRule, SetAffinityRule,
};
use peerage_api::guests::{Guest, GuestName};
use peerage_api::target::Target;
use peerage_api::{ApiError, ApiResult, AtField as _, ErrorCode};
use peerage_backups::jobs::BackupJob;
use peerage_inventory::affinity::{AffinityRule, RULES_MAX};
use peerage_types::features::Feature;
use peerage_vms::affinity::{GuestMap, MIGRATING_ENGINES};

use super::AUDIT;
use super::backups::job_pools::{with_pool_ids, with_pool_names};
use crate::api::failure::{bad_request, refused_error, require_membership};
use crate::api::{Agent, Serve};

/// The keys of a rule's filter. What the others match changes when a guest moves or stops.
const KEYS: [&str; 4] = ["id", "name", "pool", "tag"];

impl Serve<ListAffinityRules> for Agent {
    async fn serve(&self, caller: &Caller, _: ListAffinityRules) -> ApiResult<Vec<AffinityStatus>> {
        self.authorize_all_guests(caller)?;
        let map = self.vms.map_guests().await;
        (0..map.rules.len()).map(|rule| self.describe_affinity_rule(&map, rule)).collect()
    }
}

impl Serve<AddAffinityRule> for Agent {
    async fn serve(&self, caller: &Caller, request: AddAffinityRule) -> ApiResult<AffinityStatus> {
        let AddAffinityRule { rule, options } = request;
        if !BackupJob::is_valid_id(&rule) {
            let message =
                "the name of a rule has up to 64 letters, digits, hyphens and underscores";
            return Err(bad_request(message).at("rule"));
        }
        let (Some(kind), Some(_)) = (options.kind, &options.guests) else {
            return Err(bad_request("a rule needs its kind and its guests").at("guests"));
        };
        let blank =
            AffinityRule { kind, guests: String::new(), nodes: Vec::new(), required: false };
        self.write_affinity_rule(caller, rule, options, Some(blank)).await
    }
}

impl Serve<SetAffinityRule> for Agent {
    async fn serve(&self, caller: &Caller, request: SetAffinityRule) -> ApiResult<AffinityStatus> {
        self.write_affinity_rule(caller, request.rule, request.options, None).await
    }
}

impl Serve<RemoveAffinityRule> for Agent {
    async fn serve(
        &self,
        caller: &Caller,
        request: RemoveAffinityRule,
    ) -> ApiResult<AffinityStatus> {
        let status = self.find_affinity_rule(caller, &request.rule).await?;
        let edit = AffinityRule::edit(&status.rule, None);
        self.commit_locally(caller, |_, _, _| Ok(vec![edit])).await?;
        Ok(status)
    }
}

impl Agent {
    fn authorize_all_guests(&self, caller: &Caller) -> ApiResult<()> {
        if self.visibility_filter(caller).is_allowed_everywhere(AUDIT) {
            return Ok(());
        }
        let message =
            "affinity rules and balancing need guest.audit on all of /, without a deny rule";
        Err(ApiError::new(ErrorCode::Forbidden, message))
    }

    async fn find_affinity_rule(&self, caller: &Caller, name: &str) -> ApiResult<AffinityStatus> {
        let rules = self.serve(caller, ListAffinityRules {}).await?;
        rules.into_iter().find(|status| status.rule == name).ok_or_else(|| unknown_rule_error(name))
    }

    /// Applies `options` to the stored rule, or to `new`, which must then not exist yet.
    async fn write_affinity_rule(
        &self,
        caller: &Caller,
        name: String,
        options: AffinityOptions,
        new: Option<AffinityRule>,
    ) -> ApiResult<AffinityStatus> {
        self.authorize_all_guests(caller)?;
        let AffinityOptions { kind, guests, nodes, required } = options;
        let filter = match guests {
            Some(text) => Some(self.parse_rule_filter(caller, &text).await.at_field("guests")?),
            None => None,
        };
        let mut ids = BTreeSet::new();
        for node in nodes.iter().flatten() {
            ids.insert(self.resolve_node_id(node).at_field("nodes")?);
        }

        let rule_name = name.clone();
        self.commit_locally(caller, move |replica, _, _| {
            let mut rules = AffinityRule::all(replica);
            let mut rule = match (rules.remove(&name), new) {
                (Some(_), Some(_)) => {
                    let message = format!("the affinity rule {name} already exists");
                    return Err(refused_error(message).at("rule"));
                }
                (None, Some(_)) if rules.len() >= RULES_MAX => {
                    let message = format!("a cluster has at most {RULES_MAX} affinity rules");
                    return Err(refused_error(message));
                }
                (stored, new) => stored.or(new).ok_or_else(|| unknown_rule_error(&name))?,
            };
            rule.kind = kind.unwrap_or(rule.kind);
            rule.guests = filter.unwrap_or(rule.guests);
            rule.required = required.unwrap_or(rule.required);
            if nodes.is_some() || rule.kind != AffinityKind::Nodes {
                rule.nodes = Vec::from_iter(ids);
            }
            check_rule(&rule)?;
            Ok(vec![AffinityRule::edit(&name, Some(&rule))])
        })
        .await?;
        self.find_affinity_rule(caller, &rule_name).await
    }

    /// Returns a filter as a rule stores it. Named guests and pools become IDs, which survive a rename.
    async fn parse_rule_filter(&self, caller: &Caller, text: &str) -> ApiResult<String> {
        let keys = text.split_whitespace().filter_map(|word| Some(word.split_once(':')?.0));
        let filter = if keys.clone().any(Target::is_guest_key) {
            let is_allowed = keys.clone().all(|key| KEYS.contains(&key.to_lowercase().as_str()));
            if !is_allowed || !Target::of_guests(text)?.is_explicit() {
                return Err(bad_request(
                    "a rule takes either names of guests, or a filter with the keys tag, pool, name \
                     and id",
                ));
            }
            with_pool_ids(text, self.visibility_filter(caller).policy.access.pools())?
        } else {
            let mut guests = self.visible_guests(caller, &Target::default()).await;
            guests.retain(|guest| MIGRATING_ENGINES.contains(&guest.engine));
            let words = text.split([' ', ',']).filter(|word| !word.is_empty());
            let ids: ApiResult<Vec<_>> = words.map(|word| find_key(word, &guests)).collect();
            let ids = ids?;
            if ids.is_empty() {
                return Err(bad_request("a rule needs its kind and its guests"));
            }
            format!("id:{}", ids.join(","))
        };
        Target::of_guests(&filter)
            .map_err(|error| ApiError::from(error).hint("give the guests a tag, and name that"))?;
        Ok(filter.trim().to_lowercase())
    }

    fn describe_affinity_rule(&self, map: &GuestMap, number: usize) -> ApiResult<AffinityStatus> {
        let membership = require_membership(&self.node)?;
        let GuestMap { placement, guests, lists, .. } = map;
        let (name, rule) = &map.rules[number];
        let mut members = Vec::new();
        let mut is_known = membership.roster().current().all(|node| lists.contains_key(&node.id));
        for &guest in placement.members(number) {
            is_known &= lists[&guests[guest].0].age.is_none() && placement.node_of(guest).is_some();
            let breaks = placement.is_misplaced(number, guest).then(|| name.clone());
            members.push(self.describe_placed_guest(map, guest, breaks));
        }
        members.sort_by(|a, b| (&a.node, &a.name).cmp(&(&b.node, &b.name)));
        let state = if members.iter().any(|member| member.breaks.is_some()) {
            AffinityState::Broken
        } else if !is_known {
            AffinityState::Unknown
        } else if members.is_empty() {
            AffinityState::Unused
        } else {
            AffinityState::Ok
        };

        let mut warnings = Vec::new();
        let contradicted = placement
            .members(number)
            .iter()
            .flat_map(|guest| placement.contradictions(number, *guest));
        for other in BTreeSet::from_iter(contradicted.map(|(other, _)| other)) {
            warnings.push(format!("the affinity rules {name} and {other} cannot both hold for the guests that they share"));
        }
        if rule.kind == AffinityKind::Nodes && rule.nodes.is_empty() {
            warnings.push(format!("all nodes of the affinity rule {name} have left the cluster"));
        }
        for node in membership.members_without(Feature::Affinity) {
            warnings.push(format!("{node} ignores the affinity rules until it is upgraded"));
        }

        // A named guest that no node lists was removed, unless a node is silent.
        let has_all_names = is_known || rule.values_of("id").count() == members.len();
        let is_by_names =
            has_all_names && rule.guests.starts_with("id:") && !rule.guests.contains(' ');
        let guests = if is_by_names {
            Vec::from_iter(members.iter().map(|member| member.name.as_str())).join(" ")
        } else {
            with_pool_names(&rule.guests, self.sign_in.rights().policy().access.pools())
        };
        let nodes = rule.nodes.iter().map(|node| self.node_name(node)).collect();
        let AffinityRule { kind, required, .. } = *rule;
        Ok(AffinityStatus {
            rule: name.clone(),
            kind,
            guests,
            nodes,
            required,
            state,
            members,
            warnings,
        })
    }

    fn describe_placed_guest(
        &self,
        map: &GuestMap,
        number: usize,
        breaks: Option<String>,
    ) -> PlacedGuest {
        let (node, guest, _) = &map.guests[number];
        PlacedGuest {
            node: self.node_name(node),
            node_id: node.to_string(),
            engine: guest.engine,
            key: guest.key().to_owned(),
            name: guest.name.clone(),
            breaks,
        }
    }
}

/// Checks that a rule can hold, and that no rename adds a guest to a required one, or takes it out.
fn check_rule(rule: &AffinityRule) -> ApiResult<()> {
    if (rule.kind == AffinityKind::Nodes) == rule.nodes.is_empty() {
        let message = "a rule either keeps its guests apart or together, or names their nodes";
        return Err(bad_request(message).at("nodes"));
    }
    let mut values = ["id", "pool", "tag"].into_iter().flat_map(|key| rule.values_of(key));
    if values.any(|value| value.contains(['*', '?'])) {
        return Err(bad_request("in a rule, only the key name takes wildcards").at("guests"));
    }
    if rule.required && rule.values_of("name").next().is_some() {
        let message = "a required rule cannot select by the key name, because any user could \
                       give a guest such a name: list the guests, or use a tag or a pool";
        return Err(bad_request(message).at("guests"));
    }
    Ok(())
}

/// Returns the key of the only guest that `[NODE/][ENGINE:]NAME` stands for.
fn find_key(word: &str, guests: &[Guest]) -> ApiResult<String> {
    let name: GuestName =
        if word.contains('/') { word.parse() } else { format!("*/{word}").parse() }?;
    let mut matches = name.find_matches(guests);
    matches.retain(|guest| name.node == "*" || name.node.eq_ignore_ascii_case(&guest.node));
    match matches.split_first() {
        Some((guest, others)) if others.iter().all(|other| other.key == guest.key) => {
            let namesakes = guests.iter().filter(|other| other.key == guest.key);
            if !guest.is_manageable() && namesakes.count() > 1 {
                let message = format!("another guest has the same ID as {word}: use a tag");
                return Err(bad_request(message));
            }
            Ok(guest.key.clone())
        }
        Some(_) => Err(bad_request(format!("several guests are named {word}: use NODE/NAME"))),
        None => Err(bad_request(format!("{word:.80} is not a guest that can migrate"))
            .hint("`peerage guest list` lists the guests")),
    }
}

fn unknown_rule_error(name: &str) -> ApiError {
    ApiError::new(ErrorCode::NotFound, format!("there is no affinity rule {name:.80}"))
        .hint("`peerage affinity list` shows them")
}
