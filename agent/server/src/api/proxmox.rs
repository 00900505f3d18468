//! What the Proxmox API needs of the agent besides its operations.

use peerage_access_proto::Caller;
use peerage_api::ApiResult;
use peerage_api::guests::vms::VmId;
use peerage_api::settings::Fields;
use peerage_crdt::{Document, Edit, Field, Path};
use peerage_inventory::vmids::WRITTEN_OPTIONS;
use peerage_settings::system_record;

use super::Agent;
use super::failure::{bad_request, read_replica, require_membership};

impl Agent {
    /// Waits until every online member shows what has happened so far here and on `nodes`.
    pub async fn catch_up(&self, nodes: &[String]) {
        let ids = Vec::from_iter(nodes.iter().filter_map(|node| self.resolve_node_id(node).ok()));
        self.guests.catch_up(&ids).await;
    }

    /// Returns a guest's options as clients wrote them. The caller checks who may see the guest.
    ///
    /// # Errors
    /// The replica cannot be read.
    pub async fn written_options(&self, id: &VmId) -> ApiResult<Fields> {
        let path = options_path(id);
        let membership = require_membership(&self.node)?;
        read_replica(&membership, move |replica| {
            let fields = replica.document(&path).into_iter().flat_map(Document::fields);
            fields.map(|(name, value, _)| (name.to_string(), value.clone())).collect()
        })
        .await
    }

    /// Stores some of those options, after the operations that `caller` has asked for have succeeded. A
    /// null removes one.
    ///
    /// # Errors
    /// The replica cannot be written.
    pub async fn write_options(
        &self,
        caller: &Caller,
        id: &VmId,
        options: Fields,
    ) -> ApiResult<()> {
        if options.is_empty() {
            return Ok(());
        }
        let mut edit = Edit::default();
        for (name, value) in options {
            let field = Field::named(&name).map_err(bad_request)?;
            if value.is_null() {
                edit.unset.extend([field]);
            } else {
                edit.set.insert(field, value);
            }
        }
        let path = options_path(id);
        self.commit_locally(caller, move |_, _, _| Ok(vec![(path, edit)])).await
    }
}

fn options_path(id: &VmId) -> Path {
    system_record::path(&format!("{WRITTEN_OPTIONS}{id}"))
}
