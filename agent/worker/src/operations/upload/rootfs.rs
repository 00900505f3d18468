//! Stores the image of a container as it has arrived.

use std::io::{Read as _, Write as _};

use aws_lc_rs::digest::{Context, SHA256};
use data_encoding::HEXLOWER;
use peerage_guest::vm::{FileName, Image, ImageName};
use peerage_vm::Result;
use rustix::fs::OFlags;

use super::input::Input;
use super::staging::Staging;
use super::{Destination, Upload, check_limit};
use crate::container::image::{self, HEAD_BYTES};
use crate::error::AtPath as _;
use crate::storage::{files, space};

const BUFFER_BYTES: usize = 1 << 20;

impl Upload<'_> {
    /// Returns the name of the image, if the file is a root file system.
    pub(super) fn rootfs_name(&self, input: &mut Input<'_>) -> Result<Option<ImageName>> {
        let name = FileName::new(&self.order.name);
        if name.extension().is_some() {
            return Ok(None);
        }
        let head = input.peek(HEAD_BYTES);
        self.worker.channel.check_cancelled()?;
        let extension = image::extension_of(head.at(&self.likely.image)?);
        Ok(extension.map(|extension| name.rootfs_name(extension)))
    }

    pub(super) fn store_rootfs(
        &self,
        staging: &mut Staging<'_>,
        mut input: Input<'_>,
        name: &ImageName,
    ) -> Result<Image> {
        let worker = self.worker;
        let destination = Destination::new(worker, &self.order.storage, name)?;
        let image = &destination.image;
        self.check_name(&destination)?;
        let mut partial = staging.create(&destination.file)?;

        let mut hash = Context::new(&SHA256);
        let mut buffer = vec![0; BUFFER_BYTES];
        let mut total = 0;
        loop {
            let read = input.read(&mut buffer);
            worker.channel.check_cancelled()?;
            let data = &buffer[..read.at(image)?];
            if data.is_empty() {
                break;
            }
            total += data.len() as u64;
            check_limit(image, total, worker.max_disk())?;
            let free = space::free_bytes_around(&partial.file, image.as_str())?;
            space::require(&self.order.storage, free, data.len() as u64)?;
            partial.file.write_all(data).at(image)?;
            hash.update(data);
        }
        input.verify(image)?;
        image::check(worker, image.as_str(), files::open(&partial.path, OFlags::RDONLY)?)?;
        self.publish_as(staging, partial, name, Some(HEXLOWER.encode(hash.finish().as_ref())))
    }
}
