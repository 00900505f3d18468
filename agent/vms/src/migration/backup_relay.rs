//! Makes or restores a backup that is on another node's storage, over the connection of a migration.
//!
//! The guest's node has the job, dials, and opens the data streams. In the [`Session`] it therefore
//! has the role of a migration's source, although the data of a restore flows towards it.

use std::sync::Arc;
use std::time::Duration;

use peerage_api::{ApiError, ErrorCode, HumanDuration};
use peerage_guest::vm::{
    BackupOrder, BackupRef, BackupRequest, VmBackup, VmContext, VmError, VmErrorKind, VmOutcome,
    VmRequest,
};
use peerage_jobs::JobContext;
use peerage_node::membership::Membership;
use peerage_types::features::Feature;
use peerage_types::id::NodeId;
use tokio::time::timeout;

use super::protocol::{Control, Frame, Request, read};
use super::proxy::Meter;
use super::sender::connect;
use super::session::{PeerEnd, Role, Session, SessionEnd};
use crate::{Vms, unexpected_outcome};

/// How long another node may take to list a VM's backups.
const FIND_TIMEOUT: Duration = Duration::from_secs(15);

impl Vms {
    /// Returns a backup on a storage of this node, if it exists.
    ///
    /// # Errors
    /// The storage cannot be read.
    pub async fn find_local_backup(&self, id: &BackupRef) -> Result<Option<VmBackup>, ApiError> {
        let list = BackupRequest::List(id.storage.clone(), Some(id.uuid.to_string()));
        let report = self.query_backups(list).await?;
        Ok(report.backups.into_iter().find(|backup| backup.id == *id))
    }

    /// Returns a backup on a storage of `peer`, if it exists.
    ///
    /// # Errors
    /// The peer cannot be reached, or cannot read the storage.
    pub async fn find_remote_backup(
        &self,
        peer: NodeId,
        id: &BackupRef,
    ) -> Result<Option<VmBackup>, ApiError> {
        let membership = self.0.node.membership().ok_or_else(unexpected_outcome)?;
        let name = membership.roster().name_of(&peer);
        let mut control = self.dial(&membership, peer, &Request::FindBackup(id.clone())).await?;
        let response = read::<Result<Option<VmBackup>, ApiError>>(&mut control.recv);
        match timeout(FIND_TIMEOUT, response).await {
            Ok(Some(Ok(backup))) => Ok(backup.filter(|backup| backup.id == *id)),
            Ok(Some(Err(why))) => Err(ApiError::new(why.code, cannot_send(&name, &why.message))),
            _ => Err(ApiError::new(ErrorCode::NodeUnreachable, connection_lost(&name))),
        }
    }

    /// Runs the worker of a request that needs another node's storage, and returns its result as the
    /// inner one. The outer error means that it could not be started. A dry run has no job.
    pub(crate) async fn relay_backup(
        &self,
        request: VmRequest,
        context: VmContext,
        job: Option<&JobContext>,
    ) -> Result<Result<VmOutcome, VmError>, ApiError> {
        let is_dry_run = context.is_dry_run;
        let (peer, peer_request) = match &request {
            VmRequest::Backup(BackupRequest::RestoreFrom(id, _, peer)) => {
                (peer, Request::SendBackup { id: id.clone(), is_dry_run })
            }
            VmRequest::Backup(BackupRequest::Create(
                order @ BackupOrder { stored_on: Some(peer), .. },
            )) => {
                let storage = order.storage.clone();
                (peer, Request::StoreBackup { storage, vm: order.vm.clone(), is_dry_run })
            }
            _ => return Err(unexpected_outcome()),
        };
        let peer: NodeId = peer.parse().map_err(|_| unexpected_outcome())?;
        let membership = self.0.node.membership().ok_or_else(unexpected_outcome)?;
        let name = membership.roster().name_of(&peer);
        let is_restore = matches!(peer_request, Request::SendBackup { .. });
        if !is_restore && membership.lacks_feature(&peer, Feature::StoragePins) {
            let message = format!("{name} cannot store the backups of other nodes: upgrade it");
            return Err(ApiError::new(ErrorCode::Refused, message));
        }

        let control = self.dial(&membership, peer, &peer_request).await?;
        let worker = self.start_worker(request, context).await?;
        match job {
            Some(job) if is_restore => job.report(&format!("reading the backup from {name}")),
            Some(job) => job.report(&format!("writing the backup to {name}")),
            None => {}
        }
        let meter = Arc::new(Meter::new(self.settings().await?.migration.bwlimit));
        let session =
            Session { membership: &membership, control, meter, role: Role::Source { job } };
        let ignore_event = drop;
        let SessionEnd { result, peer: peer_end } = session.run(worker, ignore_event).await;
        let refusal = if is_restore { cannot_send } else { cannot_store };
        Ok(result.map_err(|error| explain_failure(error, peer_end, &name, refusal)))
    }

    /// Sends a backup to the peer of `control`, or stores one of that peer. The bandwidth limit of
    /// migrations applies.
    pub(super) async fn serve_backup(
        &self,
        membership: &Membership,
        control: Control,
        request: BackupRequest,
        is_dry_run: bool,
    ) {
        let worker = async {
            let context = self.backup_context(&request).await;
            let context = context.map_err(|why| VmErrorKind::Refused.error(why.message))?;
            let request = VmRequest::Backup(request.clone());
            self.0
                .guests
                .helper()
                .start_vm_worker(request, VmContext { is_dry_run, ..context })
                .await
        };
        let worker = match worker.await {
            Ok(worker) => worker,
            Err(error) => return control.finish(&Frame::Ended(Some(error))).await,
        };

        // The settings are unavailable only while the agent stops.
        let meter =
            Arc::new(Meter::new(self.settings().await.unwrap_or_default().migration.bwlimit));
        let session = Session { membership, control, meter, role: Role::Target };
        let ignore_event = drop;
        let has_failed = session.run(worker, ignore_event).await.result.is_err();
        if let BackupRequest::Send(id) = request
            && has_failed
            && !is_dry_run
        {
            self.recheck_backup(&id).await;
        }
    }

    pub(super) async fn dial(
        &self,
        membership: &Membership,
        peer: NodeId,
        request: &Request,
    ) -> Result<Control, ApiError> {
        let network = self.settings().await?.migration.network;
        connect(membership, peer, network, request)
            .await
            .map_err(|check| ApiError::new(ErrorCode::NodeUnreachable, check.message))
    }
}

/// Adds what has happened to the other node, whose end the worker sees only as a cancellation or as a
/// broken copy.
pub(super) fn explain_failure(
    error: VmError,
    peer_end: PeerEnd,
    name: &str,
    refusal: fn(&str, &str) -> String,
) -> VmError {
    let cause = match peer_end {
        PeerEnd::Regular => return error,
        PeerEnd::Failed(why) => why.kind.error(refusal(name, &why.message)),
        PeerEnd::Disconnected => VmErrorKind::Failed.error(connection_lost(name)),
        PeerEnd::Stalled(limit) => VmErrorKind::Failed.error(format_args!(
            "nothing was copied from {name} for {}: check the storages of both nodes",
            HumanDuration(limit)
        )),
    };
    if error.kind == VmErrorKind::Cancelled {
        return cause;
    }
    VmError { message: format!("{error}; {cause}"), ..error }
}

fn cannot_send(name: &str, why: &str) -> String {
    format!("{name} cannot send the backup: {why}")
}

fn cannot_store(name: &str, why: &str) -> String {
    format!("{name} cannot store the backup: {why}")
}

fn connection_lost(name: &str) -> String {
    format!("the connection with {name} was lost")
}
