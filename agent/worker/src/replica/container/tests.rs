//! Replicates a temporary directory to a fake host, and compares what a recovery would get.

use std::io::{self, Read as _};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;
use std::{fs, thread};

use data_encoding::HEXLOWER;
use peerage_vm::Result;
use peerage_vm::container::tar::{Entry, EntryKind};
use peerage_vm::container::{ContainerSpec, IdMap};
use serde::Deserialize as _;
use serde_json::Value;
use tempfile::{TempDir, tempdir};

use super::source::Conversation;
use super::{ContainerReplica, ContainerReplicaRecord};
use crate::container::Root;
use crate::container::tree::changes::{Change, digest, encode};
use crate::state::{LOCK_TIMEOUT, WithFormat};
use crate::tests::{Fault, TestHost};

const RECORD: &str = include_str!("../../golden/container-replica-7.json");

const TREE: &str = "mkdir -p a/b a.b z; head -c 1M /dev/urandom >a/b/large; echo text >a/small
    ln a/small z/hard; ln a/small a.b/hard; ln -s /etc/passwd soft; mkfifo fifo; chmod 4750 a/small
    truncate -s 4M sparse; echo end >>sparse";

/// Each keeps the blocks of the large file, or changes at most one.
const CHANGES: [&str; 9] = [
    "true",
    "printf changed | dd of=a/b/large bs=1 seek=70000 conv=notrunc",
    "dd if=/dev/zero of=a/b/large bs=64k seek=3 count=1 conv=notrunc; chmod 600 a/b/large",
    "truncate -s 900000 a/b/large; truncate -s 2M a/b/large",
    "rm a.b/hard; echo other >a.b/hard; echo more >>z/hard",
    "mv z y; ln a/b/large y/.hidden; rm y/.hidden",
    "rm -r a.b soft; echo file >a.b; mkdir soft; echo new >soft/file",
    "cp -p a.b old; echo FILE >a.b; touch -r old a.b",
    "rm a/small",
];

struct Site {
    host: TestHost,
    spec: ContainerSpec,
    tree: TempDir,
    index: Vec<u8>,
}

fn shell(dir: &Path, script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).current_dir(dir).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn describe(dir: &Path) -> String {
    shell(
        dir,
        r"find . -printf '%p %y %m %n %T@ %l\n' | sort
        find . -type f -exec cksum {} + | sort",
    )
}

impl Site {
    fn new() -> Self {
        let record: ContainerReplicaRecord = serde_json::from_str(RECORD).unwrap();
        let tree = tempdir().unwrap();
        shell(tree.path(), TREE);
        Self { host: TestHost::new(), spec: record.point.unwrap().spec, tree, index: Vec::new() }
    }

    fn replica(&self) -> ContainerReplica<'_> {
        let mut replica =
            ContainerReplica::lock(&self.host.worker, &self.spec.id, LOCK_TIMEOUT).unwrap();
        replica.record.storage = "dir".to_owned();
        replica
    }

    /// Runs a round over a link that breaks after `limit` bytes. Returns those and the new index.
    fn try_round(&self, limit: u64) -> Result<(u64, Option<Vec<u8>>)> {
        let (source, near) = UnixStream::pair().unwrap();
        let (far, target) = UnixStream::pair().unwrap();
        let relay = |from: &UnixStream, mut to: &UnixStream, limit| {
            let bytes = io::copy(&mut from.take(limit), &mut to).unwrap_or_default();
            for stream in [from, to] {
                // The other direction may have closed it.
                let _ = stream.shutdown(Shutdown::Both);
            }
            bytes
        };
        let root = Root::at(self.tree.path(), IdMap::default());
        let index = &self.index;
        thread::scope(|scope| {
            let link = scope.spawn(|| relay(&near, &far, limit));
            scope.spawn(|| relay(&far, &near, u64::MAX));
            let sender = scope.spawn(|| {
                let check = || Ok(());
                let mut conversation = Conversation::begin(&source, &check, index)?;
                assert!(conversation.send_until_at_rest(&root)?);
                conversation.end(true)
            });
            let received = self.replica().receive(target, self.spec.clone());
            let sent = sender.join().unwrap();
            received.and(sent).map(|index| (link.join().unwrap(), index))
        })
    }

    /// Runs a round, checks its result, and returns the bytes that it has sent.
    fn round(&mut self) -> u64 {
        let (bytes, index) = self.try_round(u64::MAX).unwrap();
        if let Some(index) = index {
            self.index = index;
        }
        assert_eq!(self.recover().unwrap(), describe(self.tree.path()));
        bytes
    }

    fn recover(&self) -> Result<String> {
        let dir = tempdir().unwrap();
        self.replica().unpack_into(&Root::at(dir.path(), IdMap::default()))?;
        Ok(describe(dir.path()))
    }
}

#[test]
fn only_changes_are_sent_with_or_without_the_index() {
    for keeps_index in [true, false] {
        let mut site = Site::new();
        assert!(site.round() > 1 << 20);
        for script in CHANGES {
            shell(site.tree.path(), script);
            if !keeps_index {
                site.index.truncate(9);
            }
            assert!(site.round() < 70_000, "{script}");
        }
    }
}

#[test]
fn interrupted_first_copy_is_no_replica_and_resumes() {
    let mut site = Site::new();
    site.try_round(700_000).unwrap_err();
    site.recover().unwrap_err();
    assert!(site.round() < 600_000);
}

#[test]
fn broken_link_leaves_the_earlier_point_in_time() {
    let mut site = Site::new();
    site.round();
    let earlier = describe(site.tree.path());
    shell(site.tree.path(), &CHANGES.join("\n"));
    for limit in [0, 50, 500, 70_000] {
        site.try_round(limit).unwrap_err();
        assert_eq!(site.recover().unwrap(), earlier, "{limit}");
    }
    site.round();
}

#[test]
fn crash_leaves_one_of_both_points_in_time() {
    let mut site = Site::new();
    site.round();
    let earlier = describe(site.tree.path());
    shell(site.tree.path(), &CHANGES.join("\n"));
    let later = describe(site.tree.path());

    let machine = &site.host.machine;
    let (result, trace) = machine.inject(Fault::Crashes, || site.try_round(u64::MAX));
    result.unwrap();
    let mut outcomes = Vec::new();
    for crash in &trace.crashes {
        machine.load(&machine.save(), &crash.state);
        outcomes.push(site.recover().unwrap());
    }
    assert!(outcomes.contains(&later));
    assert!(outcomes.iter().all(|outcome| [&earlier, &later].contains(&outcome)));
}

#[test]
fn lost_files_are_not_recovered_and_are_sent_again() {
    let mut site = Site::new();
    site.round();
    let dir = site.replica().dir().unwrap().path();
    let blob = format!("{dir}/{:032x}", digest(b"./a/b/large"));
    fs::remove_file(&blob).unwrap();
    shell(site.tree.path(), CHANGES[1]);
    site.round();

    fs::remove_file(&blob).unwrap();
    assert!(site.recover().unwrap_err().message.contains("is damaged"));

    site.replica().discard().unwrap();
    assert!(!Path::new(&dir).exists());
    assert_eq!(ContainerReplicaRecord::read(&site.host.worker.state, &site.spec.id).unwrap(), None);
}

#[test]
fn record_and_log_keep_their_encoding() {
    let golden: Value = serde_json::from_str(RECORD).unwrap();
    let record = ContainerReplicaRecord::deserialize(&golden).unwrap();
    assert_eq!(serde_json::to_value(WithFormat::new(&record)).unwrap(), golden);

    let entry = Entry {
        path: b"./a".to_vec(),
        kind: EntryKind::File { size: 5, extents: Vec::new() },
        mode: 1,
        uid: 2,
        gid: 3,
        modified_s: 4,
        modified_ns: 6,
        attributes: vec![(b"k".to_vec(), b"v".to_vec())],
    };
    let changes = [
        Change::Open(1, 2),
        Change::Data(3, vec![4]),
        Change::Zeros(5),
        Change::Close(entry),
        Change::Remove(6),
        Change::End,
    ];
    let lines = changes.map(|change| HEXLOWER.encode(&encode(&change).unwrap()) + "\n");
    assert_eq!(lines.concat(), include_str!("../../golden/container-replica-log-7.hex"));
}
