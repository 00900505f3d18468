//! Runs qemu-img and qemu-nbd on files that are already open.
//!
//! It is given each format and backing file, so it probes nothing. Another host could still change a
//! header after its inspection, so Landlock, where the kernel has it, denies all other files.

use std::fs::File;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use landlock::{
    ABI, Access as _, AccessFs, PathBeneath, Ruleset, RulesetAttr as _, RulesetCreatedAttr as _,
    RulesetError, path_beneath_rules,
};
use peerage_base::process::Runner;
use peerage_guest::vm::{ByteSize, ImageFormat, VmError, VmErrorKind};
use peerage_helper::program::{clean_command, require_installed};
use peerage_vm::{Result, fail};
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::timeout;

use super::chain::Layer;
use crate::channel::{Channel, cancelled};

/// A backstop for a copy of many terabytes. A job can be cancelled before that.
const TIMEOUT: Duration = Duration::from_secs(7 * 24 * 3600);
const CANCEL_INTERVAL: Duration = Duration::from_millis(50);

/// qemu-img reports only each percent of a copy. That may take as long as it does at this rate, in
/// addition to the stall timeout.
const COPY_BYTES_PER_S_MIN: u64 = 2 << 20;

/// Progress lines such as `    (42.00/100%)` end with a carriage return, and have about this length.
const PROGRESS_BYTES: u64 = 16;
const OUTPUT_BYTES_MAX: usize = 400;

/// The most output that is read. The information on an image lists its snapshots.
const READ_BYTES_MAX: usize = 1 << 20;

/// What any program needs to start.
const SYSTEM_PATHS: [&str; 6] =
    ["/usr", "/bin", "/lib", "/lib64", "/etc/ld.so.cache", "/dev/urandom"];

/// The exit code of `qemu-img check` for leaked clusters, which only waste space.
const ONLY_LEAKS: i32 = 3;

/// One run of qemu-img.
pub(crate) struct QemuImg {
    channel: Arc<Channel>,
    /// The descriptors that it inherits, and whether it may write to each.
    files: Vec<(OwnedFd, bool)>,
    /// The file that an error is about.
    subject: String,
    /// The bytes that 100 % stand for.
    total: u64,
    /// How long it may print nothing.
    stall_timeout: Duration,
    /// The directory of its socket, if the program is qemu-nbd instead.
    socket_dir: Option<PathBuf>,
    /// A connection that it inherits.
    connection: Option<OwnedFd>,
}

impl QemuImg {
    pub(crate) fn new(channel: &Arc<Channel>, subject: &str) -> Result<Self> {
        require_installed("qemu-img").map_err(|why| VmErrorKind::Refused.error(why))?;
        Ok(Self {
            channel: channel.clone(),
            files: Vec::new(),
            subject: subject.to_owned(),
            total: 0,
            stall_timeout: TIMEOUT,
            socket_dir: None,
            connection: None,
        })
    }

    /// Formats an empty file as qcow2.
    pub(crate) fn create(
        mut self,
        file: &File,
        size: ByteSize,
        backing: Option<(&str, ImageFormat)>,
    ) -> Result<()> {
        let path = self.pass(file, true)?;
        let size = size.0.to_string();
        let mut arguments = vec!["create", "-q", "-f", "qcow2"];
        arguments.extend(
            backing
                .into_iter()
                .flat_map(|(name, format)| ["-u", "-b", name, "-F", format.as_str()]),
        );
        self.run(&[&arguments[..], &[&path, &size]].concat()).map(drop)
    }

    /// Copies to a volume that reads as zeros.
    pub(crate) fn convert(
        mut self,
        source: &[Layer],
        target: &[Layer],
        is_direct: bool,
        stall_timeout: Duration,
    ) -> Result<()> {
        let from = self.describe(source, false)?;
        let to = self.describe(target, true)?;
        let format = target[0].format.as_str();
        let cache = if is_direct { "none" } else { "writeback" };
        self.total = source[0].size.0;
        self.stall_timeout =
            stall_timeout + Duration::from_secs(self.total / 100 / COPY_BYTES_PER_S_MIN);
        self.run(&[
            "convert",
            "-p",
            "-n",
            "--target-is-zero",
            "-t",
            cache,
            "-O",
            format,
            &from,
            &to,
        ])
        .map(drop)
    }

    /// Copies a disk to the NBD export at the other end of `connection`, which reads as zeros.
    pub(crate) fn send(
        mut self,
        source: &[Layer],
        connection: OwnedFd,
        export: &str,
    ) -> Result<()> {
        let from = self.describe(source, false)?;
        let inherited = rustix::io::dup(connection).map_err(|error| self.failed(error))?;
        let server = json!({"type": "fd", "str": inherited.as_raw_fd().to_string()});
        let to =
            json!({"driver": "raw", "file": {"driver": "nbd", "server": server, "export": export}});
        (self.total, self.connection) = (source[0].size.0, Some(inherited));
        self.run(&[
            "convert",
            "-p",
            "-n",
            "-W",
            "--target-is-zero",
            "-t",
            "writeback",
            "-O",
            "raw",
            &from,
            &format!("json:{to}"),
        ])
        .map(drop)
    }

    /// Exports a volume on a socket, until its one client has disconnected.
    pub(crate) fn receive(
        mut self,
        target: &[Layer],
        socket: &str,
        export: &str,
        is_direct: bool,
    ) -> Result<()> {
        let image = self.describe(target, true)?;
        let cache = if is_direct { "none" } else { "writeback" };
        (self.total, self.socket_dir) =
            (target[0].size.0, Path::new(socket).parent().map(Into::into));
        self.run(&["--socket", socket, "--export-name", export, "--cache", cache, &image]).map(drop)
    }

    /// Exports a disk read-only, with one of its bitmaps, until its one client has disconnected.
    pub(crate) fn export(
        mut self,
        layers: &[Layer],
        socket: &str,
        export: &str,
        bitmap: Option<&str>,
        is_direct: bool,
    ) -> Result<()> {
        let image = self.describe(layers, false)?;
        let cache = if is_direct { "none" } else { "writeback" };
        (self.total, self.socket_dir) =
            (layers[0].size.0, Path::new(socket).parent().map(Into::into));
        let mut arguments = vec![
            "--read-only",
            "--socket",
            socket,
            "--export-name",
            export,
            "--cache",
            cache,
            &image,
        ];
        arguments.extend(bitmap.into_iter().flat_map(|it| ["--bitmap", it]));
        self.run(&arguments).map(drop)
    }

    /// Returns the information on the top layer.
    pub(crate) fn info(mut self, layers: &[Layer]) -> Result<Value> {
        let image = self.describe(&layers[..1], false)?;
        let output = self.run(&["info", "--output=json", &image])?;
        // Warnings can precede it.
        serde_json::from_str(&output[output.find("{\n").unwrap_or(0)..])
            .map_err(|error| self.failed(error))
    }

    /// Changes the snapshots or bitmaps of the top layer, whose name goes between the arguments.
    pub(crate) fn edit(mut self, layers: &[Layer], before: &[&str], after: &[&str]) -> Result<()> {
        let image = self.describe(&layers[..1], true)?;
        self.run(&[before, &[&image], after].concat())?;
        layers[0].file.sync_all().map_err(|error| self.failed(error))
    }

    /// Grows a volume. qemu-img refuses to shrink it, or to touch one that QEMU has open.
    pub(crate) fn grow(mut self, layers: &[Layer], size: ByteSize) -> Result<()> {
        let image = self.describe(layers, true)?;
        self.run(&["resize", "-q", &image, &size.0.to_string()]).map(drop)
    }

    /// Returns how many bytes a copy needs.
    pub(crate) fn measure(mut self, layers: &[Layer]) -> Result<u64> {
        let image = self.describe(layers, false)?;
        let output = self.run(&["measure", "--output=json", "-O", "qcow2", &image])?;
        Ok(serde_json::from_str::<Value>(&output).unwrap_or_default()["required"]
            .as_u64()
            .unwrap_or(layers[0].size.0))
    }

    /// Checks the tables of a qcow2 image, which also finds a truncated one.
    pub(crate) fn check(mut self, layers: &[Layer]) -> Result<()> {
        let image = self.describe(layers, false)?;
        match self.run_confined(&["check", "-q", &image])? {
            (Some(0 | ONLY_LEAKS), _) => Ok(()),
            (_, output) => fail!(
                Invalid,
                "{} is damaged or incomplete: {}",
                self.subject,
                output.lines().next().unwrap_or_default()
            ),
        }
    }

    /// Returns the path under which qemu-img finds a file.
    fn pass(&mut self, file: &File, is_writable: bool) -> Result<String> {
        // Unlike the original, the duplicate stays open across exec.
        let duplicate = rustix::io::dup(file).map_err(|error| self.failed(error))?;
        let path = format!("/proc/self/fd/{}", duplicate.as_raw_fd());
        self.files.push((duplicate, is_writable));
        Ok(path)
    }

    /// Returns the `json:` name of a chain.
    fn describe(&mut self, layers: &[Layer], is_writable: bool) -> Result<String> {
        let mut below = Value::Null;
        for (depth, layer) in layers.iter().enumerate().rev() {
            let is_file = layer.file.metadata().map_err(|error| self.failed(error))?.is_file();
            let filename = self.pass(&layer.file, is_writable && depth == 0)?;
            let file = json!({"driver": if is_file { "file" } else { "host_device" }, "filename": filename});
            below = match layer.format {
                ImageFormat::Qcow2 => json!({"driver": "qcow2", "file": file, "backing": below}),
                ImageFormat::Raw | ImageFormat::Iso => json!({"driver": "raw", "file": file}),
            };
        }
        Ok(format!("json:{below}"))
    }

    fn run(&self, arguments: &[&str]) -> Result<String> {
        match self.run_confined(arguments)? {
            (Some(0), output) => Ok(output),
            (_, output) if output.contains("No space left") => {
                fail!(
                    Failed,
                    "{path} cannot be written, because its storage is full",
                    path = self.subject
                )
            }
            (None, _) => fail!(Failed, "qemu-img was killed while it worked on {}", self.subject),
            (_, output) => Err(self.failed(
                output.rsplit("}': ").next().unwrap_or_default().trim().replace('\n', " "),
            )),
        }
    }

    /// Returns the exit code and the output. Landlock binds a thread and the processes it starts.
    fn run_confined(&self, arguments: &[&str]) -> Result<(Option<i32>, String)> {
        let run = || {
            self.restrict_thread().map_err(|error| self.failed(error))?;
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.map_err(|error| self.failed(error))?.block_on(self.supervise(arguments))
        };
        thread::scope(|scope| scope.spawn(run).join())
            .unwrap_or_else(|it| std::panic::resume_unwind(it))
    }

    fn restrict_thread(&self) -> std::result::Result<(), RulesetError> {
        let rules = Ruleset::default().handle_access(AccessFs::from_all(ABI::V3))?.create()?;
        let mut rules =
            rules.add_rules(path_beneath_rules(SYSTEM_PATHS, AccessFs::from_read(ABI::V3)))?;
        // QEMU probes for OFD locks on it.
        rules = rules.add_rules(path_beneath_rules(
            ["/dev/null"],
            AccessFs::ReadFile | AccessFs::WriteFile,
        ))?;
        rules = rules.add_rules(path_beneath_rules(
            &self.socket_dir,
            AccessFs::MakeSock | AccessFs::RemoveFile,
        ))?;
        for (file, is_writable) in &self.files {
            let access = match is_writable {
                true => AccessFs::ReadFile | AccessFs::WriteFile | AccessFs::Truncate,
                false => AccessFs::ReadFile.into(),
            };
            rules = rules.add_rule(PathBeneath::new(file, access))?;
        }
        rules.restrict_self().map(drop)
    }

    async fn supervise(&self, arguments: &[&str]) -> Result<(Option<i32>, String)> {
        let mut command =
            clean_command(if self.socket_dir.is_some() { "qemu-nbd" } else { "qemu-img" });
        command.args(arguments);
        let output = Arc::new(Mutex::new(String::new()));
        let text = output.clone();
        let channel = self.channel.clone();
        let total = self.total;
        let (has_printed, mut prints) = watch::channel(());
        let printed = has_printed.clone();
        let running = Runner::new(command, TIMEOUT).stream_lines(PROGRESS_BYTES, move |part| {
            printed.send_replace(());
            let mut text = text.lock().unwrap_or_else(PoisonError::into_inner);
            if text.len() < if total > 0 { OUTPUT_BYTES_MAX * 8 } else { READ_BYTES_MAX } {
                *text += &String::from_utf8_lossy(part);
            }
            if total > 0
                && let Some((before, after)) = text.split_once("/100%)\r")
                && let Some((before, percent)) = before.rsplit_once('(')
            {
                channel.progress(
                    (percent.parse().unwrap_or(0.0) / 100.0 * total as f64) as u64,
                    total,
                );
                *text = format!("{}{after}", before.trim_end());
            }
        });
        let cancellation = async {
            while self.channel.check_cancelled().is_ok() {
                tokio::time::sleep(CANCEL_INTERVAL).await;
            }
        };
        let stall = async { while timeout(self.stall_timeout, prints.changed()).await.is_ok() {} };
        let status = tokio::select! {
            status = running => status.map_err(|error| self.failed(error))?,
            // Only a copy is interrupted: its target is deleted anyway.
            () = cancellation, if total > 0 => return Err(cancelled()),
            () = stall => fail!(
                Failed,
                "the copy to {} made no progress for {} s: check its storage, and that of the source",
                self.subject,
                self.stall_timeout.as_secs()
            ),
        };
        Ok((status.code(), output.lock().unwrap_or_else(PoisonError::into_inner).clone()))
    }

    fn failed(&self, why: impl ToString) -> VmError {
        let why = format!("{:.OUTPUT_BYTES_MAX$}", why.to_string());
        VmErrorKind::Failed.error(format_args!("qemu-img failed on {}: {why}", self.subject))
    }
}
