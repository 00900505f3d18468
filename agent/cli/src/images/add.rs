//! The command `peerage image add`, which uploads a file or has a node download one.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use clap::Args;
use peerage_api::guests::images::{
    CHECKSUM_FILE_BYTES_MAX, Checksum, DownloadImage, UploadImage, catalog,
};
use peerage_api::{ApiError, ErrorCode};

use super::upload::{SourceFile, read_error, upload_file};
use super::{follow_or_detach, print_result};
use crate::client::source::decode;
use crate::completion::object_completer;
use crate::{CliResult, Client, Console};

#[derive(Debug, Args)]
pub struct AddArgs {
    /// The storage
    #[arg(add = object_completer("storage"))]
    storage: String,
    /// A file on this host, - for stdin, an HTTP or HTTPS address, or a name from `peerage image
    /// catalog`
    #[arg(value_name = "FILE|URL|NAME")]
    source: PathBuf,
    /// Its name on the storage; the extension follows from its content [default: that of the file]
    #[arg(long)]
    name: Option<String>,
    /// The SHA-256 that the file must have, before it is unpacked
    #[arg(long, value_name = "HEX", group = "expected")]
    sha256: Option<String>,
    /// The SHA-512 that the file must have, before it is unpacked
    #[arg(long, value_name = "HEX", group = "expected")]
    sha512: Option<String>,
    /// Its checksum, or a checksum file such as SHA512SUMS
    #[arg(long, value_name = "HEX|FILE|URL", group = "expected")]
    checksum: Option<String>,
    /// Replace the image with this name, unless a VM depends on it
    #[arg(long)]
    replace: bool,
    /// Print the ID of a download's task, and do not wait for it
    #[arg(long)]
    detach: bool,
}

/// Has a node download the image if the source is a URL or in the catalog, and otherwise uploads it.
pub(super) async fn add_image(
    args: AddArgs,
    node: Option<String>,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let AddArgs { storage, source, name, sha256, sha512, checksum, replace, detach } = args;
    let storage = storage.into();
    let checksum_text = match checksum {
        Some(argument) => Some(read_checksum_argument(argument)?),
        None => sha512,
    };

    if let Some(url) = source.to_str()
        && (url.contains("://") || catalog::find(url).is_some())
    {
        let url = url.to_owned();
        let checksum = checksum_text;
        let request = DownloadImage { node, storage, url, name, sha256, checksum, replace };
        return follow_or_detach(&client.call(&request).await?, detach, client, console).await;
    }

    let file = SourceFile::open(source).map_err(|error| match error.code {
        ErrorCode::NotFound => {
            error.hint("`peerage image catalog` lists the images that have a name")
        }
        _ => error,
    })?;
    if detach {
        let message = "an upload cannot continue without this command";
        let error = ApiError::new(ErrorCode::BadRequest, message)
            .hint("leave out --detach, or give a URL for the node to download");
        return Err(error.into());
    }
    let Some(name) = name.or(file.name()) else {
        let error = ApiError::new(ErrorCode::BadRequest, "an image from stdin has no name");
        return Err(error.hint("choose a name with --name").into());
    };

    // The name under which a checksum file lists the image.
    let listed_name = file.name().unwrap_or_else(|| name.clone());
    let checksum = match checksum_text {
        // The text of a checksum file is too long for the address of an upload.
        Some(text) if text.contains('\n') => {
            let checksum = Checksum::find_in_file(&text, &listed_name)
                .map_err(|why| ApiError::new(ErrorCode::BadRequest, why.to_string()))?;
            Some(checksum.to_string())
        }
        other => other,
    };
    let request = UploadImage {
        node,
        storage,
        name,
        size: file.size,
        sha256,
        file_name: checksum.is_some().then_some(listed_name),
        checksum,
        replace: replace.then_some(true),
    };
    let task = upload_file(file, &request, client, console).await?.task;
    print_result(&task, client, console).await
}

/// Returns a checksum or an address as it is, and the text of a file with a final newline.
fn read_checksum_argument(argument: String) -> Result<String, ApiError> {
    let path = Path::new(&argument);
    // A checksum starts with `HEX` or `ALGORITHM:HEX`.
    let first_word = argument.split([' ', '\n']).next().unwrap_or_default();
    let digits = first_word.rsplit(':').next().unwrap_or_default();
    let is_hex = digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    if argument.contains("://") || (is_hex && !path.exists()) {
        return Ok(argument);
    }

    let mut bytes = Vec::new();
    let limit = CHECKSUM_FILE_BYTES_MAX as u64;
    File::open(path)
        .and_then(|file| file.take(limit).read_to_end(&mut bytes))
        .map_err(|error| read_error(path, &error))?;
    Ok(format!("{}\n", decode(path, &bytes)?))
}
