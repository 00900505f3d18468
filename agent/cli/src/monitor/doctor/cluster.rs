//! Collects what `peerage doctor` checks about the whole cluster.

use std::time::UNIX_EPOCH;

use peerage_api::ApiResult;
use peerage_api::certs::ListCerts;
use peerage_api::cluster::former_nodes::ListFormerNodes;
use peerage_api::cluster::members::ListMembers;
use peerage_api::cluster::node::Status;
use peerage_api::cluster_backups::schedule::GetBackupSchedule;
use peerage_api::diagnosis::{self, ClusterAnswers};
use peerage_api::guests::backups::{GetBackupCoverage, ListBackupJobs};
use peerage_api::guests::failover::GetFailover;
use peerage_api::monitor::doctor::Finding;
use peerage_api::settings::approvals::ListPendingApprovals;
use peerage_api::settings::impact::ListImpact;

use crate::Client;

pub(super) async fn check_cluster(status: &Status, client: &Client) -> Vec<Finding> {
    if status.datacenter.is_none() {
        return vec![Finding::ok("members", "this node is not in a cluster")];
    }
    let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
    let list_last_backup = diagnosis::list_last_backup(now_ms);
    let list_certs = ListCerts::default();
    let list_approvals = ListPendingApprovals::default();
    let get_failover = GetFailover::default();
    let list_impact = ListImpact::default();
    let fetch_jobs = async {
        let jobs = client.call(&ListBackupJobs {}).await?;
        if !jobs.iter().any(|job| job.enabled) {
            return ApiResult::Ok(None);
        }
        Ok(Some((jobs, client.call(&GetBackupCoverage::default()).await?)))
    };
    let (members, certs, approvals, backups, schedule, former_nodes, jobs, failover, impacts) = tokio::join!(
        client.call(&ListMembers {}),
        client.call(&list_certs),
        client.call(&list_approvals),
        client.call(&list_last_backup),
        client.call(&GetBackupSchedule {}),
        client.call(&ListFormerNodes {}),
        fetch_jobs,
        client.call(&get_failover),
        client.call(&list_impact)
    );
    let conflicts = status.settings.conflicts;
    let answers = ClusterAnswers {
        conflicts,
        members,
        certs,
        approvals,
        backups,
        schedule,
        former_nodes,
        jobs,
        failover,
        impacts,
    };
    diagnosis::check_cluster(answers, now_ms)
}
