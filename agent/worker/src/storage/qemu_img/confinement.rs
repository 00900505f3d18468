//! Confines qemu-img and qemu-nbd with Landlock, so that an image cannot lead them to other files.

use landlock::{
    ABI, Access as _, AccessFs, PathBeneath, Ruleset, RulesetAttr as _, RulesetCreatedAttr as _,
    RulesetError, path_beneath_rules,
};
use peerage_vm::Result;

use super::{Exit, FileAccess, Program, QemuImg};
use crate::worker::on_own_thread;

/// What any program needs to start.
pub(crate) const SYSTEM_PATHS: [&str; 6] =
    ["/usr", "/bin", "/lib", "/lib64", "/etc/ld.so.cache", "/dev/urandom"];

/// What the C library needs to resolve a host name.
const RESOLVER_PATHS: [&str; 5] =
    ["/etc/gai.conf", "/etc/host.conf", "/etc/hosts", "/etc/nsswitch.conf", "/etc/resolv.conf"];

impl QemuImg {
    /// Runs the program under Landlock. Landlock binds a thread and the processes that it starts,
    /// so the program is started from a thread of its own.
    pub(super) fn run_confined(&self, arguments: &[&str]) -> Result<Exit> {
        on_own_thread(|| {
            self.restrict_thread().map_err(|error| self.failed(error))?;
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .map_err(|error| self.failed(error))?;
            runtime.block_on(self.supervise(arguments))
        })
    }

    /// Limits this thread to the system's files, the socket directory and the passed files.
    fn restrict_thread(&self) -> std::result::Result<(), RulesetError> {
        let rules = Ruleset::default().handle_access(AccessFs::from_all(ABI::V3))?.create()?;
        let mut rules =
            rules.add_rules(path_beneath_rules(SYSTEM_PATHS, AccessFs::from_read(ABI::V3)))?;
        // QEMU probes for OFD locks on /dev/null.
        let read_write = AccessFs::ReadFile | AccessFs::WriteFile;
        rules = rules.add_rules(path_beneath_rules(["/dev/null"], read_write))?;
        if self.resolves_names {
            rules = rules.add_rules(path_beneath_rules(RESOLVER_PATHS, AccessFs::ReadFile))?;
        }
        if let Program::QemuNbd { socket_dir } = &self.program {
            let rights = AccessFs::MakeSock | AccessFs::RemoveFile;
            rules = rules.add_rules(path_beneath_rules([socket_dir], rights))?;
        }

        for (file, access) in &self.files {
            let rights = match access {
                FileAccess::ReadWrite => read_write | AccessFs::Truncate,
                FileAccess::ReadOnly => AccessFs::ReadFile.into(),
            };
            rules = rules.add_rule(PathBeneath::new(file, rights))?;
        }
        rules.restrict_self().map(drop)
    }
}
