//! Handler that lists the documents which name former members.

use peerage_access_proto::Caller;
use peerage_api::ApiResult;
use peerage_api::cluster::former_nodes::{FormerNodes, ListFormerNodes};
use peerage_settings::{documents_with_nodes, former_nodes};

use crate::api::failure::read_replica;
use crate::api::{Agent, List, Serve};

impl Serve<ListFormerNodes> for Agent {
    async fn serve(&self, _: &Caller, _: ListFormerNodes) -> ApiResult<List<FormerNodes>> {
        let Some(membership) = self.node.membership() else {
            return Ok(List::from_vec(Vec::new()));
        };
        let roster = membership.roster();
        let documents = read_replica(&membership, move |replica| {
            let documents = documents_with_nodes(replica).map(|(path, nodes)| {
                let former = former_nodes(&nodes, &roster);
                let nodes = former.iter().map(|node| roster.name_of(node)).collect();
                FormerNodes { path: path.to_string(), nodes }
            });
            documents.filter(|document| !document.nodes.is_empty()).collect()
        });
        Ok(List::from_vec(documents.await?))
    }
}
