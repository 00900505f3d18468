//! Plans for the images that a VM needs and its node lacks. The job copies each from a node that has
//! it, and downloads one of the catalog that no node has. A dry run takes them to be there.

use std::cmp::Reverse;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use peerage_access_proto::Privilege;
use peerage_api::guests::images::catalog::CatalogEntry;
use peerage_api::guests::images::{ImageRef, StorageId, catalog};
use peerage_api::guests::vms::{Capabilities, VmDetails, VmOptions};
use peerage_api::{ApiResult, ErrorCode};
use peerage_guest::vm::{ByteSize, ExpectedImage, ImageFormat, VmRequest};
use peerage_jobs::JobContext;
use peerage_vms::images::catalog_mirror;
use peerage_vms::sentences::describe_wrong_image;
use tokio::time::timeout;

use super::{Planner, unavailable_here};
use crate::api::Agent;
use crate::api::failure::{bad_request, refused_error, require_membership};
use crate::api::guests::images::RemoteImage;

/// Timeout for finding an image of the catalog on another node. After it, the image is downloaded.
const CATALOG_SEARCH_TIMEOUT: Duration = Duration::from_secs(3);

/// CPU models of the level x86-64-v3, with the most portable first.
const V3_CPUS: [&str; 4] = ["Haswell-noTSX", "EPYC", "Haswell", "host"];

/// Common CPU models below that level.
const OLDER_CPUS: [&str; 8] = [
    "qemu64",
    "kvm64",
    "Nehalem",
    "Westmere",
    "SandyBridge",
    "IvyBridge",
    "x86-64-v2",
    "x86-64-v2-AES",
];

/// An image that a job gets before it works on its VM.
pub(super) struct ImageFetch {
    image: ImageRef,
    origin: Origin,
}

enum Origin {
    Catalog(&'static CatalogEntry),
    Node(Box<RemoteImage>),
}

impl Planner<'_> {
    /// Replaces the name of an image of the catalog by its place on a storage, and chooses a CPU model
    /// that the image can run on.
    pub(in crate::api::guests::vms) async fn resolve_catalog_image(
        &mut self,
        options: &mut VmOptions,
    ) -> ApiResult<()> {
        let Some(image) = options.image.clone() else { return Ok(()) };
        if let Some(entry) = image.catalog_entry() {
            let entry = self.entry_for_kind(entry)?;
            let storages = self.storages_for(&image, options)?;
            options.image = Some(self.place_catalog_image(entry, &storages).await?);
        }
        if Capabilities::of(self.kind).has_virtual_hardware {
            self.choose_cpu_for(&image, options).await?;
        }
        Ok(())
    }

    /// Chooses a CPU model for an image that needs x86-64-v3, unless the options name one.
    async fn choose_cpu_for(&mut self, image: &ImageRef, options: &mut VmOptions) -> ApiResult<()> {
        let Some(entry) = catalog::find_origin(image.as_str()) else { return Ok(()) };
        if !catalog::needs_x86_64_v3(image.as_str()) {
            return Ok(());
        }
        let title = entry.title;
        if let Some(cpu) = &options.cpu {
            if OLDER_CPUS.iter().any(|older| older.eq_ignore_ascii_case(cpu)) {
                self.notes
                    .push(format!("{title} needs x86-64-v3, and will not boot on the CPU {cpu}"));
            }
            return Ok(());
        }

        let host = self.offer().await?;
        let usable = V3_CPUS.into_iter().find(|model| {
            let lacks_kvm = *model == "host" && !host.kvm;
            host.cpus.iter().any(|cpu| cpu == model) && !lacks_kvm
        });
        let Some(cpu) = usable else {
            let node = &self.context.node;
            let message = format!("{title} needs x86-64-v3, and {node} offers no such CPU model");
            let error = refused_error(message).hint(
                "choose rocky-9 or almalinux-10, which need less, or name a model with --cpu",
            );
            return Err(unavailable_here(error));
        };
        self.notes.push(format!("the CPU {cpu} was chosen, because {title} needs x86-64-v3"));
        options.cpu = Some(cpu.to_owned());
        Ok(())
    }

    /// Returns the entry of the same system that suits the kind of guest.
    fn entry_for_kind(&self, entry: &'static CatalogEntry) -> ApiResult<&'static CatalogEntry> {
        entry
            .for_kind(self.kind)
            .ok_or_else(|| bad_request(describe_wrong_image(self.kind, entry.name)).at("image"))
    }

    /// Returns the storages on which an image of the catalog may be: that of the first disk, and then
    /// the others by their free space.
    fn storages_for(&self, image: &ImageRef, options: &VmOptions) -> ApiResult<Vec<String>> {
        let purpose = Capabilities::of(self.kind).image_use;
        let disk_storage = options.disks.first().and_then(|disk| disk.storage.as_deref());
        let named = Some(image.storage()).filter(|id| !id.is_empty());
        // A linked disk must be on the storage of its image.
        let linked_storage = if options.linked { disk_storage } else { None };
        if let Some(id) = named.or(linked_storage) {
            self.check_storage(id, purpose)?;
            return Ok(vec![id.to_owned()]);
        }

        let mut ids: Vec<String> =
            self.settings.active_storages().map(|storage| storage.id.clone()).collect();
        ids.retain(|id| self.check_storage(id, purpose).is_ok());
        ids.sort_by_key(|id| {
            (Some(id.as_str()) != disk_storage, Reverse(self.settings.free_space(id)))
        });
        Ok(ids)
    }

    /// Returns the image on the first of `storages` that has it. Otherwise plans its copy from
    /// another node, or else its download, to a storage to which the caller may add images.
    async fn place_catalog_image(
        &mut self,
        entry: &'static CatalogEntry,
        storages: &[String],
    ) -> ApiResult<ImageRef> {
        let node = self.context.node.clone();
        let name = entry.name;

        // Look for the image on this node, and collect the places to which it could be added.
        let mut targets = Vec::new();
        let mut first_error = None;
        for id in storages {
            let Ok(image) = format!("{id}/{}", entry.stored_name()).parse::<ImageRef>() else {
                continue;
            };
            let permission = match self.agent.images.find(&image).await {
                Ok(Some(_)) => {
                    self.notes.push(format!(
                        "{node} already has {image}; `peerage image add {id} {name} --replace \
                         --node {node}` updates it"
                    ));
                    return Ok(image);
                }
                Ok(None) => self.authorize_adding(&image),
                Err(error) => Err(error),
            };
            match permission {
                Ok(()) => targets.push(image),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }

        if let Some((image, source)) = self.find_copy_source(&targets).await {
            self.add_copy(&image, source);
            return Ok(image);
        }
        let Some(image) = targets.into_iter().next() else {
            if let Some(error) = first_error {
                return Err(error);
            }
            let message = format!("{node} has no active storage for images that you may use");
            let error = refused_error(message).hint(format!(
                "as root on {node}, run `peerage setup`; or see `peerage guide images`"
            ));
            return Err(unavailable_here(error));
        };

        // No node has the image, so the job downloads it. Its size is not known yet.
        let mirror = catalog_mirror(&*require_membership(&self.agent.node)?).await?;
        let url = entry.url(mirror.as_deref());
        self.notes.push(format!("{node} first downloads {url} as {image}"));
        self.context.expected_images.push(ExpectedImage {
            image: image.clone(),
            format: if entry.is_rootfs() { ImageFormat::Rootfs } else { ImageFormat::Qcow2 },
            size: ByteSize(0),
            virtual_size: ByteSize(0),
        });
        self.fetches.push(ImageFetch { image: image.clone(), origin: Origin::Catalog(entry) });
        Ok(image)
    }

    /// Returns the first of `images` that another node can send, and that node's image.
    async fn find_copy_source(&self, images: &[ImageRef]) -> Option<(ImageRef, RemoteImage)> {
        let agent = self.agent;
        let mut searches = Vec::new();
        for image in images {
            if self.settings.storage(image.storage()).is_ok_and(|storage| !storage.is_shared) {
                let search = async move {
                    match timeout(CATALOG_SEARCH_TIMEOUT, agent.find_remote_image(image)).await {
                        Ok(Ok(source)) => Some((image.clone(), source)),
                        // Whatever prevents a copy, the download can still work.
                        Ok(Err(_)) | Err(_) => None,
                    }
                };
                searches.push(search.boxed());
            }
        }
        join_all(searches).await.into_iter().flatten().next()
    }

    /// Like [`plan`](Self::plan), but plans a copy for each of `images` that only another node has.
    pub(in crate::api::guests::vms) async fn plan_with_images(
        &mut self,
        request: &VmRequest,
        images: &[ImageRef],
    ) -> ApiResult<VmDetails> {
        if !self.fetches.is_empty() {
            self.check_fetches().await?;
        }
        let error = match self.plan(request).await {
            Err(error) if error.code == ErrorCode::NotFound => error,
            result => return result,
        };

        let planned_before = self.fetches.len();
        for image in images {
            let is_planned = self.fetches.iter().any(|fetch| fetch.image == *image);
            let is_shared = self.settings.storage(image.storage())?.is_shared;
            if !is_planned && !is_shared && matches!(self.agent.images.find(image).await, Ok(None))
            {
                self.plan_copy(image).await?;
            }
        }
        if self.fetches.len() == planned_before {
            return Err(error);
        }
        self.check_fetches().await?;
        self.plan(request).await
    }

    async fn plan_copy(&mut self, image: &ImageRef) -> ApiResult<()> {
        let source = self.agent.find_remote_image(image).await?;
        let node = &self.context.node;
        let source_node = &source.node;
        self.authorize_adding(image).map_err(|error| {
            error.hint(format!(
                "{node} lacks {image}, and a copy needs that privilege; {source_node} has the image"
            ))
        })?;
        self.add_copy(image, source);
        Ok(())
    }

    fn add_copy(&mut self, image: &ImageRef, source: RemoteImage) {
        let node = &self.context.node;
        let source_node = &source.node;
        let size = source.details.size;
        self.notes.push(format!("{node} first copies {image} ({size}) from {source_node}"));
        self.context.expected_images.push(ExpectedImage {
            image: image.clone(),
            format: source.format,
            size,
            virtual_size: source.details.virtual_size,
        });
        self.fetches
            .push(ImageFetch { image: image.clone(), origin: Origin::Node(Box::new(source)) });
    }

    /// Has a worker check that each expected image fits.
    async fn check_fetches(&self) -> ApiResult<()> {
        for expected in &self.context.expected_images {
            self.agent.images.check_room(&expected.image, expected.size.0).await?;
        }
        Ok(())
    }

    fn authorize_adding(&self, image: &ImageRef) -> ApiResult<()> {
        let storage = StorageId::from(image.storage().to_owned());
        self.visibility.authorize(Privilege::SettingsImages.on(storage.resource()))
    }
}

impl Agent {
    /// Downloads or copies the images that a job needs.
    pub(super) async fn fetch_images(
        self,
        fetches: Vec<ImageFetch>,
        job: JobContext,
    ) -> ApiResult<()> {
        for fetch in &fetches {
            self.images
                .provide(&fetch.image, &job, Box::pin(self.fetch_image(fetch, &job)))
                .await?;
        }
        Ok(())
    }

    async fn fetch_image(&self, fetch: &ImageFetch, job: &JobContext) -> ApiResult<()> {
        match &fetch.origin {
            Origin::Catalog(entry) => {
                let membership = require_membership(&self.node)?;
                self.images.download_from_catalog(entry, &fetch.image, &membership, job).await
            }
            Origin::Node(source) => self.copy_image(&fetch.image, source, job).await.map(drop),
        }
    }
}
