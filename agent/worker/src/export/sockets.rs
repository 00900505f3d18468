//! The Unix sockets for the data of a migration or a backup.
//!
//! In a migration, the source's worker listens for its QEMU, and the target's worker connects to
//! its QEMU or qemu-nbd. Each worker passes the connection to its agent, which has no access to the
//! sockets. The two agents relay the data between the hosts.
//!
//! There is one socket for each `DataChannel`: `Memory` has QEMU's migration stream, `Mirror` has
//! the disks that QEMU has open, and `Copy` has a disk that qemu-nbd serves.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::os::fd::AsFd as _;
use std::os::unix::fs::{DirBuilderExt as _, chown};
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use peerage_engines::MigrationParameters;
use peerage_guest::vm::{DataChannel, MigrationId, VmEvent};
use peerage_vm::Result;
use peerage_vm::host::capabilities::QemuUser;
use peerage_vm::render::incoming_xml;
use peerage_vm::spec::VmSpec;
use rustix::net::sockopt::socket_peercred;
use rustix::process::Pid;

use crate::channel::Channel;
use crate::error::AtPath as _;
use crate::libvirt::qemu_pid;
use crate::state::{SEED, StateDir};
use crate::system::selinux;
use crate::worker::{Worker, is_plain_name};

/// How long `qemu-nbd` may take to listen, and how often that is tried.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(30);
const CONNECT_INTERVAL: Duration = Duration::from_millis(10);

/// The longest name of a VM that fits into the path of a socket.
const NAME_BYTES_MAX: usize = 63;

/// The paths of one operation's sockets.
#[derive(Clone)]
pub(crate) struct Sockets {
    pub(crate) dir: String,
    vm_name: String,
}

impl Sockets {
    pub(crate) fn new(worker: &Worker, id: &MigrationId, vm_name: &str) -> Self {
        Self::in_dir(&format!("{}/mig{id:.6}", worker.system.runtime_dir()), vm_name)
    }

    pub(crate) fn in_dir(dir: &str, vm_name: &str) -> Self {
        Self { dir: dir.to_owned(), vm_name: vm_name.to_owned() }
    }

    /// Returns the sockets on which the source's QEMU listens, in a directory that it may own.
    pub(crate) fn for_changes(&self) -> Self {
        Self::in_dir(&format!("{}c", self.dir), &self.vm_name)
    }

    pub(crate) fn create_dir(&self) -> Result<()> {
        DirBuilder::new().mode(0o711).create(&self.dir).at(&self.dir)
    }

    pub(crate) fn remove_dir(&self) {
        // The directory may not exist. It holds only sockets, and `/run` is empty after a boot.
        let _ = fs::remove_dir_all(&self.dir);
    }

    /// Returns the path of a socket. It has this form because libvirt's AppArmor profile lets a VM
    /// use `/run/libvirt/**/*.tunnelmigrate.dest.NAME`.
    pub(crate) fn path(&self, kind: DataChannel) -> String {
        let is_usable = is_plain_name(&self.vm_name) && self.vm_name.len() <= NAME_BYTES_MAX;
        let name = if is_usable { self.vm_name.as_str() } else { "vm" };
        format!("{}/{}.tunnelmigrate.dest.{}", self.dir, kind as u8, name)
    }

    /// Returns the parameters with which libvirt migrates a VM through these sockets.
    /// `running_spec` is the hardware that the VM runs with, and `disks_to_copy` has disk indexes.
    pub(crate) fn migration_parameters(
        &self,
        state: &StateDir,
        running_spec: &VmSpec,
        disks_to_copy: &BTreeSet<u8>,
    ) -> MigrationParameters {
        let cloud_init_path = state.path(&running_spec.id, SEED);
        let mirrored_disks =
            running_spec.attached_disks().filter(|disk| disks_to_copy.contains(&disk.index));
        MigrationParameters {
            id: running_spec.id.clone(),
            name: running_spec.name.clone(),
            xml: incoming_xml(running_spec, &cloud_init_path),
            memory_socket: self.path(DataChannel::Memory),
            disks_socket: self.path(DataChannel::Mirror),
            disks: mirrored_disks.map(|disk| disk.target()).collect(),
            is_live: true,
        }
    }

    /// Listens on the source's sockets for memory and disks. A thread for each socket passes its
    /// connections to the agent, until the process ends.
    pub(crate) fn spawn_listeners(
        &self,
        channel: &Arc<Channel>,
        qemu_user: QemuUser,
    ) -> Result<()> {
        selinux::label_socket_dir(&self.dir);
        for kind in [DataChannel::Memory, DataChannel::Mirror] {
            let path = self.path(kind);
            let vm_pid = qemu_pid(&self.vm_name);
            let listener = selinux::listen_for_qemu(&path).at(&path)?;
            chown(&path, Some(qemu_user.uid), Some(qemu_user.gid)).at(&path)?;

            let channel = channel.clone();
            thread::spawn(move || pass_connections(&listener, &channel, kind, vm_pid));
        }
        Ok(())
    }

    /// Lets QEMU create its sockets.
    pub(crate) fn give_to_qemu(&self, qemu_user: QemuUser) -> Result<()> {
        selinux::label_socket_dir(&self.dir);
        chown(&self.dir, Some(qemu_user.uid), Some(qemu_user.gid)).at(&self.dir)
    }

    /// Connects to a socket. Returns `None` if that fails, or if the wrong process serves it: QEMU
    /// owns the directory, and could have put a link to another socket there, such as libvirt's.
    pub(crate) fn connect(&self, kind: DataChannel) -> Option<UnixStream> {
        let stream = self.connect_unchecked(kind)?;
        let server_pid = socket_peercred(&stream).ok()?.pid;
        let is_expected = match kind {
            DataChannel::Copy => is_qemu_nbd(server_pid),
            DataChannel::Memory | DataChannel::Mirror | DataChannel::Changes => {
                Some(server_pid) == qemu_pid(&self.vm_name)
            }
        };
        if is_expected { Some(stream) } else { None }
    }

    fn connect_unchecked(&self, kind: DataChannel) -> Option<UnixStream> {
        let deadline = Instant::now() + LISTEN_TIMEOUT;
        loop {
            match UnixStream::connect(self.path(kind)) {
                Ok(stream) => return Some(stream),
                // qemu-nbd may not be listening yet.
                Err(_) if kind == DataChannel::Copy && Instant::now() < deadline => {
                    thread::sleep(CONNECT_INTERVAL)
                }
                Err(_) => return None,
            }
        }
    }
}

/// Passes the connections of trusted clients to the agent and closes all others, until `accept`
/// fails.
fn pass_connections(
    listener: &UnixListener,
    channel: &Channel,
    kind: DataChannel,
    vm_pid: Option<Pid>,
) {
    while let Ok((stream, _address)) = listener.accept() {
        if is_trusted_client(&stream, vm_pid) {
            channel.send_socket(&VmEvent::Stream(kind), stream.as_fd());
        }
    }
}

/// Returns whether the client is known to be root, as libvirt is, or this VM's QEMU. The socket's
/// permissions are not enough, because the QEMUs of other VMs run as the same user.
fn is_trusted_client(stream: &UnixStream, vm_pid: Option<Pid>) -> bool {
    socket_peercred(stream).is_ok_and(|client| client.uid.is_root() || Some(client.pid) == vm_pid)
}

fn is_qemu_nbd(pid: Pid) -> bool {
    let name_path = format!("/proc/{}/comm", pid.as_raw_nonzero());
    fs::read_to_string(name_path).is_ok_and(|name| name == "qemu-nbd\n")
}
