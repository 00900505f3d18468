//! The target's side of the copy of an image between two nodes of a storage that is not shared.
//!
//! The target authorizes the user, and then asks the other nodes in its own name, because the user's
//! request may already have been forwarded. The privileges on a storage are the same on all nodes.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use peerage_access_proto::{Caller, Process};
use peerage_api::cluster::members::{Member, MemberState};
use peerage_api::guests::images::{
    Checksum, CopyImage, Image, ImageFormat, ImageRef, ImageTask, ListImages, SendImage,
};
use peerage_api::{ApiError, ApiResult, ErrorCause, ErrorCode};
use peerage_console::{MessageSocket, Traffic};
use peerage_jobs::JobContext;
use peerage_types::id::NodeId;
use peerage_vms::images::ImageSource;
use tokio::time::{Instant, timeout};

use crate::api::failure::{bad_request, failed_error, refused_error, require_membership};
use crate::api::members::list_members;
use crate::api::{Agent, Serve, Target};

/// Maximum number of nodes that are asked for an image at once.
const CONCURRENT_REQUESTS_MAX: usize = 32;

/// Timeout for one node's list of images.
const LIST_TIMEOUT: Duration = Duration::from_secs(4);

/// After this time, a search asks no further nodes.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of nodes that an error names.
const NAMED_NODES_MAX: usize = 5;

/// The length of the SHA-256 that precedes the data.
const SHA256_HEX_DIGITS: usize = 64;

/// A usable image on another node.
pub(in crate::api) struct RemoteImage {
    /// The name of the node.
    pub(in crate::api) node: String,
    node_id: String,
    pub(in crate::api) details: Image,
    pub(in crate::api) format: ImageFormat,
}

/// The result of asking one node for an image.
enum Lookup {
    Found(Box<RemoteImage>),
    Missing,
    /// The node is offline or cannot read the storage, so it cannot run a VM from the image either.
    Unavailable,
    /// The node is online, but did not answer in time, or was not asked before the deadline.
    NoAnswer,
}

impl Serve<CopyImage> for Agent {
    async fn serve(&self, caller: &Caller, request: CopyImage) -> ApiResult<ImageTask> {
        let target = self.locate_storage(caller, &request.storage, request.node.as_deref()).await?;
        if let Target::There(other) = target {
            let request = CopyImage { node: Some(other.id.to_string()), ..request };
            return self.ask(caller, other, &request).await;
        }

        self.visibility_filter(caller).authorize_use(request.storage.path())?;
        let image = format!("{}/{}", request.storage.as_str(), request.name).parse::<ImageRef>();
        let image = image.map_err(bad_request)?;
        if self.images.find(&image).await?.is_some() {
            let message = format!("{} already has the image {image}", self.node.name());
            return Err(refused_error(message).hint("--node chooses the node that gets the copy"));
        }
        let source = self.find_remote_image(&image).await?;

        let agent = self.clone();
        let copied = image.clone();
        let user = self.caller_label(caller);
        self.images
            .start_copy(&image, &user, |job| async move {
                agent.copy_image(&copied, &source, &job).await
            })
            .await
    }
}

impl Agent {
    /// Returns the image of the first other node that reports a usable one. The caller has
    /// checked that the user may use the storage.
    pub(in crate::api) async fn find_remote_image(
        &self,
        image: &ImageRef,
    ) -> ApiResult<RemoteImage> {
        let settings = self.vms.settings().await?;
        let roster = require_membership(&self.node)?.roster();
        let mut members = list_members(&self.node);
        members.retain(|member| {
            let has_storage =
                |id: NodeId| settings.is_storage_enabled(image.storage(), &roster, &id);
            !member.is_self && !member.state.is_gone() && member.id.parse().is_ok_and(has_storage)
        });

        let deadline = Instant::now() + SEARCH_TIMEOUT;
        let mut requests = Vec::new();
        for member in &members {
            requests
                .push(async move { (member, self.find_on_member(member, image, deadline).await) });
        }
        let mut lookups = stream::iter(requests).buffer_unordered(CONCURRENT_REQUESTS_MAX);

        let mut silent = Vec::new();
        let mut unavailable = Vec::new();
        while let Some((member, lookup)) = lookups.next().await {
            match lookup {
                Lookup::Found(source) => return Ok(*source),
                Lookup::Missing => {}
                Lookup::Unavailable => unavailable.push(member.name.as_str()),
                Lookup::NoAnswer => silent.push(member.name.as_str()),
            }
        }

        Err(not_found_error(image, &silent, &unavailable))
    }

    /// Asks a member whether it has a usable image.
    async fn find_on_member(&self, member: &Member, image: &ImageRef, deadline: Instant) -> Lookup {
        if member.state != MemberState::Alive {
            return Lookup::Unavailable;
        }
        if Instant::now() >= deadline {
            return Lookup::NoAnswer;
        }
        let Ok(Target::There(other)) = self.resolve_target(&member.id) else {
            return Lookup::Unavailable;
        };
        let request =
            ListImages { node: Some(member.id.clone()), storage: image.storage().to_owned() };
        let answer = timeout(LIST_TIMEOUT, self.ask(&node_as_caller(), other, &request)).await;
        let images = match answer {
            Ok(Ok(list)) => [list.images, list.container_images].concat(),
            Ok(Err(error))
                if !matches!(error.code, ErrorCode::NodeUnreachable | ErrorCode::Busy) =>
            {
                return Lookup::Unavailable;
            }
            Ok(Err(_)) | Err(_) => return Lookup::NoAnswer,
        };

        let Some(details) = images.into_iter().find(|listed| listed.name == image.name()) else {
            return Lookup::Missing;
        };
        let Some(format) = details.format else { return Lookup::Missing };
        let node = member.name.clone();
        let node_id = member.id.clone();
        Lookup::Found(Box::new(RemoteImage { node, node_id, details, format }))
    }

    /// Copies an image to this node, as a step of `job`.
    pub(in crate::api) async fn copy_image(
        &self,
        image: &ImageRef,
        source: &RemoteImage,
        job: &JobContext,
    ) -> ApiResult<Image> {
        job.report(&format!("copying {image} from {}", source.node));
        let (checksum, data) = tokio::select! {
            opened = self.open_remote_image(image, source) => opened?,
            () = job.cancelled() => {
                return Err(refused_error("the transfer was cancelled"));
            }
        };
        self.images.receive_copy(image, source.details.size.0, checksum, data, job).await
    }

    /// Asks for an image, and waits for its checksum. The source may have to compute that first.
    async fn open_remote_image(
        &self,
        image: &ImageRef,
        source: &RemoteImage,
    ) -> ApiResult<(Checksum, IncomingImage)> {
        let node = source.node.clone();
        let Target::There(other) = self.resolve_target(&source.node_id)? else {
            return Err(connection_lost_error(&node));
        };
        let request = SendImage { storage: image.storage().to_owned().into(), name: image.name() };
        let socket = self.open_duplex(&node_as_caller(), other, &request, Traffic::Bulk).await?;
        let mut data = IncomingImage { socket, node, first_chunk: None };

        let mut start = Vec::new();
        while start.len() < SHA256_HEX_DIGITS {
            let chunk =
                data.next_chunk().await?.ok_or_else(|| connection_lost_error(&source.node))?;
            start.extend_from_slice(&chunk);
        }
        data.first_chunk = Some(start.split_off(SHA256_HEX_DIGITS).into());
        let Ok(checksum) = String::from_utf8_lossy(&start).parse::<Checksum>() else {
            let message = format!("{} sent an invalid checksum for {image}", source.node);
            return Err(failed_error(message));
        };
        Ok((checksum, data))
    }
}

/// The data that another node sends, which is acknowledged as the job takes it.
struct IncomingImage {
    socket: MessageSocket,
    node: String,
    /// The data that arrived with the checksum.
    first_chunk: Option<Bytes>,
}

impl ImageSource for IncomingImage {
    async fn next_chunk(&mut self) -> ApiResult<Option<Bytes>> {
        if let Some(chunk) = self.first_chunk.take() {
            return Ok(Some(chunk));
        }
        let chunk =
            self.socket.receive_chunk().await.map_err(|_| connection_lost_error(&self.node))?;
        chunk.map_err(|error| {
            let message = format!("{} cannot send the image: {}", self.node, error.message);
            ApiError { message, ..error }
        })
    }
}

/// Returns this node as a caller. Other nodes treat it like root on this host.
pub(in crate::api) fn node_as_caller() -> Caller {
    let user = Some("root".to_owned());
    Caller::Process(Process { uid: 0, gid: 0, user, groups: Vec::new(), session: None })
}

/// Returns the error for a search that has found nothing, given the nodes that did not list their
/// images. It ends the placement of a VM, unless one of the `silent` nodes could still run that VM.
fn not_found_error(image: &ImageRef, silent: &[&str], unavailable: &[&str]) -> ApiError {
    let mut unknown = [silent, unavailable].concat();
    if unknown.is_empty() {
        let message =
            format!("there is no image {image}: see `peerage image list {}`", image.storage());
        return ApiError::new(ErrorCode::NotFound, message).caused_by(ErrorCause::ImageOnNoNode);
    }

    unknown.sort_unstable();
    unknown.truncate(NAMED_NODES_MAX);
    let message = format!("there is no image {image} on the nodes that answered");
    let hint =
        format!("these nodes may have it, but did not list their images: {}", unknown.join(", "));
    let error = ApiError::new(ErrorCode::NotFound, message).hint(hint);
    if silent.is_empty() { error.caused_by(ErrorCause::ImageOnNoNode) } else { error }
}

fn connection_lost_error(node: &str) -> ApiError {
    let message = format!("the connection to {node} was lost during the copy");
    ApiError::new(ErrorCode::NodeUnreachable, message)
        .hint("`peerage node list` shows the last known state of each node")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_search_ends_the_placement_unless_an_online_node_did_not_answer() {
        let image = "local/a.raw".parse::<ImageRef>().unwrap();

        let complete = not_found_error(&image, &[], &[]);
        assert_eq!(complete.cause, Some(ErrorCause::ImageOnNoNode));
        assert!(complete.message.contains("peerage image list local"));

        let with_offline_node = not_found_error(&image, &[], &["pve-2"]);
        assert_eq!(with_offline_node.cause, Some(ErrorCause::ImageOnNoNode));
        assert!(with_offline_node.message.ends_with("the nodes that answered"));

        let with_slow_node = not_found_error(&image, &["pve-3"], &["pve-2"]);
        assert_eq!(with_slow_node.cause, None);
        assert!(with_slow_node.hint.as_deref().unwrap().ends_with("pve-2, pve-3"));
    }
}
