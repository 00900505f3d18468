//! A Linux container with systemd as PID 1, on which the package can be installed.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::cgroup::Cgroups;
use super::disk::{Disk, Volume};
use super::kit::{HostKit, unique_name};
use crate::agent::{kill_on_parent_exit, wait_with_timeout};
use crate::client::{Client, RequestFailure};
use crate::command::{self, ProcessOutput};
use crate::netlab::Namespace;
use crate::wait::{LATER, SOON, eventually};

/// The data directory of an installed agent.
const DATA: &str = "/var/lib/peerage";

/// The path of the package inside a host.
const PACKAGE: &str = "/srv/peerage.deb";

/// The exit code with which systemd-nspawn reports a reboot.
const REBOOT_EXIT_CODE: i32 = 133;

/// Timeout for a command on a host, in seconds.
const COMMAND_SECONDS: &str = "120";

/// Timeout for a command that runs beside a test, such as a console, in seconds.
const SESSION_SECONDS: &str = "1800";

/// Timeout for a clean shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(60);

/// Number of journal lines printed when a test fails.
const JOURNAL_LINES: &str = "40";

/// The systemd-nspawn options that a host needs in order to run containers and virtual machines
/// itself.
const ENGINE_OPTIONS: [&str; 5] = [
    "--capability=all",
    "--system-call-filter=@keyring",
    "--system-call-filter=bpf",
    "--bind=/dev/fuse",
    "--bind=/dev/net/tun",
];

/// Storage directories of container engines such as Docker. They are bind-mounted from outside,
/// because the engines cannot create overlay mounts on top of the host's root, which is itself an
/// overlay.
const OVERLAY_DIRS: [&str; 3] = ["/var/lib/containers", "/var/lib/docker", "/home"];

/// A host, powered on or off. It is destroyed on drop.
#[derive(Debug)]
pub struct Host {
    name: String,
    machine: String,
    /// The systemd-nspawn process. `init` is the PID of systemd inside it.
    container: Option<Child>,
    init: Option<u32>,
    namespace: Arc<Namespace>,
    groups: Cgroups,
    has_engines: bool,
    writable_kernel_files: &'static str,
    /// The package under test, which is mounted at [`PACKAGE`].
    package: PathBuf,
    volume: Option<Volume>,
    /// Directories that other hosts have too, with their mount points.
    shared: Vec<(Arc<TempDir>, String)>,
    disk: Disk,
    // This field is declared last so that it is dropped last, after everything in the directory has
    // been unmounted.
    home: TempDir,
}

impl Host {
    /// Creates a powered-off host in this network namespace.
    ///
    /// # Panics
    /// If its disk cannot be created.
    pub fn new(kit: &HostKit, name: &str, namespace: Arc<Namespace>) -> Self {
        let home = tempfile::Builder::new().prefix("peerage-host-").tempdir();
        let home = home.expect("a temporary folder can be made");
        let disk = Disk::mount_overlay(kit.image(), home.path());
        fs::write(disk.root().join("etc/hostname"), format!("{name}\n")).expect("a root is ours");
        let machine = unique_name();
        Self {
            name: name.to_owned(),
            container: None,
            init: None,
            namespace,
            groups: Cgroups::new(&machine),
            machine,
            has_engines: kit.has_engines(),
            writable_kernel_files: kit.writable_kernel_files(),
            package: kit.package().canonicalize().expect("the package is there"),
            volume: None,
            shared: Vec::new(),
            disk,
            home,
        }
    }

    /// Puts the agent's data on a separate volume from the next boot on.
    pub fn add_data_volume(&mut self, megabytes: u64) {
        self.volume = Some(Volume::new(self.home.path(), megabytes));
    }

    /// Mounts a directory that other hosts can have too, from the next boot on.
    pub fn add_shared_dir(&mut self, dir: Arc<TempDir>, mount_point: &str) {
        self.shared.push((dir, mount_point.to_owned()));
    }

    /// Returns the host name, which is also the node name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the package under test, as this process can open it.
    pub fn package(&self) -> &Path {
        &self.package
    }

    /// Returns the volume with the agent's data.
    ///
    /// # Panics
    /// If the host has none.
    pub fn volume(&self) -> &Volume {
        self.volume.as_ref().expect("the test gave it one")
    }

    /// Translates a path on the host to one that this process can open.
    pub fn path(&self, path: &str) -> PathBuf {
        self.disk.root().join(path.trim_start_matches('/'))
    }

    /// Powers the host on without waiting for it to boot.
    ///
    /// The host is killed when the calling thread exits, so that thread must outlive it.
    pub fn power_on(&mut self) {
        assert!(self.container.is_none(), "{} is on", self.name);
        let console = fs::File::options().create(true).append(true).open(self.console_log());
        let console = console.expect("a folder of the test can be written");
        // The shell joins the cgroups before it execs systemd-nspawn.
        let enter: Vec<_> =
            self.groups.procs_files().map(|d| format!("echo $$ >{}", d.display())).collect();
        let mut container = Command::new("sh");
        container
            .args(["-c", &format!("{} && exec systemd-nspawn \"$@\"", enter.join(" && ")), "sh"])
            .args(["--quiet", "--boot", "--register=no", "--keep-unit", "--console=pipe"])
            .arg(format!("--machine={}", self.machine))
            .arg(format!("--hostname={}", self.name))
            .arg(format!("--network-namespace-path={}", self.namespace.path()))
            // The host needs this capability to configure the firewall in its network namespace.
            .arg("--capability=CAP_NET_ADMIN")
            .arg(format!("--bind-ro={}:{PACKAGE}", self.package.display()))
            .arg("--directory")
            .arg(self.disk.root());
        if let Some(volume) = &self.volume {
            container.arg(format!("--bind={}:{DATA}", volume.path().display()));
        }
        for (dir, mount_point) in &self.shared {
            container.arg(format!("--bind={}:{mount_point}", dir.path().display()));
        }
        if self.has_engines {
            container
                .env("SYSTEMD_NSPAWN_API_VFS_WRITABLE", self.writable_kernel_files)
                // LXC loads no seccomp filter for a container if its host already has one.
                .env(
                    "SYSTEMD_SECCOMP",
                    if self.writable_kernel_files == "network" { "0" } else { "1" },
                )
                .args(ENGINE_OPTIONS);
            for folder in OVERLAY_DIRS {
                let real = self.home.path().join(folder.replace('/', "-"));
                fs::create_dir_all(&real).expect("a folder of the test can be written");
                container.arg(format!("--bind={}:{folder}", real.display()));
            }
        }
        command::remove_inherited_env(&mut container);
        container
            .env("SYSTEMD_NSPAWN_UNIFIED_HIERARCHY", "1")
            .env("SYSTEMD_NSPAWN_LOCK", "0")
            .stdin(Stdio::null())
            .stdout(console.try_clone().expect("a file clones"))
            .stderr(console);
        kill_on_parent_exit(&mut container);
        self.container = Some(container.spawn().expect("a shell starts"));
    }

    /// Waits until the host has booted.
    ///
    /// # Panics
    /// On timeout.
    pub fn wait_booted(&mut self) {
        let init = eventually(&format!("{} boots", self.name), LATER, || {
            let init = self
                .groups
                .init_pid()
                .filter(|init| process_root(*init).join("run/systemd/private").exists());
            init.ok_or_else(|| fs::read_to_string(self.console_log()).unwrap_or_default())
        });
        self.init = Some(init);
        // This exits with 1 if a unit failed. Each test decides whether that is acceptable.
        self.run(&["systemctl", "is-system-running", "--wait"]);
    }

    /// Reboots the host cleanly, without waiting for it to boot again.
    ///
    /// # Panics
    /// If it does not shut down.
    pub fn reboot(&mut self) {
        self.begin_reboot();
        self.power_on();
    }

    /// Shuts the host down for a reboot. It stays off until [`Self::power_on`].
    ///
    /// # Panics
    /// If it does not shut down.
    pub fn begin_reboot(&mut self) {
        self.run(&["systemctl", "--no-block", "reboot"]).assert_exit(0);
        let ended = self.wait_for_shutdown();
        assert_eq!(ended.code(), Some(REBOOT_EXIT_CODE), "{} went down to boot again", self.name);
    }

    /// Boots the host again if it has shut down to reboot. Returns whether it has.
    ///
    /// # Panics
    /// If it has shut down for another reason.
    pub fn boot_if_rebooting(&mut self) -> bool {
        let container = self.container.as_mut().expect("it is on");
        if container.try_wait().expect("a child can be waited for").is_none() {
            return false;
        }
        assert_eq!(
            self.wait_for_shutdown().code(),
            Some(REBOOT_EXIT_CODE),
            "{} reboots",
            self.name
        );
        self.power_on();
        self.wait_booted();
        true
    }

    /// Returns the host's network namespace.
    pub fn namespace(&self) -> &Namespace {
        &self.namespace
    }

    /// Simulates a power cut: all processes stop at once, and the volume, if any, keeps only synced
    /// data.
    pub fn power_cut(&mut self) {
        // The processes stop before the disk does. A sync that is under way when ext4 is shut down may
        // succeed though its data is lost, and no program outlives a real power cut to see that.
        self.freeze();
        if let Some(volume) = &self.volume {
            volume.cut_power();
        }
        send_signal(self.init.expect("it is up"), Signal::KILL);
        self.thaw();
        self.wait_for_shutdown();
        if let Some(volume) = &mut self.volume {
            volume.remount_after_power_cut();
        }
    }

    /// Waits until a host that its [watchdog](super::Watchdog) has reset is off.
    pub fn wait_for_reset(&mut self) {
        self.thaw();
        self.wait_for_shutdown();
    }

    /// Shuts the host down cleanly, and leaves it off.
    pub fn power_off(&mut self) {
        self.run(&["systemctl", "--no-block", "poweroff"]).assert_exit(0);
        self.wait_for_shutdown();
    }

    pub(super) fn cgroup_dir(&self) -> &Path {
        self.groups.unified_cgroup_dir()
    }

    /// Freezes all processes, like a paused virtual machine.
    pub fn freeze(&self) {
        self.groups.set_frozen(true);
    }

    /// Resumes a frozen host.
    pub fn thaw(&self) {
        self.groups.set_frozen(false);
    }

    /// Runs a command on the host as root.
    pub fn run(&self, command: &[&str]) -> ProcessOutput {
        self.run_with_stdin(command, "")
    }

    /// Like [`Host::run`], with `stdin` as standard input.
    pub fn run_with_stdin(&self, command: &[&str], stdin: &str) -> ProcessOutput {
        ProcessOutput::run(&mut self.command_with_timeout(command, COMMAND_SECONDS), stdin)
    }

    /// Returns a command for the host, which may run for as long as a test does.
    ///
    /// # Panics
    /// If the host is off.
    pub fn command(&self, command: &[&str]) -> Command {
        self.command_with_timeout(command, SESSION_SECONDS)
    }

    fn command_with_timeout(&self, command: &[&str], seconds: &str) -> Command {
        let init = self.init.unwrap_or_else(|| panic!("{} is off", self.name)).to_string();
        let mut enter = Command::new("timeout");
        enter
            .args(["--kill-after=5", seconds, "nsenter", "--all", "--target", &init, "--"])
            .args(command)
            .env_clear()
            .env("PATH", "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")
            .env("LC_ALL", "C.UTF-8")
            .env("DEBIAN_FRONTEND", "noninteractive");
        enter
    }

    /// Runs a shell command, which must succeed, and returns its output.
    #[track_caller]
    pub fn shell(&self, line: &str) -> String {
        self.run(&["sh", "-euc", line]).assert_exit(0).stdout.trim_end().to_owned()
    }

    /// Installs the package, which starts the agent.
    #[track_caller]
    pub fn install(&self) {
        self.run(&["dpkg", "--install", PACKAGE]).assert_exit(0);
    }

    /// Returns a systemd property of the agent's unit.
    #[track_caller]
    pub fn unit_property(&self, property: &str) -> String {
        self.shell(&format!("systemctl show --value --property {property} peerage"))
    }

    /// Returns the agent's PID in this machine's PID namespace.
    #[track_caller]
    pub fn agent_pid(&self) -> u32 {
        let inside = self.unit_property("MainPID");
        let processes = self.groups.pids_in_child_cgroup("payload/system.slice/peerage.service");
        let own = |id: &&u32| {
            let status = fs::read_to_string(format!("/proc/{id}/status")).unwrap_or_default();
            let ids = status.lines().find_map(|line| line.strip_prefix("NSpid:")).unwrap_or("");
            ids.split_whitespace().last() == Some(&inside)
        };
        *processes.iter().find(own).unwrap_or_else(|| panic!("no agent {inside} in {processes:?}"))
    }

    /// Sends the agent a signal.
    pub fn signal_agent(&self, signal: Signal) {
        send_signal(self.agent_pid(), signal);
    }

    /// Returns the journal of the agent's unit since the first boot. `options` are passed to
    /// journalctl.
    pub fn journal(&self, options: &[&str]) -> String {
        let read = ["journalctl", "--unit=peerage", "--no-pager", "--quiet", "--output=cat"];
        self.run(&[&read, options].concat()).stdout
    }

    /// Runs `peerage ARGS` on the host.
    pub fn cli(&self, args: &[&str]) -> ProcessOutput {
        self.run(&[&["peerage"], args].concat())
    }

    /// Returns an API client for the host's agent, as root.
    ///
    /// # Panics
    /// If the host is off.
    pub fn client(&self) -> Client {
        let init = self.init.unwrap_or_else(|| panic!("{} is off", self.name));
        Client::new(process_root(init).join("run/peerage/peerage.sock"))
    }

    /// Waits until the agent responds.
    #[track_caller]
    pub fn wait_ready(&self) {
        let client = self.client();
        eventually(&format!("{} answers", self.name), SOON, || client.get("status"));
    }

    /// Returns the state of a member as seen by this host's agent, or an empty string if it is
    /// unknown.
    pub fn state_of(&self, name: &str) -> String {
        let members = self.client().get("members").unwrap_or_default();
        let members = members.as_array().map(Vec::as_slice).unwrap_or_default();
        let member = members.iter().find(|member| member["name"] == name);
        member.and_then(|member| member["state"].as_str()).unwrap_or_default().to_owned()
    }

    /// Sets fields of a document, and returns once they are on the host's disk.
    ///
    /// # Errors
    /// If the request fails.
    pub fn set_fields(&self, path: &str, fields: Value) -> Result<Value, RequestFailure> {
        self.client().patch(&format!("settings/{path}"), &json!({ "set": fields }))
    }

    /// Returns the fields of a document, or `null` if it does not exist or the agent does not
    /// respond.
    pub fn document_fields(&self, path: &str) -> Value {
        let document = self.client().get(&format!("settings/{path}"));
        document.map(|document| document["fields"].clone()).unwrap_or_default()
    }

    /// Returns the events that the agent retains, oldest first.
    #[track_caller]
    pub fn events(&self) -> Vec<Value> {
        let stdout = self.cli(&["events", "--json"]).assert_exit(0).stdout;
        stdout.lines().map(|line| serde_json::from_str(line).expect("an event is JSON")).collect()
    }

    /// Returns the messages of the events of this kind about `node`.
    #[track_caller]
    pub fn event_messages(&self, kind: &str, node: &str) -> Vec<String> {
        let events = self.events().into_iter();
        let events = events.filter(|event| event["kind"] == kind && event["node"] == node);
        events.map(|event| event["message"].as_str().unwrap_or_default().to_owned()).collect()
    }

    /// Waits until the container has exited, and returns its exit status.
    fn wait_for_shutdown(&mut self) -> ExitStatus {
        self.init = None;
        let mut container = self.container.take().expect("it is on");
        let ended = wait_with_timeout(&mut container, SHUTDOWN_TIMEOUT);
        ended.unwrap_or_else(|| {
            kill_container(&mut container);
            panic!("{} did not go down: {:?}", self.name, fs::read_to_string(self.console_log()))
        })
    }

    fn console_log(&self) -> PathBuf {
        self.home.path().join("console.log")
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if thread::panicking() && self.init.is_some() {
            let journal = self.journal(&["--lines", JOURNAL_LINES, "--output=short-precise"]);
            eprintln!("--- the journal of {}:\n{journal}", self.name);
            eprint!("{}", self.run(&["sh", "-c", "tail -vn 5 /var/log/libvirt/qemu/*.log"]).stdout);
            let leases = "test -d /run/peerage-failover && sanlock client status \
                && journalctl -q -n 40 _COMM=peerage | grep -v 'certificate'";
            eprint!("{}", self.run(&["sh", "-c", leases]).stdout);
        }
        if let Some(init) = self.init.take() {
            let id = i32::try_from(init).ok().and_then(Pid::from_raw);
            let _ = id.map(|id| kill_process(id, Signal::KILL));
        }
        if let Some(mut container) = self.container.take() {
            kill_container(&mut container);
        }
        // Remove the mount propagation directory that systemd-nspawn leaves behind.
        let _ = fs::remove_dir_all(format!("/run/systemd/nspawn/propagate/{}", self.machine));
    }
}

fn kill_container(container: &mut Child) {
    let _ = container.kill();
    let _ = container.wait();
}

/// Returns the root directory as seen by `process`.
fn process_root(process: u32) -> PathBuf {
    Path::new("/proc").join(process.to_string()).join("root")
}

fn send_signal(process: u32, signal: Signal) {
    let id = i32::try_from(process).ok().and_then(Pid::from_raw).expect("a process has an id");
    kill_process(id, signal).expect("a process of ours takes signals");
}
