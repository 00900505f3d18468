//! The memory that a shutdown has saved is loaded once, in a later boot.

use super::fakes::host::TestHost;
use crate::state::SAVED_BOOT;
use crate::state::migration_journal::boot_id;

#[test]
fn recovery_loads_only_the_memory_that_an_earlier_boot_has_saved() {
    for (boot, is_saved, is_loaded) in [
        ("earlier".to_owned(), true, true),
        ("earlier".to_owned(), false, false),
        (boot_id(), true, false),
    ] {
        let host = TestHost::new();
        let id = host.create("web", "linux", &["dir"]);
        host.machine.domains.lock().unwrap().get_mut(&id).unwrap().is_saved = is_saved;
        host.worker.state.write_file(&id, SAVED_BOOT, boot.as_bytes()).unwrap();

        assert!(host.recover().is_empty());
        assert_eq!(host.machine.save().domains[&id].live_xml.is_some(), is_loaded, "{boot}");
        assert_eq!(host.worker.state.has(&id, SAVED_BOOT), Ok(boot == boot_id()));
    }
}
