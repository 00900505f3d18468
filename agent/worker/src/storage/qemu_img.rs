//! Runs qemu-img and qemu-nbd on files that are already open.
//!
//! The program is given each format and backing file, so it does not take them from an image's
//! header. Another host could still change a header after peerage has inspected it. So the kernel's
//! Landlock sandbox, where it is available, denies the program all other files.
//!
//! A slice of *layers*, or a *chain*, is an image followed by its backing files.

mod confinement;
mod foreign;
mod supervision;
mod tool;

use std::fs::File;
use std::num::NonZeroU64;
use std::os::fd::{AsFd as _, AsRawFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use peerage_guest::vm::{ByteSize, DataChannel, ImageFormat, VmError, VmErrorKind, VmEvent};
use peerage_helper::program::require_installed;
use peerage_vm::spec::RbdImage;
use peerage_vm::storage::DiskSource;
use peerage_vm::{Result, fail};
use serde_json::{Value, json};

pub(crate) use self::confinement::SYSTEM_PATHS;
pub(crate) use self::foreign::ForeignDisk;
pub(crate) use self::tool::QemuImgTool;
use crate::channel::Channel;
use crate::image_tool::{CacheMode, ImageEdit, Layer};

/// A backstop for a copy of many terabytes. A job can be cancelled before that.
const TIMEOUT: Duration = Duration::from_secs(7 * 24 * 3600);

/// The slowest rate that is expected of a copy. qemu-img reports progress only once per percent, so
/// the time for one percent at this rate is added to the stall timeout.
const COPY_BYTES_PER_S_MIN: u64 = 2 << 20;

/// The most output that an error message quotes.
const OUTPUT_BYTES_MAX: usize = 400;

/// The exit code of `qemu-img check` for leaked clusters, which only waste space.
const ONLY_LEAKS: i32 = 3;

// The short options of qemu-img(1).
const SHOW_PROGRESS: &str = "-p";
const USE_EXISTING_TARGET: &str = "-n";
const WRITE_OUT_OF_ORDER: &str = "-W";
const TARGET_CACHE: &str = "-t";
const TARGET_FORMAT: &str = "-O";
const DO_NOT_OPEN_BACKING: &str = "-u";
const BACKING_FILE: &str = "-b";
const BACKING_FORMAT: &str = "-F";

/// The start of each command that copies to an existing target which reads as zeros.
const CONVERT_TO_ZEROS: [&str; 4] =
    ["convert", SHOW_PROGRESS, USE_EXISTING_TARGET, "--target-is-zero"];

/// What the program may do with a file that it inherits.
#[derive(Clone, Copy)]
enum FileAccess {
    ReadOnly,
    ReadWrite,
}

/// The program to run.
enum Program {
    QemuImg,
    /// qemu-nbd, which may create its socket in this directory.
    QemuNbd {
        socket_dir: PathBuf,
    },
}

/// How the program has ended.
struct Exit {
    /// The exit code, or `None` if a signal has killed the program.
    code: Option<i32>,
    output: String,
}

/// One run of qemu-img or qemu-nbd.
pub(crate) struct QemuImg {
    channel: Arc<Channel>,
    /// The descriptors that the program inherits.
    files: Vec<(OwnedFd, FileAccess)>,
    /// The file that an error is about.
    subject: String,
    /// The size of the disk that is copied, or `None` if the command is not part of a copy.
    copy_bytes: Option<NonZeroU64>,
    /// How long the program may print nothing.
    stall_timeout: Duration,
    program: Program,
    /// An NBD connection, which is kept open for the program to inherit.
    connection: Option<OwnedFd>,
    /// Whether the program may have to look up Ceph's monitors by their names.
    resolves_names: bool,
}

impl QemuImg {
    pub(crate) fn new(channel: &Arc<Channel>, subject: &str) -> Result<Self> {
        require_installed("qemu-img").map_err(|why| VmErrorKind::Refused.error(why))?;
        Ok(Self {
            channel: channel.clone(),
            files: Vec::new(),
            subject: subject.to_owned(),
            copy_bytes: None,
            stall_timeout: TIMEOUT,
            program: Program::QemuImg,
            connection: None,
            resolves_names: false,
        })
    }

    /// Formats an empty file as qcow2. `backing` is the name and format of its backing file.
    fn create(
        mut self,
        file: &File,
        size: ByteSize,
        backing: Option<(&str, ImageFormat)>,
    ) -> Result<()> {
        let path = self.pass_file(file, FileAccess::ReadWrite)?;
        let size = size.0.to_string();
        let mut arguments = vec!["create", "-q", "-f", "qcow2"];
        if let Some((name, format)) = backing {
            arguments.extend([DO_NOT_OPEN_BACKING, BACKING_FILE, name]);
            arguments.extend([BACKING_FORMAT, format.as_str()]);
        }
        arguments.extend([path.as_str(), size.as_str()]);
        self.run(&arguments).map(drop)
    }

    /// Copies a disk to `target`. That must contain only zeros, because zeros are not written.
    fn convert(
        mut self,
        source: &[Layer],
        target: &[Layer],
        cache: CacheMode,
        stall_timeout: Duration,
    ) -> Result<()> {
        let from = self.pass_chain(source, FileAccess::ReadOnly)?;
        let to = self.pass_chain(target, FileAccess::ReadWrite)?;
        let ByteSize(source_bytes) = source[0].size;
        self.copy_bytes = NonZeroU64::new(source_bytes);
        let time_per_percent = Duration::from_secs(source_bytes / 100 / COPY_BYTES_PER_S_MIN);
        self.stall_timeout = stall_timeout + time_per_percent;
        self.run_convert(&from, &to, target[0].format, cache)
    }

    fn run_convert(
        &self,
        from: &str,
        to: &str,
        format: ImageFormat,
        cache: CacheMode,
    ) -> Result<()> {
        let target_options = [TARGET_CACHE, cache.as_str(), TARGET_FORMAT, format.as_str()];
        self.run(&[&CONVERT_TO_ZEROS[..], &target_options, &[from, to]].concat()).map(drop)
    }

    /// Copies a disk to the NBD export at the other end of `connection`, which reads as zeros.
    pub(crate) fn send(
        mut self,
        source: &[Layer],
        connection: OwnedFd,
        export: &str,
    ) -> Result<()> {
        let from = self.pass_chain(source, FileAccess::ReadOnly)?;
        let to = self.pass_export(connection, export)?;
        self.copy_bytes = NonZeroU64::new(source[0].size.0);

        let target_options = [WRITE_OUT_OF_ORDER, TARGET_CACHE, "writeback", TARGET_FORMAT, "raw"];
        self.run(&[&CONVERT_TO_ZEROS[..], &target_options, &[from.as_str(), to.as_str()]].concat())
            .map(drop)
    }

    /// Has the agent connect to another node's NBD export, and copies that to `target`, which reads
    /// as zeros. The agent ends a copy that stalls.
    pub(crate) fn fetch(self, export: &str, target: &[Layer], cache: CacheMode) -> Result<()> {
        let (connection, agent_end) = UnixStream::pair().map_err(|error| self.failed(error))?;
        self.channel.send_socket(&VmEvent::Stream(DataChannel::Copy), agent_end.as_fd());
        drop(agent_end);
        self.copy_export(connection.into(), export, target, cache)
    }

    /// Copies the NBD export at the other end of `connection` to `target`, which reads as zeros.
    pub(crate) fn copy_export(
        mut self,
        connection: OwnedFd,
        export: &str,
        target: &[Layer],
        cache: CacheMode,
    ) -> Result<()> {
        let from = self.pass_export(connection, export)?;
        let to = self.pass_chain(target, FileAccess::ReadWrite)?;
        self.copy_bytes = NonZeroU64::new(target[0].size.0);
        self.run_convert(&from, &to, target[0].format, cache)
    }

    /// Exports a volume on a socket, until its one or two clients have disconnected.
    pub(crate) fn receive(
        mut self,
        target: &[Layer],
        socket: &str,
        export: &str,
        cache: CacheMode,
    ) -> Result<()> {
        let image = self.pass_chain(target, FileAccess::ReadWrite)?;
        let cache = cache.as_str();
        self.copy_bytes = NonZeroU64::new(target[0].size.0);
        self.use_qemu_nbd(socket);
        let options = ["--shared", "2", "--discard", "unmap", "--cache", cache];
        self.run(
            &[&["--socket", socket, "--export-name", export], &options[..], &[&image]].concat(),
        )
        .map(drop)
    }

    /// Exports a disk read-only, with one of its bitmaps, until its one client has disconnected.
    pub(crate) fn export(
        mut self,
        layers: &[Layer],
        socket: &str,
        export: &str,
        bitmap: Option<&str>,
        cache: CacheMode,
    ) -> Result<()> {
        let image = self.pass_chain(layers, FileAccess::ReadOnly)?;
        let cache = cache.as_str();
        self.copy_bytes = NonZeroU64::new(layers[0].size.0);
        self.use_qemu_nbd(socket);

        let mut arguments = vec!["--read-only", "--socket", socket, "--export-name", export];
        arguments.extend(["--cache", cache, &image]);
        if let Some(bitmap) = bitmap {
            arguments.extend(["--bitmap", bitmap]);
        }
        self.run(&arguments).map(drop)
    }

    /// Exports a disk read-only to one client after another, until the worker is cancelled.
    pub(crate) fn export_until_cancelled(mut self, layers: &[Layer], socket: &str) -> Result<()> {
        let image = self.pass_chain(layers, FileAccess::ReadOnly)?;
        self.copy_bytes = NonZeroU64::new(layers[0].size.0);
        self.use_qemu_nbd(socket);
        self.run(&["--read-only", "--persistent", "--socket", socket, &image]).map(drop)
    }

    /// Selects qemu-nbd as the program, and lets it create `socket`.
    fn use_qemu_nbd(&mut self, socket: &str) {
        if let Some(dir) = Path::new(socket).parent() {
            self.program = Program::QemuNbd { socket_dir: dir.to_path_buf() };
        }
    }

    /// Returns the information on the top layer.
    fn info(mut self, layers: &[Layer]) -> Result<Value> {
        let image = self.pass_chain(&layers[..1], FileAccess::ReadOnly)?;
        let output = self.run(&["info", "--output=json", &image])?;
        // Warnings can precede the JSON.
        let json_start = output.find("{\n").unwrap_or(0);
        serde_json::from_str(&output[json_start..]).map_err(|error| self.failed(error))
    }

    /// Changes the snapshots or bitmaps of the top layer, and syncs its file.
    fn edit(mut self, layers: &[Layer], edit: ImageEdit<'_>) -> Result<()> {
        let image = self.pass_chain(&layers[..1], FileAccess::ReadWrite)?;
        let image = image.as_str();
        let arguments = match edit {
            ImageEdit::AddBitmap(name) => ["bitmap", "--add", image, name],
            ImageEdit::RemoveBitmap(name) => ["bitmap", "--remove", image, name],
            ImageEdit::TakeSnapshot(name) => ["snapshot", "-c", name, image],
            ImageEdit::ApplySnapshot(name) => ["snapshot", "-a", name, image],
            ImageEdit::DeleteSnapshot(name) => ["snapshot", "-d", name, image],
        };
        self.run(&arguments)?;
        layers[0].file.sync_all().map_err(|error| self.failed(error))
    }

    /// Grows a volume. qemu-img refuses to shrink it, or to touch one that QEMU has open.
    fn grow(mut self, layers: &[Layer], size: ByteSize) -> Result<()> {
        let image = self.pass_chain(layers, FileAccess::ReadWrite)?;
        self.run(&["resize", "-q", &image, &size.0.to_string()]).map(drop)
    }

    /// Returns how many bytes a copy needs.
    fn measure(mut self, layers: &[Layer]) -> Result<u64> {
        let image = self.pass_chain(layers, FileAccess::ReadOnly)?;
        let output = self.run(&["measure", "--output=json", TARGET_FORMAT, "qcow2", &image])?;
        let measurement: Value = serde_json::from_str(&output).unwrap_or_default();
        Ok(measurement["required"].as_u64().unwrap_or(layers[0].size.0))
    }

    /// Checks the tables of a qcow2 image, which also finds a truncated one.
    fn check(mut self, layers: &[Layer]) -> Result<()> {
        let image = self.pass_chain(layers, FileAccess::ReadOnly)?;
        let exit = self.run_confined(&["check", "-q", &image])?;
        if !matches!(exit.code, Some(0 | ONLY_LEAKS)) {
            let first_line = exit.output.lines().next().unwrap_or_default();
            fail!(Invalid, "{} is damaged or incomplete: {}", self.subject, first_line);
        }
        Ok(())
    }

    /// Lets the program inherit a file, and returns the path under which the program finds it.
    fn pass_file(&mut self, file: &File, access: FileAccess) -> Result<String> {
        // Unlike the original, the duplicate stays open across exec.
        let duplicate = rustix::io::dup(file).map_err(|error| self.failed(error))?;
        let path = format!("/proc/self/fd/{}", duplicate.as_raw_fd());
        self.files.push((duplicate, access));
        Ok(path)
    }

    /// Lets the program inherit an NBD connection, and returns the `json:` file name of an export.
    fn pass_export(&mut self, connection: OwnedFd, export: &str) -> Result<String> {
        let inherited = rustix::io::dup(connection).map_err(|error| self.failed(error))?;
        let server = json!({"type": "fd", "str": inherited.as_raw_fd().to_string()});
        let image =
            json!({"driver": "raw", "file": {"driver": "nbd", "server": server, "export": export}});
        self.connection = Some(inherited);
        Ok(format!("json:{image}"))
    }

    /// Passes the layers of a chain to the program, and returns the chain's `json:` file name.
    /// The backing files are always read-only.
    fn pass_chain(&mut self, layers: &[Layer], top_access: FileAccess) -> Result<String> {
        // The description of a layer contains that of its backing file, so start at the bottom.
        let mut below = Value::Null;
        for (depth, layer) in layers.iter().enumerate().rev() {
            let access = if depth == 0 { top_access } else { FileAccess::ReadOnly };
            let file = self.pass_source(layer, access)?;
            below = match layer.format {
                ImageFormat::Qcow2 => json!({"driver": "qcow2", "file": file, "backing": below}),
                ImageFormat::Raw | ImageFormat::Iso | ImageFormat::Rootfs => {
                    json!({"driver": "raw", "file": file})
                }
            };
        }
        Ok(format!("json:{below}"))
    }

    /// Passes the source of a layer to the program, and returns the options of its node.
    fn pass_source(&mut self, layer: &Layer, access: FileAccess) -> Result<Value> {
        let driver = match &layer.source {
            DiskSource::File(_) => "file",
            DiskSource::Block(_) => "host_device",
            DiskSource::Rbd(RbdImage { pool, name, user, .. }) => {
                self.resolves_names = true;
                let conf = self.pass_file(&layer.file, FileAccess::ReadOnly)?;
                let node = json!({"driver": "rbd", "pool": pool, "image": name, "user": user, "conf": conf});
                return Ok(node);
            }
        };
        Ok(json!({"driver": driver, "filename": self.pass_file(&layer.file, access)?}))
    }

    /// Runs the program, and returns its output if it succeeds.
    fn run(&self, arguments: &[&str]) -> Result<String> {
        let Exit { code, output } = self.run_confined(arguments)?;
        if code == Some(0) {
            return Ok(output);
        }
        if output.contains("No space left") {
            fail!(
                Failed,
                "{path} cannot be written, because its storage is full",
                path = self.subject
            );
        }
        if code.is_none() {
            fail!(Failed, "qemu-img was killed while it worked on {}", self.subject);
        }

        // Skip the quoted `json:` file name that can precede the reason.
        let reason = output.rsplit("}': ").next().unwrap_or_default();
        Err(self.failed(reason.trim().replace('\n', " ")))
    }

    fn failed(&self, why: impl ToString) -> VmError {
        let why = format!("{:.OUTPUT_BYTES_MAX$}", why.to_string());
        VmErrorKind::Failed.error(format_args!("qemu-img failed on {}: {why}", self.subject))
    }
}
