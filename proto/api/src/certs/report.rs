//! Derives a certificate's status from its replicated records, so that any node can report it for
//! all nodes.

use peerage_certs_proto::{Catalog, CertCase, Fleet, Issuer, OrderBlocker, OrderBlockers, Reason};
use peerage_types::id::NodeId;

use super::{Cert, CertInstance, CertState, Deployment, Step};
use crate::settings::Fields;

/// A certificate counts as expiring soon once this share of its lifetime has passed, in
/// thousandths.
const EXPIRES_SOON_PERMILLE: u64 = 750;

/// A certificate that is still not renewed needs attention once this share of its lifetime has
/// passed, in thousandths.
const OVERDUE_PERMILLE: u64 = 800;

/// Time without progress after which a certificate order is reported as stalled, in milliseconds.
const STALL_TIMEOUT_MS: u64 = 15 * 60 * 1000;
const STALLED_MESSAGE: &str =
    "the certificate order is stalled: check `peerage status` and the peerage version on its nodes";

impl Cert {
    /// Builds the status of the certificate `name`. `fields` are the fields of its settings
    /// document.
    pub fn of(fleet: &Fleet, blockers: &OrderBlockers, name: &str, fields: Fields) -> Self {
        let spec = fleet.catalog.spec(name);
        let slots = spec.iter().flat_map(|spec| Catalog::slots(name, spec, &fleet.roster));
        let cases = slots.filter_map(|slot| fleet.case(&slot));
        let mut instances: Vec<_> =
            cases.map(|case| CertInstance::from_case(&case, blockers)).collect();
        // `CertState` is ordered from worst to best.
        instances.sort_by(|a, b| (a.state, &a.node).cmp(&(b.state, &b.node)));
        let (state, why) = match instances.first() {
            Some(worst) => (worst.state, worst.why.clone()),
            None => {
                let why = match spec {
                    Err(error) => error.to_string(),
                    Ok(_) => "none of the certificate's nodes is a member of the cluster".into(),
                };
                (CertState::Failing, Some(why))
            }
        };

        let deployments =
            Vec::from_iter(instances.iter().flat_map(|instance| &instance.deployments));
        let leaves = Vec::from_iter(instances.iter().filter_map(|instance| instance.leaf.as_ref()));
        Self {
            name: name.to_owned(),
            fields,
            state,
            why,
            until_ms: leaves.iter().map(|leaf| leaf.until_ms).min(),
            ends_soon: state != CertState::Disabled
                && leaves.iter().any(|leaf| leaf.at_ms(EXPIRES_SOON_PERMILLE) <= fleet.now_ms),
            nodes: deployments.len(),
            deployed: deployments.iter().filter(|deployment| deployment.done).count(),
            instances,
        }
    }
}

impl CertInstance {
    fn from_case(case: &CertCase, blockers: &OrderBlockers) -> Self {
        let record = case.record;
        let roster = &case.fleet.roster;
        let blocker = blockers.get(&case.slot);
        let mut deployments: Vec<_> =
            case.nodes.iter().map(|id| deployment_on_node(case, *id)).collect();
        deployments.sort_by(|a, b| (a.done, &a.node).cmp(&(b.done, &b.node)));
        let is_deployed = deployments.iter().all(|deployment| deployment.done);
        let (state, why) = CertState::of_order(case, blocker)
            .unwrap_or_else(|| CertState::of_deployments(&deployments));

        let is_renewable = case.source().is_ok() && !case.spec.disable;
        let needs_order = if record.issued.is_none() {
            true
        } else if is_renewable {
            let (_, due_ms) = case.renewal_reason_and_time();
            due_ms <= case.fleet.now_ms
        } else {
            false
        };
        let step = match &record.order {
            _ if !needs_order => Some(if is_deployed { Step::Deployed } else { Step::Issued }),
            Some(order) if record.permit.is_some() => Some(order.step.max(Step::Permitted)),
            Some(order) => Some(order.step),
            None => case.next_key().map(|_| Step::Key),
        };
        let attempted_order = record.order.as_ref().filter(|order| order.attempt.is_some());
        Self {
            node: case.slot.node.map(|node| roster.name_of(&node)),
            state,
            why,
            names: case.names.clone().unwrap_or_default(),
            leaf: record.issued.as_ref().map(|issued| issued.leaf.clone()),
            key_id: record.issued.as_ref().map(|issued| issued.key.id.clone()),
            step,
            holder: attempted_order.map(|order| roster.name_of(&order.holder)),
            next_ms: blocker
                .and_then(OrderBlocker::until_ms)
                .or(is_renewable.then(|| case.attempt_ms())),
            has_window: record.window.is_some(),
            failures: case.last_failure().map_or(0, |failure| failure.count),
            findings: record.findings.clone(),
            deployments,
        }
    }
}

impl CertState {
    /// Returns the state of a certificate that needs no order, with a reason.
    fn of_deployments(deployments: &[Deployment]) -> (Self, Option<String>) {
        for Deployment { node, fault, .. } in deployments {
            if let Some(fault) = fault {
                return (
                    Self::Undeployed,
                    Some(format!("issued, not deployed on {node}: {fault}")),
                );
            }
        }
        let is_deployed = deployments.iter().all(|deployment| deployment.done);
        (if is_deployed { Self::Valid } else { Self::Deploying }, None)
    }

    /// Returns the state of the pending order or renewal, with a reason. Returns `None` if the
    /// current certificate does not need renewal yet.
    pub fn of_order(
        case: &CertCase,
        blocker: Option<&OrderBlocker>,
    ) -> Option<(Self, Option<String>)> {
        let now_ms = case.fleet.now_ms;
        let (reason, due_ms) = case.renewal_reason_and_time();
        let stalled_ms = due_ms.max(case.changed_ms()).saturating_add(STALL_TIMEOUT_MS);
        let source = case.source().map_err(|problem| problem.message);
        let (state, why) = match (source, case.last_failure()) {
            _ if case.spec.disable => return Some((Self::Disabled, None)),
            // A manual certificate's lack of a source only matters once it is due.
            (Err(why), _) if case.spec.issuer != Issuer::Manual => (Self::Failing, why),
            _ if due_ms > now_ms => return None,
            (Err(why), _) if reason == Reason::Age => (Self::Due, why),
            (Err(why), _) => (Self::Failing, why),
            (_, Some(failure)) => match blocker {
                Some(blocker @ OrderBlocker::Limit(..)) => {
                    (Self::Failing, format!("{}; {blocker}", failure.words))
                }
                _ => (Self::Failing, failure.words.clone()),
            },
            _ => match wait_reason(case, blocker) {
                Some(why) => (Self::Waiting, why),
                None if now_ms > stalled_ms => (
                    Self::Waiting,
                    blocker.map_or(STALLED_MESSAGE.to_owned(), OrderBlocker::to_string),
                ),
                None => return Some((Self::Ordering, blocker.map(OrderBlocker::to_string))),
            },
        };

        // The nearer the current certificate is to its end, the more urgent is the state.
        Some(match case.record.issued.as_ref().map(|issued| &issued.leaf) {
            Some(leaf) if leaf.until_ms <= now_ms => {
                (Self::Expired, Some(format!("it has expired: {why}")))
            }
            Some(leaf) if leaf.at_ms(OVERDUE_PERMILLE) <= now_ms => {
                (state.min(Self::Due), Some(why))
            }
            _ => (state, Some(why)),
        })
    }
}

/// Returns why a certificate that is due cannot be ordered yet, or `None` if nothing blocks the
/// order for long.
fn wait_reason(case: &CertCase, blocker: Option<&OrderBlocker>) -> Option<String> {
    let Fleet { away, now_ms, .. } = case.fleet;
    let pause = case.pause().filter(|failure| failure.pause_ms > *now_ms);
    if case.nodes.iter().all(|node| away.contains_key(node)) {
        Some("no node that can order the certificate is online".to_owned())
    } else if let Some(failure) = pause {
        Some(format!("requests to the CA are on hold: {}", failure.words))
    } else if case.attempt_ms() > *now_ms {
        Some(
            "most of the certificate's nodes are unreachable, and may be renewing it themselves"
                .to_owned(),
        )
    } else {
        blocker.filter(|blocker| **blocker != OrderBlocker::Busy).map(OrderBlocker::to_string)
    }
}

fn deployment_on_node(case: &CertCase, node: NodeId) -> Deployment {
    let last = case.fleet.catalog.record(&case.slot.of(Some(node))).deployed.as_ref();
    let (done, fault) = match case.deployment_status(node) {
        Some(deployed) => (deployed.fault.is_none(), deployed.fault.clone()),
        None if case.fleet.away.contains_key(&node) => (false, Some("the node is down".to_owned())),
        None => (false, None),
    };
    let serial = last.and_then(|deployed| deployed.serial.clone());
    Deployment { node: case.fleet.roster.name_of(&node), done, serial, fault }
}

#[cfg(test)]
mod tests {
    use peerage_certs_proto::testing::{CertFixture, node};
    use serde_json::json;

    use super::*;

    const DAY_MS: u64 = 24 * 3600 * 1000;

    #[test]
    fn certificate_expires_soon_if_any_instance_does() {
        let mut fixture = CertFixture::of(2);
        let all = fixture.add_spec("own", json!({"names": ["{node}.example.org"]}));
        fixture.issue(&all.of(Some(node(1))), 90 * DAY_MS);
        fixture.issue(&all.of(Some(node(2))), 8 * DAY_MS);
        let ends_soon = |fixture: &CertFixture| {
            Cert::of(&fixture.view_of(1), &OrderBlockers::new(), "own", Fields::new()).ends_soon
        };
        assert!(!ends_soon(&fixture));
        fixture.now_ms += 6 * DAY_MS;
        assert!(ends_soon(&fixture));
    }
}
