//! Handler that lists the documents which name former members.

use peerage_access_proto::Caller;
use peerage_api::ApiResult;
use peerage_api::cluster::former_nodes::{FormerNodes, ListFormerNodes};
use peerage_crdt::Replica;
use peerage_settings::{documents_with_nodes, former_nodes};

use crate::api::failure::write_error_to_api;
use crate::api::{Agent, List, Serve};

impl Serve<ListFormerNodes> for Agent {
    async fn serve(&self, _: &Caller, _: ListFormerNodes) -> ApiResult<List<FormerNodes>> {
        let Some(membership) = self.node.membership() else {
            return Ok(List::from_vec(Vec::new()));
        };
        let roster = membership.roster();
        let read = move |replica: &Replica| {
            let documents = documents_with_nodes(replica).map(|(path, nodes)| FormerNodes {
                path: path.to_string(),
                nodes: former_nodes(&nodes, &roster)
                    .iter()
                    .map(|node| roster.name_of(node))
                    .collect(),
            });
            documents.filter(|document| !document.nodes.is_empty()).collect()
        };
        membership.replica.read(read).await.map(List::from_vec).map_err(write_error_to_api)
    }
}
