//! The packages of `peerage setup`.

use std::path::Path;

use peerage_api::ApiError;

use super::blocking;
use super::plan::Step;
use crate::{Console, Installer, MissingSoftware};

impl MissingSoftware {
    fn is_empty(&self) -> bool {
        self.packages.is_empty() && !self.is_libvirt_stopped && !self.is_container_engine_stopped
    }

    pub(super) fn step(&self) -> Step {
        let mut details = Vec::new();
        if !self.packages.is_empty() {
            details.push(format!("install {}", self.packages.join(" ")));
        }
        if self.is_libvirt_stopped {
            details.push("start libvirt, now and at boot".to_owned());
        }
        if self.is_container_engine_stopped {
            details.push("start Incus or LXD, now and at boot".to_owned());
        }
        if !cfg!(target_arch = "x86_64") {
            details
                .push("the VMs are x86-64, so this host emulates them, which is slow".to_owned());
        } else if !Path::new("/dev/kvm").exists() {
            let note = "this host has no /dev/kvm, so its VMs are emulated, which is slow: turn on \
                        virtualization in its firmware";
            details.push(note.to_owned());
        }
        Step { part: "packages", changed: !self.is_empty(), details }
    }

    pub(super) fn install(
        &self,
        installer: Installer,
        console: &mut Console,
    ) -> Result<(), ApiError> {
        if self.is_empty() {
            return Ok(());
        }
        blocking::run_with_output(console, |output| (installer.install)(self, output))
    }
}
