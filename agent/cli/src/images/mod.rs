//! The `peerage image` commands.

mod list;
mod upload;

use std::path::PathBuf;

use clap::{Args, Command, Subcommand};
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

/// The name of the command.
pub(super) const NAME: &str = "image";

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

/// Returns the command. The released enum of commands cannot gain a variant for it.
pub(super) fn definition() -> Command {
    ImageCommand::augment_subcommands(Command::new(NAME))
        .about("Manage the ISO and disk images from which VMs are created")
        .subcommand_required(true)
        .arg_required_else_help(true)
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
            let request = ListImages { node, storage: image.storage().to_owned() };
            let ImageLocation { storage, node, shared } = client.call(&request).await?.location;
            let place = if shared { String::new() } else { format!(" on {node}") };
            if !confirmation.yes && !console.can_prompt() {
                let loss = ApiError::new(
                    ErrorCode::Refused,
                    format!("this deletes the image {image}{place}"),
                );
                return Err(loss
                    .hint("nothing was changed; without a terminal, confirm with --yes")
                    .into());
            }
            confirmation.ask(&format!("Delete the image {image}{place} permanently?"), console)?;
            let request =
                RemoveImage { node: Some(node), storage: storage.into(), name: image.name() };
            print_result(&client.call(&request).await?.task, client, console).await
        }
    }
}

async fn add_image(
    args: AddArgs,
    node: Option<String>,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let AddArgs { storage, source, name, sha256, detach } = args;
    let storage = storage.into();
    let task = match source.to_str().filter(|it| it.contains("://")) {
        Some(url) => {
            let started = client
                .call(&DownloadImage { node, storage, url: url.to_owned(), name, sha256 })
                .await?;
            if detach {
                print_follow_hint(&started.task, console);
                return match console.wants_json() {
                    true => console.print_json(&started),
                    false => console.print_line(&started.task),
                };
            }
            started.task
        }
        None if detach => {
            let error = ApiError::new(
                ErrorCode::BadRequest,
                "an upload cannot continue without this command",
            );
            return Err(error
                .hint("leave out --detach, or give a URL for the node to download")
                .into());
        }
        None => {
            let file = SourceFile::open(source)?;
            let name = name.map_or_else(|| file.image_name(), Ok)?;
            let request = UploadImage { node, storage, name, size: file.size, sha256 };
            upload::upload_file(file, &request, client, console).await?
        }
    };
    print_result(&task, client, console).await
}

async fn print_result(task: &str, client: &Client, console: &mut Console) -> CliResult {
    let image: StoredImage = follow_job(task, client, console).await?;
    if console.wants_json() { console.print_json(&image) } else { Ok(()) }
}
