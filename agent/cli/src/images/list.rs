//! The command `peerage image list`.

use futures_util::{StreamExt as _, stream};
use peerage_api::images::{
    ImageFormat, ImageList, ImageStorage, ListImageStorages, ListImages, StoredImage,
};
use peerage_api::node::GetStatus;
use peerage_api::{ApiError, ErrorCode};

use crate::table::Table;
use crate::text::or_unknown;
use crate::{CliResult, Client, Console};

/// Maximum number of storages that are read at once.
const REQUESTS_MAX: usize = 4;

pub(super) async fn list_images(
    storage: Option<String>,
    node: Option<String>,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let requests = plan_requests(storage, node, client).await?;
    let responses = stream::iter(&requests).map(|it| client.call(it)).buffered(REQUESTS_MAX);
    let responses: Vec<_> = console.with_progress("querying the nodes", responses.collect()).await;
    let mut all = Vec::new();
    let mut is_complete = true;
    for (ListImages { node, storage }, response) in requests.iter().zip(responses) {
        match response {
            Ok(ImageList { location, images }) => {
                all.extend(
                    images
                        .into_iter()
                        .map(|image| StoredImage { location: location.clone(), image }),
                );
            }
            Err(error) if requests.len() == 1 => return Err(error.into()),
            Err(error) => {
                let place = node.as_ref().map(|node| format!(" on {node}")).unwrap_or_default();
                console.warn(format_args!("{storage}{place}: {}", error.message));
                is_complete = false;
            }
        }
    }
    if console.wants_json() {
        console.print_json(&all)?;
    } else if !all.is_empty() {
        console.print_table(&to_table(&all))?;
    } else if is_complete {
        console.print_info("no images: `peerage image add --help` shows how to add one");
    }
    let incomplete = ApiError::new(ErrorCode::Failed, "the list is incomplete");
    is_complete.then_some(()).ok_or(incomplete.hint("to ask only one node, use --node").into())
}

/// Returns one request for each shared storage, and one for each node of the others.
async fn plan_requests(
    storage: Option<String>,
    node: Option<String>,
    client: &Client,
) -> Result<Vec<ListImages>, ApiError> {
    if let (Some(storage), Some(_)) = (&storage, &node) {
        return Ok(vec![ListImages { node, storage: storage.clone() }]);
    }
    let mut storages = client.call(&ListImageStorages {}).await?;
    let name = match &node {
        // Only the node can resolve an ID, which takes a further privilege.
        Some(node) if !storages.iter().any(|it| it.nodes.contains(node)) => {
            Some(client.clone().through(Some(node)).call(&GetStatus {}).await?.node.name)
        }
        name => name.clone(),
    };
    storages.retain(|it| storage.as_ref().is_none_or(|id| *id == it.id));
    let mut requests = Vec::new();
    for ImageStorage { id, shared, nodes, other_nodes } in storages {
        let request = |node| ListImages { node, storage: id.clone() };
        let mut nodes = nodes.into_iter().chain(other_nodes);
        match &name {
            Some(name) => requests.extend(nodes.find(|it| it == name).map(Some).map(request)),
            None if shared => requests.push(request(None)),
            None => requests.extend(nodes.map(Some).map(request)),
        }
    }
    // The agent explains what is wrong with the storage.
    let unlisted = storage.filter(|_| requests.is_empty());
    requests.extend(unlisted.map(|storage| ListImages { node, storage }));
    Ok(requests)
}

fn to_table(images: &[StoredImage]) -> Table {
    let mut table = Table::new(&["IMAGE", "NODE", "FORMAT", "SIZE", "DISK SIZE", "VMS", "PROBLEM"]);
    for StoredImage { location, image } in images {
        table.add_row([
            format!("{}/{}", location.storage, image.name).as_str(),
            if location.shared { "(shared)" } else { &location.node },
            or_unknown(image.format.map(ImageFormat::as_str)),
            &image.size.to_string(),
            or_unknown(image.format.map(|_| image.virtual_size.to_string()).as_deref()),
            &image.used_by.to_string(),
            image.problem.as_deref().unwrap_or_default(),
        ]);
    }
    table
}
