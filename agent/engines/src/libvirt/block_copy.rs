//! The calls of a block copy, in which QEMU mirrors a disk of a running domain to another volume.

use peerage_guest::vm::VmId;

use super::admin::{LibvirtAdmin, Result, domain};

/// Procedure numbers from libvirt's remote_protocol.x.
const ABORT_BLOCK_JOB: u32 = 237;
const GET_BLOCK_JOB_INFO: u32 = 238;
const BLOCK_COPY: u32 = 345;

/// The flags for a destination that exists, and for a job that ends with the domain's process.
const REUSE_DESTINATION: u32 = 2;
const TRANSIENT_JOB: u32 = 4;

/// The flag that switches the disk to the destination.
const PIVOT: u32 = 2;

impl LibvirtAdmin {
    /// Begins to mirror the disk with this target, such as `vda`, to the `<disk>` in `xml`.
    pub async fn begin_mirror(&mut self, id: &VmId, target: &str, xml: &str) -> Result<()> {
        let no_parameters = 0;
        let arguments = domain(id).put_string(target).put_string(xml).put_u32(no_parameters);
        self.execute(BLOCK_COPY, arguments.put_u32(REUSE_DESTINATION | TRANSIENT_JOB)).await
    }

    /// Returns the bytes that a mirror has copied and has to copy, or `None` if it has ended.
    pub async fn mirror_progress(&mut self, id: &VmId, target: &str) -> Result<Option<(u64, u64)>> {
        let arguments = domain(id).put_string(target).put_u32(0);
        let mut reply = self.call(GET_BLOCK_JOB_INFO, arguments).await?;
        let is_found = reply.read_u32()? != 0;
        let _kind = reply.read_u32()?;
        let _bandwidth = reply.read_u64()?;
        let progress = (reply.read_u64()?, reply.read_u64()?);
        Ok(is_found.then_some(progress))
    }

    /// Ends a mirror that is ready, and switches its disk to the destination. It waits for that.
    pub async fn pivot_mirror(&mut self, id: &VmId, target: &str) -> Result<()> {
        self.execute(ABORT_BLOCK_JOB, domain(id).put_string(target).put_u32(PIVOT)).await
    }

    /// Ends a mirror, and leaves its disk where it is. It waits for that.
    pub async fn abort_mirror(&mut self, id: &VmId, target: &str) -> Result<()> {
        self.execute(ABORT_BLOCK_JOB, domain(id).put_string(target).put_u32(0)).await
    }
}
