//! The architectures on which containers run. Unlike a VM, a container cannot be emulated.

/// An instruction set for which peerage has packages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Architecture {
    /// x86-64.
    Amd64,
    /// 64-bit Arm.
    Arm64,
}

impl Architecture {
    /// That of this host.
    pub const HOST: Self = if cfg!(target_arch = "aarch64") { Self::Arm64 } else { Self::Amd64 };

    /// Returns the architecture of a program from the start of its file (`e_machine` in elf(5)), if it is one
    /// of these. A 32-bit program counts as that of the hosts which can run it.
    pub fn of_program(header: &[u8]) -> Option<Self> {
        match header.strip_prefix(b"\x7fELF")?.get(14..16)? {
            [3 | 62, 0] => Some(Self::Amd64),
            [40 | 183, 0] => Some(Self::Arm64),
            _ => None,
        }
    }

    /// Returns Debian's name, which Proxmox VE and the server of images use.
    pub fn debian_name(self) -> &'static str {
        match self {
            Self::Amd64 => "amd64",
            Self::Arm64 => "arm64",
        }
    }

    /// Returns the kernel's name, which Incus and LXD use.
    pub fn kernel_name(self) -> &'static str {
        match self {
            Self::Amd64 => "x86_64",
            Self::Arm64 => "aarch64",
        }
    }

    /// Returns whether it runs the programs of the architecture that Debian calls `name`.
    pub fn runs(self, name: &str) -> bool {
        name == self.debian_name() || (self == Self::Amd64 && name == "i386")
    }
}
