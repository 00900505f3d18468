//! The `peerage image` commands, which manage the ISO and disk images that VMs are created from.

mod add;
pub(crate) mod archives;
mod list;
pub(crate) mod upload;

use clap::Subcommand;
use peerage_api::guests::images::{
    CopyImage, ImageLocation, ImageRef, ImageTask, ListCatalog, ListImages, RemoveImage,
    StoredImage,
};
use peerage_api::{ApiError, ErrorCode};

use self::add::{AddArgs, add_image};
use super::completion::{image_completer, object_completer};
use super::jobs::{follow_job, print_follow_hint};
use super::{CliResult, Client, Console};
use crate::argument_error::ArgumentError;
use crate::output::confirm::Confirmation;
use crate::output::table::Table;

#[derive(Debug, Subcommand)]
pub enum ImageCommand {
    /// List the images on all storages, or on one
    List {
        /// The storage
        #[arg(add = object_completer("storage"))]
        storage: Option<String>,
    },
    /// List the cloud images that a node can download by name
    Catalog,
    /// Upload a file to a storage, or have a node download it
    ///
    /// The file can be an ISO, or a qcow2, raw, VMDK, VHD, VHDX or VDI disk. It can be compressed
    /// with xz, gzip, zstd or bzip2, or be in a zip or tar archive. The image of a container is a
    /// tarball or a SquashFS of its root file system.
    ///
    /// The image goes to this node if the storage is active here, and otherwise to another that has
    /// it. --node chooses the node.
    Add(AddArgs),
    /// Copy an image from another node, if its storage is not shared
    ///
    /// The copy goes to this node, or to the one that --node names.
    Copy {
        /// The image
        #[arg(value_name = "STORAGE/NAME", value_parser = parse_stored_image, add = image_completer(|_| true))]
        image: ImageRef,
        /// Print the ID of the task, and do not wait for it
        #[arg(long)]
        detach: bool,
    },
    /// Delete an image that no VM depends on
    Remove {
        /// The image
        #[arg(value_name = "STORAGE/NAME", value_parser = parse_stored_image, add = image_completer(|_| true))]
        image: ImageRef,
        #[command(flatten)]
        confirmation: Confirmation,
    },
}

fn parse_stored_image(text: &str) -> Result<ImageRef, ArgumentError> {
    match text.parse::<ImageRef>() {
        Ok(image) if !image.storage().is_empty() => Ok(image),
        _ => Err(ArgumentError::Syntax("write STORAGE/NAME, as in `peerage image list`")),
    }
}

pub(super) async fn run_image_command(
    command: ImageCommand,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    // The requests name their node, and the local agent forwards them.
    let node = client.forwarded_to().map(str::to_owned);
    let client = &client.clone().through(None);
    match command {
        ImageCommand::List { storage } => list::list_images(storage, node, client, console).await,
        ImageCommand::Add(args) => add_image(args, node, client, console).await,
        ImageCommand::Catalog => list_catalog(client, console).await,
        ImageCommand::Copy { image, detach } => {
            let storage = image.storage().to_owned().into();
            let started = client.call(&CopyImage { node, storage, name: image.name() }).await?;
            follow_or_detach(&started, detach, client, console).await
        }
        ImageCommand::Remove { image, confirmation } => {
            remove_image(image, confirmation, node, client, console).await
        }
    }
}

async fn remove_image(
    image: ImageRef,
    confirmation: Confirmation,
    node: Option<String>,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    // The listing shows which node serves the storage, so that the question can name the node.
    let listing = ListImages { node, storage: image.storage().to_owned() };
    let ImageLocation { storage, node, shared } = client.call(&listing).await?.location;
    let place = if shared { String::new() } else { format!(" on {node}") };

    if !confirmation.yes && !console.can_prompt() {
        let message = format!("this deletes the image {image}{place}");
        let error = ApiError::new(ErrorCode::Refused, message)
            .hint("nothing was changed; without a terminal, confirm with --yes");
        return Err(error.into());
    }
    confirmation.ask(&format!("Delete the image {image}{place} permanently?"), console)?;

    let request = RemoveImage { node: Some(node), storage: storage.into(), name: image.name() };
    let started = client.call(&request).await?;
    print_result(&started.task, client, console).await
}

async fn list_catalog(client: &Client, console: &mut Console) -> CliResult {
    let images = client.call(&ListCatalog {}).await?;
    if console.wants_json() {
        return console.print_json(&images);
    }
    let mut table = Table::new(&["NAME", "SYSTEM", "USER", "FOR"]);
    for image in &images {
        let kind = if image.container { "containers" } else { "VMs" };
        table.add_row([image.name.as_str(), &image.title, &image.user, kind]);
    }
    console.print_table(&table)
}

/// Prints the ID of a task if `detach` is set, and otherwise follows it.
async fn follow_or_detach(
    started: &ImageTask,
    detach: bool,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    if !detach {
        return print_result(&started.task, client, console).await;
    }
    print_follow_hint(&started.task, console);
    if console.wants_json() {
        console.print_json(started)
    } else {
        console.print_line(&started.task)
    }
}

/// Follows a task to its end. With `--json`, prints the image that the task added or deleted.
async fn print_result(task: &str, client: &Client, console: &mut Console) -> CliResult {
    let image: StoredImage = follow_job(task, client, console).await?;
    if console.wants_json() { console.print_json(&image) } else { Ok(()) }
}
