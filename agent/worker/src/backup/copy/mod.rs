//! Copies an NBD export to a qcow2 file.

pub(crate) mod checksum;
mod disk;
mod output;

use peerage_vm::Result;
use peerage_vm::backup::{BackupFile, Qcow2Builder};
use peerage_vm::spec::FileRef;

pub(super) use self::disk::DiskCopy;
use self::output::Output;
use crate::nbd::{NbdClient, Run, for_each_run};

/// Copies the export to `target`, and calls `on_progress` with each offset on the disk that it
/// reaches. For an incremental backup, `backing` names the image with the unchanged clusters.
fn copy_disk(
    client: NbdClient,
    target: &FileRef,
    backing: Option<String>,
    mut on_progress: impl FnMut(u64) -> Result<()>,
) -> Result<BackupFile> {
    let mut image = Qcow2Builder::new(client.size, backing);
    let mut output = Output::create(target)?;

    let mut append = |bytes: &[u8]| output.append(bytes);
    for_each_run(client, |range, run| {
        match run {
            Run::Unchanged => {}
            Run::Zeros => image.add_zeros(range.start, range.end - range.start, &mut append)?,
            Run::Data(data) => image.add_data(range.start, data, &mut append)?,
        }
        on_progress(range.end)
    })?;

    let header = image.finish(&mut append)?;
    output.finish(&header)
}
