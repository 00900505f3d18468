//! Downloads an image, from an address or by its name in the catalog.

use peerage_api::guests::images::catalog::{CatalogEntry, ContainerBuild, container_index_url};
use peerage_api::guests::images::{
    Checksum, DownloadImage, FileName, Image, ImageRef, ImageTask, StorageId, StoredImage, catalog,
};
use peerage_api::{ApiError, ErrorCode};
use peerage_crdt::{Path, Replica};
use peerage_egress::{DownloadRules, DownloadUrl, Egress};
use peerage_guest::vm::ImageImport;
use peerage_guest::vm::architecture::Architecture;
use peerage_jobs::{Completion, JobContext};
use peerage_node::membership::Membership;
use peerage_settings::effective_fields;

use super::checksums::{ChecksumSource, download_text};
use super::source::download_error;
use super::writer::{ImageWriter, unless_cancelled};
use super::{ActiveStorage, Images, TRANSFER_CANCELLATION, bad_request, job_spec};
use crate::worker::read_error;

/// The hint for a failed download of an image of the catalog from a mirror.
const MIRROR_HINT: &str = "check that the mirror in the setting `images` works and has this file: \
                           see `peerage guide images`";

/// The hint for a failed download of an image of the catalog from its vendor.
const VENDOR_HINT: &str = "a node without internet access needs a mirror: see `peerage guide \
                           images`; if the vendor has moved the file, use `peerage image add \
                           STORAGE URL --name NAME`";

/// A download whose request has passed the checks.
struct CheckedDownload {
    storage: ActiveStorage,
    order: ImageImport,
    url: DownloadUrl,
    checksum: ChecksumSource,
    egress: Egress,
    /// Whether root allows downloads from loopback and link-local addresses.
    allows_local: bool,
    /// What to do if the server does not deliver a file.
    hint: Option<&'static str>,
    /// For an image of the catalog whose newest build has no fixed address, how to find that.
    lookup: Option<BuildLookup>,
}

struct BuildLookup {
    entry: &'static CatalogEntry,
    mirror: Option<String>,
}

impl BuildLookup {
    async fn run(&self, egress: &Egress, allows_local: bool) -> Result<ContainerBuild, ApiError> {
        let mirror = self.mirror.as_deref();
        let url = DownloadUrl::parse(&container_index_url(mirror)).map_err(bad_request)?;
        let index = download_text(egress, url.clone(), allows_local).await.map_err(|error| {
            let message = format!("cannot download the index {url}: {}", error.message);
            ApiError::new(error.code, message)
        })?;
        self.entry.find_build(&index, Architecture::HOST, mirror).ok_or_else(|| {
            let message = format!("the index {url} does not list {}", self.entry.title);
            ApiError::new(ErrorCode::NotFound, message)
        })
    }
}

enum DownloadOutcome {
    Added(Image),
    /// The image that would be replaced is from the same file.
    UpToDate(Image),
}

/// Returns the address of the catalog's mirror, if the settings have one.
///
/// # Errors
/// The agent is stopping.
pub async fn catalog_mirror(membership: &Membership) -> Result<Option<String>, ApiError> {
    let roster = membership.roster();
    let read = membership.replica.read(move |replica: &Replica| {
        let path = Path::setting("images").ok()?;
        let fields = effective_fields(&path, replica.document(&path)?, &roster);
        Some(fields.get("mirror")?.as_str()?.to_owned())
    });
    read.await.map_err(read_error)
}

impl Images {
    /// Starts a download on behalf of `user`.
    ///
    /// # Errors
    /// As for [`start_upload`](Self::start_upload), or the address is invalid.
    pub async fn start_download(
        &self,
        request: DownloadImage,
        user: &str,
        membership: &Membership,
    ) -> Result<ImageTask, ApiError> {
        let permit = self.acquire_permit()?;
        let download = self.check_download(request, membership).await?;
        let storage = download.storage.clone();
        let location = storage.location.clone();
        let name = FileName::new(&download.order.name).likely_name();

        let spec = job_spec("image.download", &storage.image(&name)?, user, TRANSFER_CANCELLATION);
        let images = self.clone();
        let waiter = self.jobs.start(spec, |job| async move {
            let _permit = permit;
            match images.download(download, &job).await? {
                DownloadOutcome::Added(image) => Ok(storage.into_completion(image)),
                DownloadOutcome::UpToDate(image) => {
                    let summary =
                        format!("the image {} is up to date", storage.image(&image.name)?);
                    let result = StoredImage { location: storage.location, image };
                    Ok(Completion::ok(summary, result).stored())
                }
            }
        });
        Ok(ImageTask { location, name, task: waiter.saved_id().await })
    }

    /// Downloads an image of the catalog as `image`, as a step of `job`.
    ///
    /// # Errors
    /// The download has failed, or the job was cancelled.
    pub async fn download_from_catalog(
        &self,
        entry: &CatalogEntry,
        image: &ImageRef,
        membership: &Membership,
        job: &JobContext,
    ) -> Result<(), ApiError> {
        let request = DownloadImage {
            node: None,
            storage: image.storage().to_owned().into(),
            url: entry.name.to_owned(),
            name: Some(image.name().to_string()),
            sha256: None,
            checksum: None,
            replace: false,
        };
        let _permit = self.acquire_permit()?;
        let download = self.check_download(request, membership).await?;
        self.download(download, job).await?;
        job.report(&format!("downloaded {image}, and verified it against the checksum file"));
        Ok(())
    }

    async fn check_download(
        &self,
        request: DownloadImage,
        membership: &Membership,
    ) -> Result<CheckedDownload, ApiError> {
        let DownloadImage { storage, mut url, mut name, sha256, mut checksum, replace, .. } =
            request;
        let mut hint = None;
        let mut lookup = None;
        if let Some(entry) = catalog::find(url.trim()) {
            let mirror = catalog_mirror(membership).await?;
            hint = Some(if mirror.is_some() { MIRROR_HINT } else { VENDOR_HINT });
            url = entry.url(mirror.as_deref());
            name.get_or_insert_with(|| entry.stored_name());
            if entry.is_rootfs() {
                lookup = Some(BuildLookup { entry, mirror });
            } else if sha256.is_none() {
                checksum.get_or_insert_with(|| entry.checksum_url(mirror.as_deref()));
            }
        }
        let url = DownloadUrl::parse(&url).map_err(bad_request)?;
        let file_name = url.file_name();
        let checksum = ChecksumSource::parse(sha256, checksum, &file_name)?;

        let storage = self.find_storage(&storage).await?;
        let order = ImageImport { replaces: replace, ..storage.order(&name.unwrap_or(file_name)) };
        let allows_local = self.check_order(&storage, order.clone()).await?;
        let egress = self.egress.for_cluster(membership.replica.clone());
        Ok(CheckedDownload { storage, order, url, checksum, egress, allows_local, hint, lookup })
    }

    async fn download(
        &self,
        download: CheckedDownload,
        job: &JobContext,
    ) -> Result<DownloadOutcome, ApiError> {
        let CheckedDownload {
            storage,
            order,
            mut url,
            checksum: mut checksum_source,
            egress,
            allows_local,
            hint,
            lookup,
        } = download;
        let add_hint = |error: ApiError| match hint {
            Some(hint) => error.hint(hint),
            None => error,
        };

        if let Some(lookup) = lookup {
            let build = unless_cancelled(job, lookup.run(&egress, allows_local)).await?;
            let build = build.map_err(add_hint)?;
            url = DownloadUrl::parse(&build.url).map_err(bad_request)?;
            if matches!(checksum_source, ChecksumSource::Known(None)) {
                checksum_source =
                    ChecksumSource::parse(None, Some(build.checksum_url), &url.file_name())?;
            }
        }
        let checksum =
            unless_cancelled(job, checksum_source.resolve(&egress, allows_local)).await?;
        let checksum = checksum.map_err(add_hint)?;
        if order.replaces
            && let Some(checksum) = &checksum
            && let Some(image) = self.find_made_from(&order, checksum).await?
        {
            return Ok(DownloadOutcome::UpToDate(image));
        }

        job.report(&format!("the node is downloading {url}"));
        let rules = DownloadRules { allows_local, has_checksum: checksum.is_some() };

        let downloading = egress.download(url, rules, |origin: &str| {
            job.report(&format!("the server redirects to {origin}"))
        });
        let response = unless_cancelled(job, downloading).await?;
        let response = response.map_err(download_error).map_err(add_hint)?;

        // Only the server knows the size that must fit, so this worker starts after its response.
        let size = response.size();
        let order = ImageImport { size, checksum, ..order };
        let writer = ImageWriter::open(&self.vms, order, storage.context).await?;
        writer.store(response, size, job).await.map(DownloadOutcome::Added)
    }

    /// Returns the image that an order would replace, if it is from the file with this checksum.
    async fn find_made_from(
        &self,
        order: &ImageImport,
        checksum: &Checksum,
    ) -> Result<Option<Image>, ApiError> {
        let name = FileName::new(&order.name);
        let list = self.list(&StorageId::from(order.storage.clone())).await?;
        let image = list.all().find(|image| {
            image.format.is_some_and(|format| name.stored_name(format) == image.name)
                && image.source_checksum.as_ref() == Some(checksum)
        });
        Ok(image.cloned())
    }
}
