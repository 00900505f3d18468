//! Handlers for the snapshots of guests. The guest's node authorizes each request and runs its job.

use peerage_access_proto::{Caller, Privilege, Resource};
use peerage_api::guests::snapshots::{
    AcceptedJob, AddSnapshot, ListSnapshots, RemoveSnapshot, RollBackSnapshot, SnapshotList,
};
use peerage_api::{ApiResult, Operation as _};
use peerage_guest::vm::snapshot::SnapshotChange;
use peerage_inventory::GuestKey;

use crate::api::{Agent, Serve, Target};

impl Serve<ListSnapshots> for Agent {
    async fn serve(&self, caller: &Caller, request: ListSnapshots) -> ApiResult<SnapshotList> {
        if let Target::There(other) = self.resolve_target(&request.node)? {
            let request = ListSnapshots { node: other.id.to_string(), ..request };
            return self.ask(caller, other, &request).await;
        }
        let ListSnapshots { engine, key, .. } = request;
        self.vms.list_snapshots(&self.guests.local_guest(&GuestKey { engine, key }).await?).await
    }
}

impl Serve<AddSnapshot> for Agent {
    async fn serve(&self, caller: &Caller, request: AddSnapshot) -> ApiResult<AcceptedJob> {
        if let Target::There(other) = self.resolve_target(&request.node)? {
            let request = AddSnapshot { node: other.id.to_string(), ..request };
            return self.ask(caller, other, &request).await;
        }
        let AddSnapshot { engine, key, snapshot: name, description, memory, .. } = request;
        let change = SnapshotChange::Add { name, description, memory };
        self.change_snapshots(caller, GuestKey { engine, key }, change).await
    }
}

impl Serve<RollBackSnapshot> for Agent {
    async fn serve(&self, caller: &Caller, request: RollBackSnapshot) -> ApiResult<AcceptedJob> {
        self.visibility_filter(caller).authorize(Privilege::GuestPower.on(request.resource()))?;
        if let Target::There(other) = self.resolve_target(&request.node)? {
            let request = RollBackSnapshot { node: other.id.to_string(), ..request };
            return self.ask(caller, other, &request).await;
        }
        let RollBackSnapshot { engine, key, snapshot: name, discard, .. } = request;
        let change = if discard.is_empty() {
            SnapshotChange::Rollback(name)
        } else {
            SnapshotChange::DestructiveRollback(name, discard)
        };
        self.change_snapshots(caller, GuestKey { engine, key }, change).await
    }
}

impl Serve<RemoveSnapshot> for Agent {
    async fn serve(&self, caller: &Caller, request: RemoveSnapshot) -> ApiResult<AcceptedJob> {
        if let Target::There(other) = self.resolve_target(&request.node)? {
            let request = RemoveSnapshot { node: other.id.to_string(), ..request };
            return self.ask(caller, other, &request).await;
        }
        let RemoveSnapshot { engine, key, snapshot, .. } = request;
        self.change_snapshots(caller, GuestKey { engine, key }, SnapshotChange::Remove(snapshot))
            .await
    }
}

impl Agent {
    async fn change_snapshots(
        &self,
        caller: &Caller,
        guest: GuestKey,
        change: SnapshotChange,
    ) -> ApiResult<AcceptedJob> {
        let resource =
            Resource::Guest { node: &self.id(), engine: guest.engine.as_str(), key: &guest.key };
        self.visibility_filter(caller).authorize(Privilege::GuestAudit.on(resource))?;
        let guest = self.guests.local_guest(&guest).await?;
        if guest.is_manageable()
            && change.is_rollback()
            && let Ok(uuid) = guest.id.parse()
        {
            self.check_rollback(caller, uuid, change.clone()).await?;
        }
        let task = self.vms.change_snapshots(guest, change, &self.caller_label(caller)).await?;
        Ok(AcceptedJob { node: self.node.name(), task })
    }
}
