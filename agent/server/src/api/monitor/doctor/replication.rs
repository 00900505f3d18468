//! The checks of replication. Unlike the node's notice, they name the guest.

use peerage_access_proto::Caller;
use peerage_api::HumanDuration;
use peerage_api::monitor::doctor::Finding;
use peerage_types::id::NodeId;

use crate::api::Agent;

const CHECK: &str = "replication";

/// Maximum number of findings.
const FINDINGS_MAX: usize = 20;

impl Agent {
    pub(super) async fn check_replication(&self, caller: &Caller) -> Vec<Finding> {
        // The checks of the helper and of the guests report why a node cannot list its replicas.
        let replication = self.visible_replication(caller).await.unwrap_or_default();
        let visibility = self.visibility_filter(caller);

        let mut findings = Vec::new();
        for kept in replication.replicas.iter().filter(|kept| kept.is_late) {
            let name = &kept.name;
            let age = HumanDuration::ms(kept.age_ms.unwrap_or_default());
            findings.push(Finding::failed(
                CHECK,
                format!("the replica of {name} is late: it is {age} old"),
                format!("`peerage guest replicate {name} --status` shows why"),
            ));
        }
        for guest in &replication.guests {
            let name = &guest.name;
            if guest.rounds.is_empty() {
                findings.push(Finding::warning(
                    CHECK,
                    format!("the replication policy of {name} names no other member"),
                    format!("choose one with `peerage guest replicate {name} --to NODE`"),
                ));
            }
            if guest.rounds.iter().any(|round| round.problem.is_some()) {
                findings.push(Finding::warning(
                    CHECK,
                    format!("the last round of {name} has failed"),
                    format!("`peerage guest replicate {name} --status` shows why"),
                ));
            }
            for node in guest.diverged_on.iter().filter_map(|id| id.parse::<NodeId>().ok()) {
                let node = visibility.replica_node_name(node);
                findings.push(Finding::warning(
                    CHECK,
                    format!("{node} keeps a diverged copy of {name}, from before it was recovered"),
                    format!("save what you need of it, and then run `peerage guest remove {node}/{name}`"),
                ));
            }
        }
        findings.truncate(FINDINGS_MAX);
        findings
    }
}
