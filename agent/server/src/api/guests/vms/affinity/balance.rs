//! The handler that plans the migrations of `peerage guest balance`, and tests each with a dry run.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use peerage_access_proto::Caller;
use peerage_api::ApiResult;
use peerage_api::cluster::members::MemberState;
use peerage_api::guests::affinity::{BalancePlan, GetBalancePlan, NodeBalance, ProposedMigration};
use peerage_api::guests::migration::{CheckKind, MigrateGuest, MigrationChecks};
use peerage_inventory::affinity::{Balancer, Resources};
use peerage_inventory::{Engine, Guest, GuestSize, Health, Kind, Load, Source};
use peerage_types::id::NodeId;
use peerage_vms::affinity::{GuestMap, MIGRATING_ENGINES};
use tokio::time::{Instant, timeout_at};

use crate::api::members::list_members;
use crate::api::{Agent, Serve};

const DEFAULT_TOLERANCE_PERCENT: u32 = 10;

/// Limits of the search.
const DRY_RUNS_MAX: usize = 200;
const SEARCH_TIMEOUT: Duration = Duration::from_secs(90);

impl Serve<GetBalancePlan> for Agent {
    async fn serve(&self, caller: &Caller, request: GetBalancePlan) -> ApiResult<BalancePlan> {
        self.authorize_all_guests(caller)?;
        let deadline = Instant::now() + SEARCH_TIMEOUT;
        let map = self.vms.map_all_guests().await;
        let mut plan = BalancePlan::default();
        let capacities = self.find_capacities(&map, &mut plan.warnings);
        let demands = map.guests.iter().map(|(_, guest, load)| demand(guest, *load)).collect();
        let tolerance =
            f64::from(request.tolerance.map_or(DEFAULT_TOLERANCE_PERCENT, u32::from)) / 100.0;
        let mut balancer = Balancer::new(map.placement.clone(), demands, capacities, tolerance);
        let before = balancer.usage();

        // A refusal without a node holds for every target.
        let mut refused = BTreeSet::new();
        for attempt in 0.. {
            let proposal = balancer.propose(|number, target| {
                let (_, guest, _) = &map.guests[number];
                let restarts = guest.kind == Kind::Container && !guest.state.is_off();
                (request.containers || !restarts)
                    && !guest.is_ha_managed()
                    && !guest.is_migrating()
                    && runs_engine(&map, target, guest.engine)
                    && [None, Some(target)].iter().all(|node| !refused.contains(&(number, *node)))
            });
            let Some((number, target)) = proposal else { break };
            let (source, guest, _) = &map.guests[number];
            let dry_run = timeout_at(deadline, self.try_migration(caller, *source, guest, target));
            let (Ok(checks), true) = (dry_run.await, attempt < DRY_RUNS_MAX) else {
                plan.warnings.push("the search was cut short: run it again afterwards".to_owned());
                break;
            };

            let node = self.node_name(&target);
            if let Some(why) = checks.failure() {
                refused.insert((number, (!checks.fails_for_any_target()).then_some(target)));
                plan.warnings.push(format!("{} cannot move to {node}: {why}", guest.name));
                continue;
            }
            let breaks = balancer.placement.broken_rule(number).map(str::to_owned);
            let guest = self.describe_placed_guest(&map, number, breaks);
            plan.migrations.push(ProposedMigration { guest, target: node });
            balancer.accept(number, target);
        }

        let placement = &balancer.placement;
        for (rule, (name, _)) in map.rules.iter().enumerate() {
            if placement.members(rule).iter().any(|guest| placement.is_misplaced(rule, *guest)) {
                plan.warnings.push(format!("the affinity rule {name} stays broken"));
            }
        }
        if !balancer.is_even() {
            plan.warnings
                .push("the load stays uneven, since no further migration helps".to_owned());
        }
        for (id, after) in balancer.usage() {
            let [memory_percent, cpu_percent] = [0, 1].map(|resource| {
                [before[&id], after].map(|shares| (shares[resource] * 100.0).round() as u32)
            });
            plan.nodes.push(NodeBalance { node: self.node_name(&id), memory_percent, cpu_percent });
        }
        plan.nodes.sort_by(|a, b| a.node.cmp(&b.node));
        Ok(plan)
    }
}

impl Agent {
    /// Returns the size of each node that can give and take guests.
    fn find_capacities(
        &self,
        map: &GuestMap,
        warnings: &mut Vec<String>,
    ) -> BTreeMap<NodeId, Resources> {
        let mut capacities = BTreeMap::new();
        for member in list_members(&self.node).into_iter().filter(|member| !member.state.is_gone())
        {
            let Ok(id) = member.id.parse::<NodeId>() else { continue };
            let node = &member.name;
            let size =
                [member.memory_bytes.unwrap_or(0) as f64, f64::from(member.cpus.unwrap_or(0))];
            let is_current = map.lists.get(&id).is_some_and(|list| list.age.is_none());
            if member.maintenance.is_some() {
                warnings.push(format!("{node} is left out, because it is in maintenance"));
            } else if member.state != MemberState::Alive || !is_current || size.contains(&0.0) {
                warnings.push(format!("{node} is left out, because it does not answer"));
            } else if MIGRATING_ENGINES.iter().any(|engine| runs_engine(map, id, *engine)) {
                capacities.insert(id, size);
            }
        }
        capacities
    }

    /// Returns the checks of a migration, except those of the rules, which miss the plan's earlier steps.
    async fn try_migration(
        &self,
        caller: &Caller,
        source: NodeId,
        guest: &Guest,
        target: NodeId,
    ) -> MigrationChecks {
        let (node, key) = (source.to_string(), guest.key().to_owned());
        let request = MigrateGuest::new(node, guest.engine, key, Some(target.to_string()));
        let mut checks =
            match Box::pin(self.serve(caller, MigrateGuest { dry_run: true, ..request })).await {
                Ok(mut task) => {
                    task.candidates.pop().map(|target| target.checks).unwrap_or_default()
                }
                Err(error) => CheckKind::State.failed(error.message).into(),
            };
        checks.checks.retain(|check| check.check != CheckKind::Affinity);
        checks.refuse_risks();
        checks
    }
}

fn runs_engine(map: &GuestMap, node: NodeId, engine: Engine) -> bool {
    let status =
        map.lists.get(&node).and_then(|list| list.inventory.status(Source { engine, user: None }));
    MIGRATING_ENGINES.contains(&engine) && status.is_some_and(|status| status.health == Health::Ok)
}

/// Returns what a guest uses. A VM counts with all its memory, which a migration does not change.
fn demand(guest: &Guest, load: Load) -> Resources {
    let memory = match guest.size {
        _ if guest.state.is_off() => return [0.0; 2],
        Some(GuestSize(_, bytes)) if guest.kind == Kind::Vm => bytes,
        _ => load.memory_bytes().unwrap_or_default(),
    };
    [memory as f64, load.cpu_percent().unwrap_or_default() / 100.0]
}
