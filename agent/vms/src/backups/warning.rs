//! A health warning about the backups of some of this node's VMs. Everyone sees it, so it names none.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use peerage_guest::vm::VmId;
use peerage_node::notices::Notices;
use peerage_types::notice::{NoticeText, NoticeTopic};
use tokio::time::Instant;

const HINT: &str = "`peerage guest backup status` shows which VM, and why";

pub(super) struct Warning {
    topic: NoticeTopic,
    message: &'static str,
    /// How long a VM must be affected before it is reported.
    delay: Duration,
    affected_since: BTreeMap<VmId, Instant>,
    reported: BTreeSet<VmId>,
}

impl Warning {
    pub(super) fn new(topic: NoticeTopic, message: &'static str, delay: Duration) -> Self {
        Self { topic, message, delay, affected_since: BTreeMap::new(), reported: BTreeSet::new() }
    }

    pub(super) fn is_raised(&self) -> bool {
        !self.reported.is_empty()
    }

    /// Raises or clears the warning, and reports it again if it affects further VMs.
    pub(super) fn update(&mut self, mut affected: BTreeSet<VmId>, notices: &Notices) {
        self.affected_since.retain(|vm, _| affected.contains(vm));
        for vm in &affected {
            self.affected_since.entry(vm.clone()).or_insert_with(Instant::now);
        }
        affected.retain(|vm| self.affected_since[vm].elapsed() >= self.delay);

        let message = self.message;
        if self.is_raised() && !affected.is_subset(&self.reported) {
            notices.report_newly_affected(self.topic, format!("{message}; {HINT}"));
        }
        self.reported = affected;
        notices.set(self.topic, self.is_raised().then(|| NoticeText::new(message, HINT)));
    }
}
