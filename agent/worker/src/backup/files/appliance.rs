//! Runs libguestfs's *appliance*, the small VM whose kernel mounts the guest's file systems.
//!
//! guestfish and its QEMU run in a transient unit, as a dynamic user without a network. They get the
//! disks as read-only NBD exports, and replay a dirty journal into an overlay in their own `/tmp`.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, Permissions};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::thread::{self, Scope};
use std::time::{Duration, Instant, SystemTime};

use peerage_guest::vm::VmErrorKind;
use peerage_helper::program::require_installed;
use peerage_vm::spec::Chain;
use peerage_vm::{Result, fail};

use super::guestfish::{Guestfish, PROGRAM};
use crate::error::{self, AtPath as _, OrLog as _};
use crate::storage::qemu_img::QemuImg;
use crate::storage::volumes;
use crate::worker::Worker;

/// Only root can enter it, because some distributions keep their kernel from other users.
const CACHE_DIR: &str = "/var/cache/peerage-guestfs";

/// How long qemu-nbd may take to listen, and how often that is checked.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(60);
const LISTEN_INTERVAL: Duration = Duration::from_millis(10);

/// The unit's sandbox. A dynamic user also gets a private `/tmp`, and cannot write elsewhere.
const PROPERTIES: [&str; 9] = [
    "Type=exec",
    "DynamicUser=yes",
    "PrivateNetwork=yes",
    "ProtectHome=yes",
    "TemporaryFileSystem=/run:ro /var:ro /mnt:ro /srv:ro",
    "Environment=LIBGUESTFS_BACKEND=direct LIBGUESTFS_PATH=/tmp/appliance LIBGUESTFS_CACHEDIR=/tmp LC_ALL=C",
    "MemoryMax=3G",
    "TimeoutStopSec=2",
    "LogLevelMax=notice",
];

/// Boots the appliance with these disks, and ends it after `work`.
pub(super) fn run(
    worker: &Worker,
    chains: &BTreeMap<u8, Chain>,
    work: impl FnOnce(Guestfish) -> Result<()>,
) -> Result<()> {
    require_installed(PROGRAM).map_err(|why| VmErrorKind::Refused.error(why))?;
    build()?;

    let unit = format!("peerage-guestfs-{:08x}", rand::random::<u32>());
    let dir = format!("/run/{unit}");
    DirBuilder::new().mode(0o700).create(&dir).at(&dir)?;
    let result = thread::scope(|scope| {
        let result = export_disks(scope, worker, chains, &dir).and_then(|()| {
            let result = boot(worker, chains, &unit, &dir).and_then(work);
            // This fails if guestfish has already noticed the end of its input.
            let _ = error::run(&["systemctl", "stop", &unit]);
            result
        });
        // This ends the exports.
        worker.channel.cancel();
        result
    });
    fs::remove_dir_all(&dir).or_log("cannot remove the sockets of guestfish");
    result
}

/// Builds a "fixed appliance" (guestfs-internals(1)) from the host's packages, unless it is up to
/// date. guestfish could do that itself, but could then alter the appliance of later backups.
fn build() -> Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(CACHE_DIR).at(CACHE_DIR)?;
    let inputs = format!("{}/supermin.d", error::run(&[PROGRAM, "get-path"])?.trim());
    let lock = format!("{CACHE_DIR}/lock");
    let output = format!("{CACHE_DIR}/appliance");
    error::run(&[
        "supermin",
        "--build",
        "--if-newer",
        "--copy-kernel",
        "-f",
        "ext2",
        "--lock",
        &lock,
        &inputs,
        "-o",
        &output,
    ])?;

    // The copy has the mode and the time of the host's kernel, with which it would seem outdated.
    let kernel = File::open(format!("{output}/kernel")).at(&output)?;
    kernel.set_permissions(Permissions::from_mode(0o644)).at(&output)?;
    kernel.set_modified(SystemTime::now()).at(&output)?;
    fs::write(format!("{output}/README.fixed"), "").at(&output)
}

/// Exports each disk at `DIR/disks/INDEX`, until the worker is cancelled.
fn export_disks<'s>(
    scope: &'s Scope<'s, '_>,
    worker: &Worker,
    chains: &BTreeMap<u8, Chain>,
    dir: &str,
) -> Result<()> {
    fs::create_dir(format!("{dir}/disks")).at(dir)?;
    for (index, chain) in chains {
        let qemu_img = QemuImg::new(&worker.channel, &chain.volume.path())?;
        let layers = volumes::open(worker, chain)?;
        let socket = format!("{dir}/disks/{index}");
        let server = scope.spawn({
            let socket = socket.clone();
            move || qemu_img.export_until_cancelled(&layers, &socket)
        });

        let deadline = Instant::now() + LISTEN_TIMEOUT;
        while !Path::new(&socket).exists() && Instant::now() < deadline {
            if server.is_finished() {
                server.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
                break;
            }
            thread::sleep(LISTEN_INTERVAL);
        }
        // Other users cannot enter `dir`. The unit gets `disks` as a bind mount.
        fs::set_permissions(&socket, Permissions::from_mode(0o666)).at(&socket)?;
    }
    Ok(())
}

fn boot(worker: &Worker, chains: &BTreeMap<u8, Chain>, unit: &str, dir: &str) -> Result<Guestfish> {
    let stdio = UnixListener::bind(format!("{dir}/stdio")).at(dir)?;
    let stderr = UnixListener::bind(format!("{dir}/stderr")).at(dir)?;
    let mut properties = vec![
        format!("BindReadOnlyPaths={CACHE_DIR}/appliance:/tmp/appliance {dir}/disks:/tmp/disks"),
        format!("StandardInput=file:{dir}/stdio"),
        format!("StandardOutput=file:{dir}/stdio"),
        format!("StandardError=file:{dir}/stderr"),
    ];
    if let Ok(kvm) = fs::metadata("/dev/kvm")
        && kvm.gid() != 0
    {
        properties.push(format!("SupplementaryGroups={}", kvm.gid()));
    }
    let mut argv = vec!["systemd-run", "--quiet", "--collect", "--unit", unit];
    for property in PROPERTIES.into_iter().chain(properties.iter().map(String::as_str)) {
        argv.extend(["--property", property]);
    }
    argv.extend([PROGRAM, "--ro"]);
    error::run(&argv)?;

    let mut guestfish = Guestfish::new(&worker.channel, accept(&stdio)?, accept(&stderr)?)?;
    for index in chains.keys() {
        let server = format!("server:unix:/tmp/disks/{index}");
        guestfish
            .call("add % readonly:true format:raw protocol:nbd %", &[b"", server.as_bytes()])?;
    }
    guestfish.call("run", &[])?;
    Ok(guestfish)
}

/// Returns the unit's connection, which systemd has made before it started the program.
fn accept(listener: &UnixListener) -> Result<UnixStream> {
    listener.set_nonblocking(true).at(PROGRAM)?;
    match listener.accept() {
        Ok((stream, _address)) => Ok(stream),
        Err(_) => fail!(Failed, "guestfish has stopped answering: check the node's journal"),
    }
}
