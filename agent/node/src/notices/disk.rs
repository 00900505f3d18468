//! Raises a notice while disk writes fail.

use std::time::Duration;

use peerage_store::Store;
use peerage_types::notice::{NoticeText, NoticeTopic};
use tokio::time::sleep;

use super::Notices;

/// Interval between test writes to a failing disk. An idle store writes nothing, so it would not
/// otherwise notice that space was freed.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Maintains the disk notice until the store closes.
pub async fn watch_disk(store: Store, notices: Notices) {
    let mut health = store.health();
    let mut known_failures = 0;
    loop {
        let current = health.borrow_and_update().clone();
        match &current.failing {
            None => notices.set(NoticeTopic::Disk, None),
            Some(error) if current.failures != known_failures => {
                let text = NoticeText::new(error.what(), error.remedy());
                notices.record_occurrence(NoticeTopic::Disk, text);
            }
            Some(_) => {}
        }
        known_failures = current.failures;
        tokio::select! {
            changed = health.changed() => if changed.is_err() { return },
            () = sleep(RETRY_INTERVAL), if current.failing.is_some() => {
                // The result is reported through the store's health.
                let _ = store.probe_write(current.wanted).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use peerage_store::{Damage, Disk, MemoryDisk, RecoveredState, Report, StoreError, Write};

    use super::*;
    use crate::notices::testing::{emitted_events, notices};

    /// A disk that fails every commit while its flag is set.
    struct FullDisk(MemoryDisk, Arc<AtomicBool>);

    impl Disk for FullDisk {
        fn load(&mut self) -> Result<RecoveredState, StoreError> {
            self.0.load()
        }

        fn append(&mut self, writes: &[Write]) -> Result<(), StoreError> {
            if self.1.load(Ordering::Relaxed) {
                let full = std::io::Error::from(std::io::ErrorKind::StorageFull);
                return Err(StoreError::from_io("write", Path::new("/data/journal"), &full));
            }
            self.0.commit(writes)
        }

        fn check(&mut self) -> Result<Report, StoreError> {
            self.0.check()
        }

        fn copy_to(&mut self, path: &Path) -> Result<Damage, StoreError> {
            self.0.copy_to(path)
        }

        fn size_bytes(&self) -> u64 {
            self.0.size_bytes()
        }
    }

    /// Nothing else writes, so only the watcher's test writes can detect the free space.
    #[tokio::test(start_paused = true)]
    async fn full_disk_and_its_recovery_are_reported() {
        let full = Arc::new(AtomicBool::new(true));
        let (store, owner) =
            Store::with_disk(FullDisk(MemoryDisk::default(), full.clone()), "/data/backup".into());
        tokio::spawn(owner.serve(|| Duration::ZERO));
        let (notices, events) = notices();
        let mut board = notices.subscribe();
        tokio::spawn(watch_disk(store.clone(), notices));

        let write = Write::Meta { name: "name", value: vec![1] };
        store.commit(vec![write.clone()]).await.unwrap_err();
        let shown = board.wait_for(|board| board.active().count() == 1).await.unwrap().clone();
        let (kind, notice) = shown.active().next().unwrap();
        assert_eq!((kind, notice.times), (NoticeTopic::Disk, 1));
        assert!(notice.message.contains("/data/journal"), "{notice:?}");
        assert!(notice.hint.contains("Free some space"), "{notice:?}");
        assert!(!notice.message.contains("Free some space"), "{notice:?}");

        board.wait_for(|board| board.active().any(|(_, n)| n.times == 3)).await.unwrap();
        full.store(false, Ordering::Relaxed);
        board.wait_for(|board| board.active().count() == 0).await.unwrap();
        let reported = emitted_events(&events).await;
        assert_eq!(reported.len(), 2, "{reported:?}");
        assert_eq!(reported[1], "disk writing to the disk works again");
        store.commit(vec![write]).await.unwrap();
    }
}
