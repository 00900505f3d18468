//! Writes to an image at any offsets, as a stream to `rbd import-diff` (Ceph's `dev/rbd-diff.rst`).

use std::io::{self, Write as _};
use std::process::{Child, ChildStdin, Stdio};

use peerage_helper::storage::ceph::CephError;
use peerage_vm::{Result, fail};

use super::Rbd;
use crate::error::AtPath as _;

const HEADER: &[u8] = b"rbd diff v1\n";
const WRITE_TAG: u8 = b'w';
const END_TAG: u8 = b'e';

pub(crate) struct ImageWriter {
    rbd: Rbd,
    child: Child,
    /// The program's input, until the stream has ended.
    input: Option<ChildStdin>,
}

impl ImageWriter {
    pub(crate) fn open(rbd: Rbd) -> Result<Self> {
        let image = format!("{}/{}", rbd.image.pool, rbd.image.name);
        let command = rbd.client.command(&["rbd", "import-diff", "--no-progress", "-", &image]);
        let mut command = command.map_err(|error| rbd.convert(error))?.into_std();
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut child = command.spawn().at("rbd")?;
        let mut writer = Self { rbd, input: child.stdin.take(), child };
        writer.send(&[HEADER])?;
        Ok(writer)
    }

    pub(crate) fn write_at(&mut self, offset: u64, data: &[u8]) -> Result<()> {
        let length = data.len() as u64;
        self.send(&[&[WRITE_TAG], &offset.to_le_bytes(), &length.to_le_bytes(), data])
    }

    /// Returns once the pool has all of the data.
    pub(crate) fn finish(mut self) -> Result<()> {
        self.send(&[&[END_TAG]])?;
        self.wait()
    }

    fn send(&mut self, parts: &[&[u8]]) -> Result<()> {
        let sent = match &mut self.input {
            Some(input) => parts.iter().try_for_each(|part| input.write_all(part)),
            None => Err(io::ErrorKind::BrokenPipe.into()),
        };
        if let Err(error) = sent {
            // If the program has failed, its error says more than a broken pipe does.
            self.wait()?;
            fail!(Failed, "{path}: {error}", path = self.rbd.image.path());
        }
        Ok(())
    }

    /// Closes the program's input, and waits for it to exit.
    fn wait(&mut self) -> Result<()> {
        self.input = None;
        let stderr = self.child.stderr.take().map(io::read_to_string).transpose().at("rbd")?;
        let status = self.child.wait().at("rbd")?;
        if status.success() {
            return Ok(());
        }
        let error = CephError::from_output("rbd", status.code(), &stderr.unwrap_or_default());
        Err(self.rbd.convert(error))
    }
}

impl Drop for ImageWriter {
    fn drop(&mut self) {
        // The program closes the image at the end of its input, so that the image can be removed. Its
        // complaint about an incomplete stream is expected.
        let _ = self.wait();
    }
}
