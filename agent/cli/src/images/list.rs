//! The command `peerage image list`, which merges the images of many storages into one table.

use futures_util::{StreamExt as _, stream};
use peerage_api::cluster::node::GetStatus;
use peerage_api::guests::images::{
    ImageFormat, ImageList, ImageStorage, ListImageStorages, ListImages, StoredImage,
};
use peerage_api::{ApiError, ErrorCode, Listed, Operation};

use crate::output::table::Table;
use crate::output::text::or_unknown;
use crate::{CliResult, Client, Console};

/// Maximum number of storages that are read at once.
pub(super) const REQUESTS_MAX: usize = 4;

pub(super) async fn list_images(
    storage: Option<String>,
    node: Option<String>,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let requests = plan_requests(&ListImageStorages {}, storage, node, client).await?;
    let responses =
        stream::iter(&requests).map(|request| client.call(request)).buffered(REQUESTS_MAX);
    let responses: Vec<_> = console.with_progress("querying the nodes", responses.collect()).await;

    let mut all_images = Vec::new();
    let mut is_complete = true;
    for (ListImages { node, storage }, response) in requests.iter().zip(responses) {
        match response {
            Ok(ImageList { location, images, container_images }) => {
                for image in images.into_iter().chain(container_images) {
                    all_images.push(StoredImage { location: location.clone(), image });
                }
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
        console.print_json(&all_images)?;
    } else if !all_images.is_empty() {
        console.print_table(&to_table(&all_images))?;
    } else if is_complete {
        console.print_info("no images: `peerage image add --help` shows how to add one");
    }
    if !is_complete {
        let error = ApiError::new(ErrorCode::Failed, "the list is incomplete");
        return Err(error.hint("to ask only one node, use --node").into());
    }
    Ok(())
}

/// Returns one request for each shared storage, and one for each node of a local storage.
/// `storage` and `node` narrow the choice.
pub(super) async fn plan_requests(
    listing: &impl Operation<Answer = Listed<ImageStorage>>,
    storage: Option<String>,
    node: Option<String>,
    client: &Client,
) -> Result<Vec<ListImages>, ApiError> {
    if let Some(storage) = &storage
        && node.is_some()
    {
        return Ok(vec![ListImages { node, storage: storage.clone() }]);
    }

    let mut storages = client.call(listing).await?;
    let node_name = match &node {
        // `node` may be an ID, which only that node can resolve. Asking it takes a further
        // privilege, so it is asked only if no storage lists `node` as a name.
        Some(node) if !storages.iter().any(|storage| storage.nodes.contains(node)) => {
            let status = client.clone().through(Some(node)).call(&GetStatus {}).await?;
            Some(status.node.name)
        }
        _ => node.clone(),
    };
    if let Some(id) = &storage {
        storages.retain(|storage| storage.id == *id);
    }

    let mut requests = Vec::new();
    for ImageStorage { id, shared, nodes, other_nodes } in storages {
        if let Some(name) = &node_name {
            if nodes.contains(name) || other_nodes.contains(name) {
                requests.push(ListImages { node: Some(name.clone()), storage: id });
            }
        } else if shared {
            requests.push(ListImages { node: None, storage: id });
        } else {
            for name in nodes.into_iter().chain(other_nodes) {
                requests.push(ListImages { node: Some(name), storage: id.clone() });
            }
        }
    }

    // Ask for a named storage even if it is not listed, so that the agent explains what is wrong.
    if requests.is_empty()
        && let Some(storage) = storage
    {
        requests.push(ListImages { node, storage });
    }
    Ok(requests)
}

fn to_table(images: &[StoredImage]) -> Table {
    let mut table = Table::new(&["IMAGE", "NODE", "FORMAT", "SIZE", "DISK SIZE", "VMS", "PROBLEM"]);
    for StoredImage { location, image } in images {
        let disk_size =
            if image.format.is_some() { Some(image.virtual_size.to_string()) } else { None };
        table.add_row([
            format!("{}/{}", location.storage, image.name).as_str(),
            if location.shared { "(shared)" } else { &location.node },
            or_unknown(image.format.map(ImageFormat::as_str)),
            &image.size.to_string(),
            or_unknown(disk_size.as_deref()),
            &image.used_by.to_string(),
            image.problem.as_deref().unwrap_or_default(),
        ]);
    }
    table
}
