//! Test helpers for VMs and containers that run in real engines such as Docker and libvirt, on a
//! host created by [`HostKit::with_engines`](super::HostKit::with_engines).

use serde_json::Value;

use super::host::Host;
use crate::wait::{LATER, until};

/// A real VM or container engine, with shell commands that manage its test guest without going
/// through the agent.
#[derive(Debug, Clone, Copy)]
pub struct RealEngine {
    /// The engine's name.
    pub name: &'static str,
    /// The guest's name as the agent reports it.
    pub guest: &'static str,
    /// The shell command that creates and starts the guest.
    pub create: &'static str,
    /// The shell command that prints the PID of the guest's init process.
    pub pid: &'static str,
    /// The shell command that prints the guest's ID and its state as the engine reports it.
    pub id_and_state: &'static str,
}

/// A shell function that runs a command as the user ada, who has a rootless Podman.
const AS_ADA: &str = "ada() { systemd-run -q --pipe --wait --uid=ada -p KillMode=process -E XDG_RUNTIME_DIR=/run/user/1000 \"$@\"; }";

/// All engines that can run inside a container host.
pub const ENGINES: [RealEngine; 7] = [
    RealEngine {
        name: "docker",
        guest: "one",
        create: "docker import /srv/box.tar box && docker run -d --name one box /sbin/init",
        pid: "docker inspect -f '{{.State.Pid}}' one",
        id_and_state: "docker inspect -f '{{.Id}} {{.State.Status}}' one",
    },
    RealEngine {
        name: "podman",
        guest: "one",
        create: "podman import -q /srv/box.tar box && podman run -d --name one box /sbin/init",
        pid: "podman inspect -f '{{.State.Pid}}' one",
        id_and_state: "podman inspect -f '{{.Id}} {{.State.Status}}' one",
    },
    RealEngine {
        name: "podman",
        guest: "one@ada",
        create: "useradd -m -u 1000 ada && loginctl enable-linger ada && systemctl start user@1000 && \
               ada systemctl --user start podman.socket && ada podman import -q /srv/box.tar box && \
               ada podman run -d --network none --name one box /sbin/init",
        pid: "ada podman inspect -f '{{.State.Pid}}' one",
        id_and_state: "ada podman inspect -f '{{.Id}} {{.State.Status}}' one",
    },
    RealEngine {
        name: "libvirt",
        guest: "one",
        create: "echo \"<domain type='qemu'><name>one</name><memory unit='MiB'>32</memory><os><type>hvm</type></os>\
               <features><acpi/></features><devices><interface type='user'><mac address='52:54:00:00:00:07'/>\
               <rom enabled='no'/></interface></devices></domain>\" >/run/one.xml && virsh define /run/one.xml && virsh start one",
        pid: "cat /run/libvirt/qemu/one.pid",
        id_and_state: "echo $(virsh domuuid one) $(virsh domstate one)",
    },
    RealEngine {
        name: "lxc",
        guest: "one",
        create: "mkdir -m 770 /var/lib/lxc/one && printf 'lxc.rootfs.path = /srv/box\\nlxc.net.0.type = empty\\n\
               lxc.apparmor.profile = unconfined\\n' >/var/lib/lxc/one/config && lxc-start one",
        pid: "lxc-info -Hp one",
        id_and_state: "echo one $(lxc-info -Hs one)",
    },
    RealEngine {
        name: "machined",
        guest: "one",
        create: "cp -a /srv/box /var/lib/machines/one && machinectl start one",
        pid: "machinectl show --value -p Leader one",
        id_and_state: "echo one $(machinectl show --value -p State one)",
    },
    RealEngine {
        name: "incus",
        guest: "i",
        create: "export HOME=/root && cd /run && lxc storage create own dir && lxc profile device add default root disk path=/ pool=own && \
               printf 'architecture: %s\\ncreation_date: 1\\n' $(uname -m) >metadata.yaml && tar -cf meta.tar metadata.yaml && \
               lxc image import meta.tar /srv/box.tar --alias box && lxc launch box i -c security.privileged=true",
        pid: "HOME=/root lxc list -f csv -c p i",
        id_and_state: "echo i $(HOME=/root lxc list -f csv -c s i)",
    },
];

impl Host {
    /// Runs one of the shell commands of a [`RealEngine`] on this host, and returns its output.
    #[track_caller]
    pub fn run_engine_command(&self, line: &str) -> String {
        self.shell(&format!("{AS_ADA}; {line}"))
    }

    /// Waits until the container's init has installed its signal handlers and is sleeping. The
    /// kernel drops signals that a PID 1 does not handle yet (pid_namespaces(7)).
    #[track_caller]
    pub fn wait_for_signal_handlers(&self, engine: RealEngine) {
        let sleeps =
            || self.run_engine_command(&format!("pgrep -c -x -P $({}) sleep || true", engine.pid));
        until("its first process takes signals", LATER, sleeps, |count| count == "1");
    }

    /// Lets the agent list, start and stop the guests of all engines.
    #[track_caller]
    pub fn allow_guest_control(&self) {
        let all = "['docker', 'podman', 'libvirt', 'incus', 'lxc', 'machined']";
        self.shell(&format!("printf \"[guests]\\npower = {all}\\n\" >>/etc/peerage/helper.toml"));
    }

    /// Returns a guest as listed by this host's agent, or null if it is not listed.
    pub fn find_guest(&self, engine: &str, name: &str) -> Value {
        let listed = self.client().get(&format!("guests?target=engine:{engine}+name:{name}"));
        listed.unwrap_or_default()[0].clone()
    }

    /// Waits until a guest, as listed by this host's agent, satisfies the predicate.
    #[track_caller]
    pub fn wait_for_guest(
        &self,
        engine: &str,
        name: &str,
        predicate: impl Fn(&Value) -> bool,
    ) -> Value {
        until(
            &format!("{} shows {engine}:{name} so", self.name()),
            LATER,
            || self.find_guest(engine, name),
            predicate,
        )
    }
}
