//! Derives a certificate's status from its replicated records, so that any node can report it for
//! all nodes.

use peerage_model::certs::{Case, Catalog, Fleet, Hold, Holds, Issuer, Reason};
use peerage_types::id::NodeId;

use super::{Cert, CertInstance, CertState, Deployment, Step};
use crate::settings::Fields;

/// Elapsed share of its lifetime, in thousandths, from which a certificate counts as expiring soon.
const SOON: u64 = 750;

/// Elapsed share of its lifetime, in thousandths, from which a certificate that is still waiting
/// needs attention.
const OVERDUE: u64 = 800;

/// Time without progress after which a certificate counts as waiting, in milliseconds, followed by
/// the message for that case.
const STEP_MS: u64 = 15 * 60 * 1000;
const UNTENDED: &str =
    "its order makes no progress: see `peerage status` and the version of its nodes";

impl Cert {
    /// Builds the status of the certificate `name`, whose document has these fields.
    pub fn of(fleet: &Fleet, holds: &Holds, name: &str, fields: Fields) -> Self {
        let spec = fleet.catalog.spec(name);
        let slots = spec.iter().flat_map(|spec| Catalog::slots(name, spec, &fleet.roster));
        let cases = slots.filter_map(|slot| fleet.case(&slot));
        let mut instances: Vec<_> = cases.map(|case| CertInstance::of(&case, holds)).collect();
        instances.sort_by(|a, b| (a.state, &a.node).cmp(&(b.state, &b.node)));
        let (state, why) = match instances.first() {
            Some(worst) => (worst.state, worst.why.clone()),
            None => {
                (CertState::Failing, spec.err().or(Some("none of its nodes is a member".into())))
            }
        };
        let deployments = || instances.iter().flat_map(|instance| &instance.deployments);
        let leaves = || instances.iter().filter_map(|instance| instance.leaf.as_ref());
        Self {
            name: name.to_owned(),
            fields,
            state,
            why,
            until_ms: leaves().map(|leaf| leaf.until_ms).min(),
            ends_soon: state != CertState::Disabled
                && leaves().any(|leaf| leaf.at_ms(SOON) <= fleet.now_ms),
            nodes: deployments().count(),
            deployed: deployments().filter(|deployment| deployment.done).count(),
            instances,
        }
    }
}

impl CertInstance {
    fn of(case: &Case, holds: &Holds) -> Self {
        let (record, roster, hold) = (case.record, &case.fleet.roster, holds.get(&case.slot));
        let mut deployments: Vec<_> = case.nodes.iter().map(|id| deployment(case, *id)).collect();
        deployments.sort_by(|a, b| (a.done, &a.node).cmp(&(b.done, &b.node)));
        let is_deployed = deployments.iter().all(|deployment| deployment.done);
        let fault = deployments.iter().find_map(|it| Some((&it.node, it.fault.as_ref()?)));
        let (state, why) = CertState::of_order(case, hold).unwrap_or_else(|| match fault {
            Some((node, fault)) => {
                (CertState::Undeployed, Some(format!("issued, not deployed on {node}: {fault}")))
            }
            None if is_deployed => (CertState::Valid, None),
            None => (CertState::Deploying, None),
        });
        let is_renewed = case.source().is_ok() && !case.spec.disable;
        let is_needed = record.issued.is_none() || is_renewed && case.need().1 <= case.fleet.now_ms;
        let step = match &record.order {
            _ if !is_needed => Some(if is_deployed { Step::Deployed } else { Step::Issued }),
            Some(order) if record.permit.is_some() => Some(order.step.max(Step::Permitted)),
            Some(order) => Some(order.step),
            None => case.next_key().map(|_| Step::Key),
        };
        let attempt = record.order.as_ref().filter(|order| order.attempt.is_some());
        Self {
            node: case.slot.node.map(|node| roster.name_of(&node)),
            state,
            why,
            names: case.names.clone().unwrap_or_default(),
            leaf: record.issued.as_ref().map(|issued| issued.leaf.clone()),
            key_id: record.issued.as_ref().map(|issued| issued.key.id.clone()),
            step,
            holder: attempt.map(|order| roster.name_of(&order.holder)),
            next_ms: hold.and_then(Hold::until_ms).or(is_renewed.then(|| case.attempt_ms())),
            has_window: record.window.is_some(),
            failures: case.trouble().map_or(0, |trouble| trouble.count),
            findings: record.findings.clone(),
            deployments,
        }
    }
}

impl CertState {
    /// Returns the state of the pending order or renewal, with a reason, or `None` if the current
    /// certificate needs none.
    pub fn of_order(case: &Case, hold: Option<&Hold>) -> Option<(Self, Option<String>)> {
        let (now_ms, (reason, due_ms)) = (case.fleet.now_ms, case.need());
        let (state, why) = match (case.source(), case.trouble()) {
            _ if case.spec.disable => return Some((Self::Disabled, None)),
            (Err(why), _) if case.spec.issuer != Issuer::Manual => (Self::Failing, why),
            _ if due_ms > now_ms => return None,
            (Err(why), _) if reason == Reason::Age => (Self::Due, why),
            (Err(why), _) => (Self::Failing, why),
            (_, Some(trouble)) => match hold {
                Some(hold @ Hold::Limit(..)) => {
                    (Self::Failing, format!("{}; {hold}", trouble.words))
                }
                _ => (Self::Failing, trouble.words.clone()),
            },
            _ => match awaited(case, hold) {
                Some(why) => (Self::Waiting, why),
                None if now_ms > due_ms.max(case.changed_ms()).saturating_add(STEP_MS) => {
                    (Self::Waiting, hold.map_or(UNTENDED.to_owned(), Hold::to_string))
                }
                None => return Some((Self::Ordering, hold.map(Hold::to_string))),
            },
        };
        Some(match case.record.issued.as_ref().map(|issued| &issued.leaf) {
            Some(leaf) if leaf.until_ms <= now_ms => {
                (Self::Expired, Some(format!("it has expired: {why}")))
            }
            Some(leaf) if leaf.at_ms(OVERDUE) <= now_ms => (state.min(Self::Due), Some(why)),
            _ => (state, Some(why)),
        })
    }
}

/// Describes what a due certificate is waiting for, if the wait may be long.
fn awaited(case: &Case, hold: Option<&Hold>) -> Option<String> {
    let Fleet { away, now_ms, .. } = case.fleet;
    let pause = case.pause().filter(|trouble| trouble.pause_ms > *now_ms);
    if case.nodes.iter().all(|node| away.contains_key(node)) {
        Some("no node is up that can order it".to_owned())
    } else if let Some(trouble) = pause {
        Some(format!("the CA is left alone for now: {}", trouble.words))
    } else if case.attempt_ms() > *now_ms {
        Some("most of its nodes are out of reach, and may renew it on their side".to_owned())
    } else {
        hold.filter(|hold| **hold != Hold::Busy).map(Hold::to_string)
    }
}

fn deployment(case: &Case, node: NodeId) -> Deployment {
    let last = case.fleet.catalog.record(&case.slot.of(Some(node))).deployed.as_ref();
    let (done, fault) = match case.deployed(node) {
        Some(deployed) => (deployed.fault.is_none(), deployed.fault.clone()),
        None => (false, case.fleet.away.get(&node).map(|_| "the node is down".to_owned())),
    };
    let serial = last.and_then(|deployed| deployed.serial.clone());
    Deployment { node: case.fleet.roster.name_of(&node), done, serial, fault }
}

#[cfg(test)]
mod tests {
    use peerage_model::certs::testing::{World, node};
    use serde_json::json;

    use super::*;

    const DAY_MS: u64 = 24 * 3600 * 1000;

    #[test]
    fn a_certificate_ends_soon_when_that_of_any_node_does() {
        let mut world = World::of(2);
        let all = world.want("own", json!({"names": ["{node}.example.org"]}));
        world.issue(&all.of(Some(node(1))), 90 * DAY_MS);
        world.issue(&all.of(Some(node(2))), 8 * DAY_MS);
        let ends_soon = |world: &World| {
            Cert::of(&world.seen_by(1), &Holds::new(), "own", Fields::new()).ends_soon
        };
        assert!(!ends_soon(&world));
        world.now_ms += 6 * DAY_MS;
        assert!(ends_soon(&world));
    }
}
