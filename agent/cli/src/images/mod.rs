//! The `peerage image` commands, which manage the ISO and disk images that VMs are created from.

mod list;
mod upload;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use peerage_api::images::{
    DownloadImage, ImageLocation, ImageName, ImageRef, ListImages, RemoveImage, StoredImage,
    UploadImage,
};
use peerage_api::{ApiError, ErrorCode};

use self::upload::SourceFile;
use super::completion::{image_completer, object_completer};
use super::confirm::Confirmation;
use super::jobs::{follow_job, print_follow_hint};
use super::{CliResult, Client, Console};

#[derive(Debug, Subcommand)]
pub enum ImageCommand {
    /// List the images on all storages, or on one
    List {
        /// The storage
        #[arg(add = object_completer("storage"))]
        storage: Option<String>,
    },
    /// Upload a file to a storage, or have a node download it
    ///
    /// The image goes to this node if the storage is active here, and otherwise to another that has
    /// it. --node chooses the node.
    Add(AddArgs),
    /// Delete an image that no VM depends on
    Remove {
        /// The image
        #[arg(value_name = "STORAGE/NAME", add = image_completer(|_| true))]
        image: ImageRef,
        #[command(flatten)]
        confirmation: Confirmation,
    },
}

#[derive(Debug, Args)]
pub struct AddArgs {
    /// The storage
    #[arg(add = object_completer("storage"))]
    storage: String,
    /// An ISO, qcow2 or raw file on this host, - for stdin, or an HTTP or HTTPS address
    #[arg(value_name = "FILE|URL")]
    source: PathBuf,
    /// Its name on the storage, ending in .iso, .qcow2, .raw or .img [default: that of the file]
    #[arg(long)]
    name: Option<ImageName>,
    /// The checksum that it must have
    #[arg(long, value_name = "HEX")]
    sha256: Option<String>,
    /// Print the ID of a download's task, and do not wait for it
    #[arg(long)]
    detach: bool,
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

/// Has a node download the image if the source is a URL, and otherwise uploads it.
async fn add_image(
    args: AddArgs,
    node: Option<String>,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let AddArgs { storage, source, name, sha256, detach } = args;
    let storage = storage.into();

    if let Some(url) = source.to_str()
        && url.contains("://")
    {
        let request = DownloadImage { node, storage, url: url.to_owned(), name, sha256 };
        let started = client.call(&request).await?;
        if !detach {
            return print_result(&started.task, client, console).await;
        }
        print_follow_hint(&started.task, console);
        if console.wants_json() {
            return console.print_json(&started);
        }
        return console.print_line(&started.task);
    }

    if detach {
        let message = "an upload cannot continue without this command";
        let error = ApiError::new(ErrorCode::BadRequest, message)
            .hint("leave out --detach, or give a URL for the node to download");
        return Err(error.into());
    }
    let file = SourceFile::open(source)?;
    let name = match name {
        Some(name) => name,
        None => file.image_name()?,
    };
    let request = UploadImage { node, storage, name, size: file.size, sha256 };
    let task = upload::upload_file(file, &request, client, console).await?;
    print_result(&task, client, console).await
}

/// Follows a task to its end. With `--json`, prints the image that the task added or deleted.
async fn print_result(task: &str, client: &Client, console: &mut Console) -> CliResult {
    let image: StoredImage = follow_job(task, client, console).await?;
    if console.wants_json() { console.print_json(&image) } else { Ok(()) }
}
