//! The notices about this node's engines and VMs.

use peerage_api::guests::migration::IN_DOUBT_NOTICE;
use peerage_node::notices::Notices;
use peerage_types::notice::{NoticeText, NoticeTopic};

const IN_DOUBT_HINT: &str = "the two nodes finish or undo it when they reach each other; \
    `peerage guest migration list` shows why they cannot, and what to do if one is gone for good";

const RECOVERY_NOTICE: &str = "interrupted work on a VM or an image cannot be finished or undone";
const RECOVERY_HINT: &str =
    "the task guest.recover in `peerage task list` shows why; the node keeps trying";

/// The problems that the collector knows of.
pub(super) struct GuestProblems {
    pub(super) engines: Option<NoticeText>,
    pub(super) is_migration_in_doubt: bool,
    pub(super) is_recovery_failing: bool,
}

impl GuestProblems {
    /// Raises or clears the notice of each problem.
    pub(super) fn report(&self, notices: &Notices) {
        let doubt =
            self.is_migration_in_doubt.then(|| NoticeText::new(IN_DOUBT_NOTICE, IN_DOUBT_HINT));
        let recovery =
            self.is_recovery_failing.then(|| NoticeText::new(RECOVERY_NOTICE, RECOVERY_HINT));
        notices.set(NoticeTopic::Migration, doubt);
        notices.set(NoticeTopic::Engines, self.engines.clone());
        notices.set(NoticeTopic::VmRecovery, recovery);
    }
}

#[cfg(test)]
mod tests {

    use peerage_node::notices::testing::{emitted_events, notices};
    use peerage_types::notice::SharedNotice;

    use super::*;

    #[tokio::test]
    async fn migration_in_doubt_neither_hides_nor_ends_a_hung_engine() {
        let (notices, events) = notices();
        let shared = || notices.subscribe().borrow().to_shared();
        let as_engines = |message: &str| SharedNotice::new(NoticeTopic::Engines, message);
        let mut problems = GuestProblems {
            engines: Some(NoticeText::new("docker hangs", "restart it")),
            is_migration_in_doubt: true,
            is_recovery_failing: false,
        };
        problems.report(&notices);
        assert_eq!(shared(), [as_engines(IN_DOUBT_NOTICE), as_engines("docker hangs")]);

        problems.is_migration_in_doubt = false;
        problems.report(&notices);
        assert_eq!(shared(), [as_engines("docker hangs")]);
        assert_eq!(
            emitted_events(&events).await[1..],
            [
                "engines docker hangs; restart it",
                "engines no migration of a VM is in doubt on this node any more"
            ]
        );
    }
}
