//! The warning about a backup that a wrong clock has dated.

use std::time::UNIX_EPOCH;

use peerage_api::guests::backups::{VmBackup, is_in_future};

use crate::Console;

pub(super) fn warn_if_in_future(backup: &VmBackup, console: &mut Console) {
    let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
    if is_in_future(backup.origin.time_ms, now_ms) {
        console.warn(format_args!(
            "{} is dated in the future, so a clock is or was wrong: it may be older than other \
             backups, and no job prunes it before that date",
            backup.label()
        ));
    }
}
