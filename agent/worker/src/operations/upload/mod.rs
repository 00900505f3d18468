//! Receives a file into hidden files, unpacks and converts it, and gives the image its name once it
//! has passed all checks.
//!
//! The content decides the format, and with it the extension and the directory. Until that is known,
//! the image goes by the name that is likely.

mod archives;
mod input;
mod rootfs;
mod sparse;
pub(crate) mod staging;
pub(crate) mod unpack;

use std::fmt::Display;
use std::io::{self, Seek as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::FileExt as _;
use std::sync::mpsc::Receiver;

use peerage_base::atomic_file::{Durability, Replacement};
use peerage_guest::vm::{
    ByteSize, FileName, Image, ImageFormat, ImageImport, ImageName, ImageRef, VmError, VmErrorKind,
    VmEvent,
};
use peerage_vm::image::content::{
    Content, ForeignFormat, SECTOR_BYTES, declared_length, is_fixed_vhd,
};
use peerage_vm::spec::{FileRef, Volume};
use peerage_vm::{Result, fail};
use tracing::warn;

use self::input::Input;
pub(crate) use self::staging::clean_up;
use self::staging::{Partial, Staging};
use self::unpack::{Payload, Workspace, unpack};
use super::image_privacy::local_qemu_user;
use super::images::uninspected;
use crate::error::{AtPath as _, undo_failed};
use crate::storage::files::IfMissing;
use crate::storage::qemu_img::ForeignDisk;
use crate::storage::{chain, dependents, files, image_files, locations, space};
use crate::worker::Worker;

/// An image and its file.
struct Destination {
    image: ImageRef,
    file: FileRef,
}

struct Upload<'a> {
    worker: &'a Worker,
    order: &'a ImageImport,
    /// Where the image goes if its content is what its name suggests.
    likely: Destination,
}

/// Stores the data in `frames` as an image. An empty frame ends the data.
pub(crate) fn receive(
    worker: &Worker,
    order: &ImageImport,
    frames: Receiver<Vec<u8>>,
) -> Result<Image> {
    let upload = Upload::check(worker, order)?;
    let image = &upload.likely.image;
    if worker.context.is_dry_run {
        return Ok(uninspected(image.name()));
    }

    let mut staging = Staging::new(worker);
    let stored = upload.store(&mut staging, frames);
    if let Err(why) = staging.clean_up() {
        warn!(%image, error = %why, "cannot clean up after the upload");
        // Once the image is stored, a failed cleanup is left to a recovery.
        if let Err(cause) = &stored {
            return Err(undo_failed(cause, &why));
        }
    }
    stored
}

impl Destination {
    fn new(worker: &Worker, storage: &str, name: &ImageName) -> Result<Self> {
        let image = format!("{storage}/{name}").parse::<ImageRef>();
        let image = image.map_err(|why| VmErrorKind::Invalid.error(why))?;
        Ok(Self { file: locations::image_file(worker, &image)?, image })
    }
}

impl<'a> Upload<'a> {
    /// Makes the checks that need no data.
    fn check(worker: &'a Worker, order: &'a ImageImport) -> Result<Self> {
        let name = FileName::new(&order.name);
        let is_format_known = name.extension().is_some();
        let likely = match Destination::new(worker, &order.storage, &name.likely_name()) {
            // The storage may hold only one of the other kinds.
            Err(error) if !is_format_known => {
                let formats = [ImageFormat::Qcow2, ImageFormat::Iso, ImageFormat::Rootfs];
                let mut names = formats.into_iter().map(|format| name.stored_name(format));
                let found =
                    names.find_map(|stored| Destination::new(worker, &order.storage, &stored).ok());
                found.ok_or(error)?
            }
            likely => likely?,
        };

        let upload = Self { worker, order, likely };
        // A VHD or a VMDK becomes raw or qcow2, depending on its content, so its name is unknown.
        if is_format_known && !matches!(name.extension(), Some("vhd" | "vmdk")) {
            upload.check_name(&upload.likely)?;
        }
        // Data of an unknown size is checked as it arrives, so one free byte is enough to begin.
        let size = order.size.unwrap_or(1);
        check_limit(&upload.likely.image, size, worker.max_disk())?;
        upload.check_space(size)?;
        Ok(upload)
    }

    fn store(&self, staging: &mut Staging<'_>, frames: Receiver<Vec<u8>>) -> Result<Image> {
        let Self { worker, order, likely } = self;
        let output = staging.create(&likely.file)?;
        // This file spools a zip archive, and is then emptied to take the result of a conversion.
        let spare = staging.create(&likely.file)?;
        let allows_local_downloads = worker.policy.vms.local_downloads;
        worker.channel.send(&VmEvent::Ready { allows_local_downloads });

        let workspace = Workspace {
            order,
            image: &likely.image,
            channel: &worker.channel,
            limit: worker.max_disk(),
            output: &output.file,
            spool: &spare.file,
        };
        let mut input = Input::new(order, frames);
        if let Some(name) = self.rootfs_name(&mut input)? {
            return self.store_rootfs(staging, input, &name);
        }
        let payload = unpack(workspace, &mut input)?;
        input.verify(&likely.image)?;
        spare.file.set_len(0).at(&likely.image)?;

        let mut sha256 = Some(payload.sha256.clone());
        if !order.is_verbatim {
            if self.remove_vhd_footer(&output, &payload)? {
                sha256 = None;
            }
            self.check_length(&output, &payload)?;
        }
        match payload.content {
            Content::Native(format) => self.publish(staging, output, format, sha256),
            Content::Foreign(format) => {
                self.convert(&output, format, &spare)?;
                self.publish(staging, spare, ImageFormat::Qcow2, None)
            }
        }
    }

    /// Turns a fixed VHD into a raw disk. Returns whether the file was one.
    fn remove_vhd_footer(&self, output: &Partial, payload: &Payload) -> Result<bool> {
        let image = &self.likely.image;
        if payload.content != Content::Native(ImageFormat::Raw) {
            return Ok(false);
        }
        let length = output.file.metadata().at(image)?.len();
        let footer_start = length.saturating_sub(SECTOR_BYTES as u64);
        let mut footer = [0; SECTOR_BYTES];
        output.file.read_exact_at(&mut footer, footer_start).at(image)?;

        if is_fixed_vhd(&footer) {
            output.file.set_len(footer_start).at(image)?;
            return Ok(true);
        }
        if payload.extension == Some("vhd") {
            fail!(
                Invalid,
                "the VHD for {image} has no footer, so it is incomplete: download it again"
            );
        }
        Ok(false)
    }

    /// Refuses a file that is shorter than its header says. Some vendors leave out the empty end of a
    /// disk, so that only gets a warning if the file is known to have arrived whole.
    fn check_length(&self, output: &Partial, payload: &Payload) -> Result<()> {
        let image = &self.likely.image;
        let (header, length) = chain::read_header(&output.file, image.as_str())?;
        let declared = declared_length(payload.content, &header, length);
        if length >= declared {
            return Ok(());
        }

        if let Content::Foreign(_) = payload.content {
            fail!(
                Invalid,
                "the disk for {image} has only {length} of its {declared} bytes: download it again"
            );
        }
        if !payload.was_packed && self.order.checksum.is_none() {
            fail!(
                Invalid,
                "the file for {image} has only {length} of the {declared} bytes that its header \
                 describes: download it again, or give its checksum to add it as it is"
            );
        }
        self.worker.channel.warn(format_args!(
            "{image} has only {length} of the {declared} bytes that its header describes, and may \
             not boot"
        ));
        Ok(())
    }

    fn convert(&self, source: &Partial, format: ForeignFormat, target: &Partial) -> Result<()> {
        let worker = self.worker;
        let image = &self.likely.image;
        let disk = ForeignDisk {
            channel: &worker.channel,
            subject: image.as_str(),
            file: &source.file,
            format,
            stall_timeout: worker.policy.stall_timeout(),
        };
        worker.channel.report(format_args!("converting the {} disk to qcow2", format.as_str()));
        let size = disk.virtual_size()?;
        check_limit(image, size.0, worker.max_disk())?;
        disk.check()?;
        self.check_space(disk.measure()?)?;
        disk.convert(&target.file, size)
    }

    /// Checks the complete image, and gives it its name. `sha256` is its checksum, if that is known.
    fn publish(
        &self,
        staging: &mut Staging<'_>,
        partial: Partial,
        format: ImageFormat,
        sha256: Option<String>,
    ) -> Result<Image> {
        let name = FileName::new(&self.order.name).stored_name(format);
        self.publish_as(staging, partial, &name, sha256)
    }

    /// Like [`Self::publish`], under the given name.
    fn publish_as(
        &self,
        staging: &mut Staging<'_>,
        mut partial: Partial,
        name: &ImageName,
        sha256: Option<String>,
    ) -> Result<Image> {
        let Self { worker, order, .. } = self;
        let destination = Destination::new(worker, &order.storage, name)?;
        let Destination { image, file } = &destination;
        self.check_name(&destination)?;
        let (parent, file_name) = file.split();
        let (partial_parent, _) = partial.path.split();
        if parent != partial_parent {
            partial = self.copy_to_directory_of(staging, partial, &destination)?;
        }
        let sha256 = match sha256 {
            Some(sha256) => sha256,
            None => image_files::compute_sha256(&worker.channel, &partial.file, image)?,
        };

        partial.file.sync_all().at(image)?;
        let qemu_user = if name.is_rootfs() { None } else { local_qemu_user(worker) };
        files::make_image_private(&partial.file, qemu_user);
        // An SMB share cannot rename an open file, and sets its time when it is closed.
        let Partial { path: partial_path, file: open_file } = partial;
        drop(open_file);
        let details = Image {
            sha256: Some(sha256),
            source_checksum: order.checksum.clone(),
            ..self.check_image(&partial_path, image)?
        };

        // Another upload may have taken the name meanwhile, or a VM may have begun to use the image
        // that is replaced, so that is checked again under the storage's lock.
        let _lock = dependents::lock(&file.dir)?;
        worker.channel.check_cancelled()?;
        self.check_name(&destination)?;
        image_files::write_checksum(file, &details)?;
        let dir = files::open_dir(&file.dir, parent, IfMissing::Fail)?;
        let (_, partial_name) = partial_path.split();
        let rename = Replacement::in_dir(dir.as_fd(), file_name).temp_path(partial_name);
        rename.overwrite(order.replaces).durability(Durability::BestEffort).commit().at(image)?;
        Ok(details)
    }

    /// Copies a file that has turned out to be a CD. Its directory can be on another file system.
    fn copy_to_directory_of(
        &self,
        staging: &mut Staging<'_>,
        mut source: Partial,
        Destination { image, file }: &Destination,
    ) -> Result<Partial> {
        self.check_space(source.file.metadata().at(image)?.len())?;
        let mut target = staging.create(file)?;
        source.file.rewind().at(image)?;
        io::copy(&mut source.file, &mut target.file).at(image)?;
        Ok(target)
    }

    /// Checks the header, the virtual size and the tables of a hidden file, and describes it.
    fn check_image(&self, partial: &FileRef, image: &ImageRef) -> Result<Image> {
        let details = image_files::read(partial, &image.name())?;
        if let Some(why) = &details.problem {
            return Err(unusable(image, why));
        }
        check_limit(image, details.virtual_size.0, self.worker.max_disk())?;
        if let Some(format @ ImageFormat::Qcow2) = details.format {
            let layers = chain::open_verified(partial, format, &[])?;
            self.worker.images.check(&layers, image.as_str())?;
        }
        Ok(details)
    }

    /// Checks that the name is free, or that its image may be replaced.
    fn check_name(&self, Destination { image, file }: &Destination) -> Result<()> {
        if !files::exists(file)? {
            return Ok(());
        }
        if !self.order.replaces {
            fail!(
                Exists,
                "the image {image} already exists: choose another name, or replace it with --replace"
            );
        }
        // In a directory that `content-dirs` sets, the file may belong to another program.
        image_files::find(self.worker, image)?;
        match dependents::check_unused(self.worker, &[&Volume::File(file.clone())], None) {
            Err(why) if why.kind == VmErrorKind::Refused => fail!(
                Refused,
                "{image} cannot be replaced, so give the new image another name with --name: {why}"
            ),
            result => result,
        }
    }

    fn check_space(&self, bytes: u64) -> Result<()> {
        space::require(&self.order.storage, space::free_bytes(&self.likely.file.dir)?, bytes)
    }
}

pub(crate) fn check_limit(image: impl Display, bytes: u64, limit: ByteSize) -> Result<()> {
    if bytes > limit.0 {
        fail!(
            NotAllowed,
            "{} exceeds this node's limit of {limit}: as root, raise `max_disk` of [vms] in \
             helper.toml",
            image
        );
    }
    Ok(())
}

fn unusable(path: &ImageRef, why: impl Display) -> VmError {
    VmErrorKind::Invalid.error(format_args!("{path} cannot be used: {why}"))
}
