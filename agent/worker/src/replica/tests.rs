//! Tests the target of a round on a fake host, with a failure or a crash at each of its calls.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};
use std::{fs, thread};

use peerage_guest::vm::{ByteSize, TakeoverOptions, VmErrorKind, VmId};
use peerage_vm::Result;
use peerage_vm::backup::CLUSTER_BYTES;
use peerage_vm::format::Stored as _;
use peerage_vm::spec::{Chain, Disk, VmSpec};
use serde::Deserialize as _;
use serde_json::Value;

use super::frames::{DATA_BYTES_MAX, Frame};
use super::record::ReplicaRecord;
use super::sender::{Baseline, Sender};
use super::sink::{Route, Sink};
use super::store::Replica;
use super::target::{Commit, Opening, Round};
use super::tracking::Marks;
use crate::failover::recover_from_replica;
use crate::records::state_files::StateFiles;
use crate::state::yielding_lock::YieldingLock;
use crate::state::{LOCK_TIMEOUT, LockMode, REPLICA, WithFormat};
use crate::tests::{FakeImage, Fault, MIB, SECTOR_BYTES, Sectors, TestHost, export_sectors};

const CLUSTER: u64 = CLUSTER_BYTES as u64;
const SECTOR: u64 = SECTOR_BYTES as u64;

// The versions of a VM's data. Each is also the index of a cluster that only this version has.
const OLD: u8 = 2;
const NEW: u8 = 3;
const LATER: u8 = 4;

/// Returns a VM of another host, with UEFI, a TPM, and a disk of 1 MiB on each of these storages.
fn vm(storages: &[&str]) -> VmSpec {
    let source = TestHost::new();
    source.create("web", "windows", storages);
    source.spec("web")
}

fn resized(spec: &VmSpec, bytes: u64) -> VmSpec {
    let mut spec = spec.clone();
    for disk in &mut spec.disks {
        disk.chain.size = ByteSize(bytes);
    }
    spec
}

fn with_first_disk_only(spec: &VmSpec) -> VmSpec {
    VmSpec { disks: spec.disks[..1].to_vec(), ..spec.clone() }
}

/// Returns a disk's data. From one version to the next, the first cluster stays, the second and the
/// last change, one is zeroed, and one is filled.
fn contents(disk: &Disk, version: u8) -> Sectors {
    let byte = 16 * disk.index + version;
    let mut sectors = Sectors::from([(0, 1), (SECTOR, 1)]);
    for start in [CLUSTER, u64::from(version) * CLUSTER, disk.chain.size.0 - 2 * SECTOR] {
        sectors.extend([(start, byte), (start + SECTOR, byte)]);
    }
    sectors
}

fn marks(version: u8) -> BTreeSet<String> {
    BTreeSet::from([format!("mark{version}")])
}

/// Sends all disks, and returns how many bytes of data that took.
fn send(stream: UnixStream, spec: &VmSpec, version: u8, stored: &Marks) -> Result<u64> {
    let check = || -> Result<()> { Ok(()) };
    let mut sender = Sender::new(&stream, &check)?;
    for disk in &spec.disks {
        let client = export_sectors(disk.chain.size.0, contents(disk, version));
        let baseline =
            if stored.contains_key(&disk.index) { Baseline::Unknown } else { Baseline::Empty };
        sender.send_disk(disk.index, client, baseline, |_offset| {})?;
    }
    sender.end()?;
    Ok(sender.sent)
}

/// Runs the steps of a round as its source would, and returns the bytes of data that were sent.
fn replicate(host: &TestHost, spec: &VmSpec, version: u8) -> Result<u64> {
    let opening =
        Opening { format: spec.lowest_format(), spec: spec.clone(), storage: None, every_s: 60 };
    let mut round = Round::open(&host.worker, &spec.id, "source", opening)?;
    let stored = round.contents().marks;
    if stored.len() < spec.disks.len() {
        round = round.create(&BTreeMap::new())?;
    }

    let (source, target) = UnixStream::pair().unwrap();
    let sent_spec = spec.clone();
    let sender = thread::spawn(move || send(source, &sent_spec, version, &stored));
    let transferred = round.transfer(&target);
    drop(target);
    let sent = sender.join().unwrap();

    transferred?.commit(Commit {
        marks: spec.disks.iter().map(|disk| (disk.index, marks(version))).collect(),
        firmware: Some(StateFiles::from_named(|_| Some(Ok(vec![version])))?),
        was_running: true,
    })?;
    sent
}

fn host_with_replica(spec: &VmSpec) -> TestHost {
    let host = TestHost::new();
    replicate(&host, spec, OLD).unwrap();
    host
}

/// Returns a host that has committed the version [`NEW`], but has not merged it.
fn host_with_pending_log(spec: &VmSpec) -> TestHost {
    let host = host_with_replica(spec);
    let machine = &host.machine;
    let (_, trace) = machine.inject(Fault::Crashes, || replicate(&host, spec, NEW));
    assert!(trace.crashes.iter().any(|crash| {
        machine.load(&machine.save(), &crash.state);
        record(&host, &spec.id).log.is_some()
    }));
    host
}

fn open<'h>(host: &'h TestHost, id: &VmId) -> Result<Replica<'h>> {
    Replica::open(&host.worker, id, LOCK_TIMEOUT)
}

fn record(host: &TestHost, id: &VmId) -> ReplicaRecord {
    ReplicaRecord::read(&host.worker.state, id).unwrap().unwrap_or_default()
}

fn image(host: &TestHost, chain: &Chain) -> FakeImage {
    FakeImage::read(&host.machine.volume_file(&chain.volume)).unwrap()
}

/// Opens a replica, and returns its spec and version, after checking that all its parts have those.
fn point_in_time(host: &TestHost, id: &VmId, case: &str) -> Option<(VmSpec, u8)> {
    drop(open(host, id).expect(case));
    let point = record(host, id).point?;
    let firmware = point.read_firmware(&host.worker, id).expect(case).into_named();
    let version = firmware[0].1[0];

    assert_eq!(point.disks.len(), point.spec.disks.len(), "{case}");
    for disk in &point.spec.disks {
        let stored = &point.disks[&disk.index];
        let image = image(host, &stored.chain);
        assert_eq!(image.sectors, contents(disk, version), "{case}");
        assert_eq!(image.size, disk.chain.size.0, "{case}");
        assert_eq!(image.unzeroed_from, None, "{case}");
        assert_eq!(stored.chain.size, disk.chain.size, "{case}");
        assert_eq!(stored.marks, marks(version), "{case}");
    }
    Some((point.spec, version))
}

/// Asserts that the host has no file but locks, temporary files, and those of the point in time.
fn assert_no_stray_file(host: &TestHost, id: &VmId, case: &str) {
    let state = &host.worker.state;
    let mut expected = BTreeSet::new();
    if let Some(point) = record(host, id).point {
        expected.insert(state.path(id, REPLICA));
        expected.insert(state.path(id, &format!("replica-firmware-{}", point.firmware)));
        for disk in point.disks.values() {
            expected.insert(host.machine.volume_file(&disk.chain.volume));
        }
    }

    let mut files = host.machine.save().files;
    files.retain(|path, bytes| {
        bytes.is_some() && !path.ends_with("lock") && !path.ends_with(".new")
    });
    assert_eq!(BTreeSet::from_iter(files.into_keys()), expected, "{case}");
}

fn assert_next_round_succeeds(host: &TestHost, spec: &VmSpec, case: &str) {
    replicate(host, spec, LATER).expect(case);
    assert_no_stray_file(host, &spec.id, case);
    assert_eq!(point_in_time(host, &spec.id, case), Some((spec.clone(), LATER)), "{case}");
}

#[derive(Clone, Copy, PartialEq)]
enum Outcome {
    Succeeded,
    /// It has failed or crashed.
    Interrupted,
}

/// Calls `check` on what `work` leaves without a fault, after each crash, and after each failure.
fn sweep<T>(host: &TestHost, work: impl Fn() -> Result<T>, check: impl Fn(Outcome, &str)) {
    let machine = &host.machine;
    let start = machine.save();
    let (result, trace) = machine.inject(Fault::Crashes, || work().map(drop));
    result.unwrap();
    check(Outcome::Succeeded, "no fault");

    for crash in &trace.crashes {
        machine.load(&machine.save(), &crash.state);
        check(Outcome::Interrupted, &format!("crash at {:?}", crash.calls.last()));
    }
    for (index, call) in trace.calls.iter().enumerate() {
        let mut faults = vec![Fault::Before(index)];
        if call.has_effect {
            faults.push(Fault::After(index));
        }
        for fault in faults {
            machine.load(&machine.save(), &start);
            let (result, _) = machine.inject(fault, || work().map(drop));
            let outcome = if result.is_ok() { Outcome::Succeeded } else { Outcome::Interrupted };
            check(outcome, &format!("{fault:?} at {call:?} with {result:?}"));
        }
    }
}

fn sweep_round(old: Option<&VmSpec>, new: &VmSpec) {
    let host = old.map_or_else(TestHost::new, host_with_replica);
    let old_point = old.map(|spec| (spec.clone(), OLD));
    sweep(
        &host,
        || replicate(&host, new, NEW),
        |outcome, case| {
            let point = point_in_time(&host, &new.id, case);
            if outcome == Outcome::Succeeded || point != old_point {
                assert_eq!(point, Some((new.clone(), NEW)), "{case}");
            }
            assert_next_round_succeeds(&host, new, case);
        },
    );
}

#[test]
fn first_copy_is_atomic() {
    sweep_round(None, &vm(&["dir", "thick"]));
}

#[test]
fn increment_is_atomic_across_disks() {
    // The second has its log in the scratch space.
    for storages in [["dir", "thick"], ["thin", "zfs"]] {
        let spec = vm(&storages);
        sweep_round(Some(&spec), &spec);
    }
}

#[test]
fn round_with_grown_disks_is_atomic() {
    let spec = vm(&["dir", "thick"]);
    sweep_round(Some(&spec), &resized(&spec, 2 * MIB));
}

#[test]
fn round_with_smaller_disks_is_atomic() {
    let spec = vm(&["dir", "thick"]);
    sweep_round(Some(&resized(&spec, 2 * MIB)), &spec);
}

#[test]
fn round_with_an_added_disk_is_atomic() {
    let spec = vm(&["thick", "dir"]);
    sweep_round(Some(&with_first_disk_only(&spec)), &spec);
}

#[test]
fn round_with_a_removed_disk_is_atomic() {
    let spec = vm(&["dir", "thick"]);
    sweep_round(Some(&spec), &with_first_disk_only(&spec));
}

#[test]
fn log_beside_a_removed_disk_is_deleted() {
    let spec = vm(&["thick", "dir"]);
    sweep_round(Some(&spec), &with_first_disk_only(&spec));
}

/// A worker may have died between the rename of the record and the sync of its directory.
#[test]
fn record_is_synced_before_its_log_is_merged() {
    let spec = vm(&["dir"]);
    let host = host_with_pending_log(&spec);
    let (result, trace) = host.machine.inject(Fault::None, || open(&host, &spec.id).map(drop));
    result.unwrap();

    let state_dir = host.machine.path("state");
    let mut earlier = trace.calls.iter().take_while(|call| call.name != "write_volume");
    assert!(earlier.any(|call| call.name == "sync_dir" && call.subject == state_dir));
}

#[test]
fn truncated_log_gives_up_the_point_in_time() {
    let spec = vm(&["dir", "thick"]);
    let host = host_with_pending_log(&spec);
    let path = record(&host, &spec.id).log.unwrap().file.path();
    let log = fs::read(&path).unwrap();
    fs::write(&path, &log[..log.len() - 1]).unwrap();

    assert_eq!(point_in_time(&host, &spec.id, "truncated"), None);
    assert_next_round_succeeds(&host, &spec, "truncated");
}

fn discard(host: &TestHost, id: &VmId) -> Result<()> {
    Replica::lock(&host.worker, id, LOCK_TIMEOUT)?.discard()
}

#[test]
fn interrupted_discard_leaves_a_whole_replica_or_none() {
    let spec = vm(&["dir", "thick"]);
    let host = host_with_replica(&spec);
    sweep(
        &host,
        || discard(&host, &spec.id),
        |outcome, case| {
            if outcome == Outcome::Succeeded {
                assert_eq!(record(&host, &spec.id), ReplicaRecord::default(), "{case}");
                assert_no_stray_file(&host, &spec.id, case);
            } else if let Some(point) = point_in_time(&host, &spec.id, case) {
                assert_eq!(point, (spec.clone(), OLD), "{case}");
            }
            assert_next_round_succeeds(&host, &spec, case);
        },
    );
}

#[test]
fn repeated_discard_deletes_a_pending_log() {
    let spec = vm(&["dir", "thick"]);
    let host = host_with_pending_log(&spec);
    sweep(
        &host,
        || discard(&host, &spec.id),
        |_outcome, case| {
            discard(&host, &spec.id).expect(case);
            assert_eq!(record(&host, &spec.id), ReplicaRecord::default(), "{case}");
            assert_no_stray_file(&host, &spec.id, case);
        },
    );
}

#[test]
fn interrupted_promotion_leaves_the_replica_or_the_vm() {
    let spec = vm(&["dir", "dir"]);
    let id = &spec.id;
    let host = host_with_replica(&spec);
    let options = TakeoverOptions::default();
    sweep(
        &host,
        || recover_from_replica(&host.worker, id, &options),
        |outcome, case| {
            assert_eq!(host.recover(), Vec::<String>::new(), "{case}");
            if outcome == Outcome::Interrupted && host.worker.state.read(id).unwrap().is_none() {
                assert_eq!(point_in_time(&host, id, case), Some((spec.clone(), OLD)), "{case}");
                recover_from_replica(&host.worker, id, &options).expect(case);
            }

            // What is left of the replica goes, but not the volumes.
            assert_eq!(point_in_time(&host, id, case), None, "{case}");
            let promoted = host.spec("web");
            assert!(host.machine.save().domains.contains_key(id), "{case}");
            assert_eq!(promoted.disks.len(), spec.disks.len(), "{case}");
            for disk in &promoted.disks {
                assert_eq!(image(&host, &disk.chain).sectors, contents(disk, OLD), "{case}");
            }
            let firmware = StateFiles::read_firmware(&host.worker, &promoted).unwrap().into_named();
            assert_eq!(firmware.last().expect(case).1, [OLD], "{case}");
        },
    );
}

fn encode(frames: &[Frame<'_>]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for frame in frames {
        frame.write_to(&mut bytes).unwrap();
    }
    bytes
}

/// Calls `receive` with a connection that delivers these bytes, and then ends.
fn deliver<T>(bytes: &[u8], receive: impl FnOnce(&UnixStream) -> T) -> T {
    let (source, target) = UnixStream::pair().unwrap();
    thread::scope(|scope| {
        scope.spawn(|| {
            // A target that has failed reads no further.
            let _ = (&source).write_all(bytes).and_then(|()| source.shutdown(Shutdown::Write));
        });
        let result = receive(&target);
        drop(target);
        result
    })
}

/// Two passes of a live migration. The second writes to a cluster again, and across its end.
const PASSES: [Frame<'static>; 7] = [
    Frame::Data { disk: 0, offset: CLUSTER, data: &[0xaa; 2 * SECTOR_BYTES] },
    Frame::Zeros { disk: 1, offset: 0, length: 3 * CLUSTER as u32 },
    Frame::Sync,
    Frame::Data { disk: 0, offset: 2 * CLUSTER - SECTOR, data: &[0xbb; 3 * SECTOR_BYTES] },
    Frame::Data { disk: 1, offset: MIB - 2 * SECTOR, data: &[0xcc; 2 * SECTOR_BYTES] },
    Frame::Sync,
    Frame::End,
];

fn receive_live(host: &TestHost, id: &VmId, frames: &[Frame<'_>]) -> Result<()> {
    deliver(&encode(frames), |stream| open(host, id)?.receive_live(stream))
}

#[test]
fn undo_log_restores_the_replica_after_each_frame() {
    let spec = vm(&["dir", "thick"]);
    for count in 0..=PASSES.len() {
        let case = format!("{count} frames");
        let host = host_with_replica(&spec);
        let result = receive_live(&host, &spec.id, &PASSES[..count]);
        assert_eq!(result.is_ok(), count == PASSES.len(), "{case}: {result:?}");
        if count > 0 {
            let written = image(&host, &record(&host, &spec.id).disk(0).unwrap().chain);
            assert_eq!(written.sectors[&CLUSTER], 0xaa, "{case}");
        }

        assert_eq!(point_in_time(&host, &spec.id, &case), Some((spec.clone(), OLD)), "{case}");
        assert_no_stray_file(&host, &spec.id, &case);
        assert_next_round_succeeds(&host, &spec, &case);
    }
}

#[test]
fn undo_log_survives_faults_while_it_is_written_and_merged() {
    let spec = vm(&["dir", "thick"]);
    let host = host_with_replica(&spec);
    sweep(
        &host,
        || receive_live(&host, &spec.id, &PASSES).and_then(|()| open(&host, &spec.id).map(drop)),
        |_outcome, case| {
            assert_eq!(point_in_time(&host, &spec.id, case), Some((spec.clone(), OLD)), "{case}");
            assert_next_round_succeeds(&host, &spec, case);
        },
    );
}

#[test]
fn undo_log_of_an_earlier_boot_gives_up_the_point_in_time() {
    let spec = vm(&["dir", "thick"]);
    let host = host_with_replica(&spec);
    receive_live(&host, &spec.id, &PASSES).unwrap();
    let mut stored = record(&host, &spec.id);
    stored.log.as_mut().unwrap().undo_boot = Some("earlier".to_owned());
    host.worker.state.write_json(&spec.id, REPLICA, &stored).unwrap();

    assert_eq!(point_in_time(&host, &spec.id, "reboot"), None);
    assert_next_round_succeeds(&host, &spec, "reboot");
}

#[test]
fn comparison_sends_only_the_clusters_that_differ() {
    for last_cluster in [CLUSTER, 3 * SECTOR] {
        let spec = resized(&vm(&["dir"]), MIB + last_cluster);
        let host = TestHost::new();
        assert_eq!(replicate(&host, &spec, OLD), Ok(3 * CLUSTER + last_cluster));
        assert_eq!(replicate(&host, &spec, NEW), Ok(2 * CLUSTER + last_cluster));
        assert_eq!(replicate(&host, &spec, NEW), Ok(0));
        assert_eq!(point_in_time(&host, &spec.id, "compared"), Some((spec.clone(), NEW)));
    }
}

#[test]
fn bad_frame_is_refused_without_a_write() {
    let size = 2 * MIB;
    let spec = resized(&vm(&["dir"]), size);
    let host = host_with_replica(&spec);
    let replica = open(&host, &spec.id).unwrap();
    let before = host.machine.save();

    let data = &[0xaa; 2 * SECTOR_BYTES][..];
    let too_long = vec![0xaa; DATA_BYTES_MAX + SECTOR_BYTES];
    let frames = [
        Frame::Data { disk: 0, offset: size - SECTOR, data },
        Frame::Data { disk: 0, offset: u64::MAX, data },
        Frame::Data { disk: 1, offset: 0, data },
        Frame::Data { disk: 0, offset: 0, data: &too_long },
        Frame::Zeros { disk: 0, offset: 0, length: size as u32 + 1 },
        Frame::Zeros { disk: 1, offset: 0, length: 1 },
        Frame::Compare { disk: 1, size },
    ];
    for (index, frame) in frames.into_iter().enumerate() {
        let bytes = encode(&[frame, Frame::End]);
        for route in [Route::Volume, Route::Log, Route::VolumeWithUndo] {
            let log_file = replica.log_file().unwrap();
            let mut sink = Sink::new(&host.worker, replica.sink_disks(route), log_file);
            assert!(deliver(&bytes, |stream| sink.receive(stream)).is_err(), "frame {index}");
            drop(sink);
            assert!(host.machine.save() == before, "frame {index}");
        }
    }
}

#[test]
fn record_is_read_whole() {
    let golden: Value = serde_json::from_str(include_str!("../golden/replica-7.json")).unwrap();
    let record = ReplicaRecord::deserialize(&golden).unwrap();
    assert_eq!(serde_json::to_value(WithFormat::new(&record)).unwrap(), golden);
}

#[test]
fn frames_of_a_log_keep_their_encoding() {
    let frames = [
        Frame::Data { disk: 3, offset: 0x1_0002_0000, data: b"abc" },
        Frame::Zeros { disk: 4, offset: 0x200, length: 0x1_0000 },
        Frame::End,
    ];
    let hex = include_str!("../golden/replica-log-7.hex").replace([' ', '\n'], "");
    let golden = data_encoding::HEXLOWER.decode(hex.as_bytes()).unwrap();
    assert_eq!(encode(&frames), golden);

    let mut input = golden.as_slice();
    let mut buffer = vec![0; DATA_BYTES_MAX];
    for frame in frames {
        assert_eq!(Frame::read_from(&mut input, &mut buffer).unwrap(), frame);
    }
}

/// Waits for a state. The deadline only ends a test that hangs.
fn wait_until(condition: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !condition() {
        assert!(Instant::now() < deadline, "the state was not reached");
        thread::sleep(Duration::from_millis(5));
    }
}

/// Holds a VM's lock during `work`, while an operation without a timeout asks for it. Returns whether
/// the work was cancelled.
fn work_while_another_waits(work: impl FnOnce(&TestHost, &VmId)) -> bool {
    let host = TestHost::new();
    let id = vm(&["dir"]).id;
    let state = &host.worker.state;
    let channel = &host.worker.channel;
    let lock = YieldingLock::take(state, &id, channel).unwrap();
    thread::scope(|scope| {
        let waiter = scope.spawn(|| state.lock(&id, LockMode::Exclusive, Duration::ZERO));
        work(&host, &id);
        let is_cancelled = lock.release();
        assert_eq!(channel.check_cancelled().is_err(), is_cancelled);

        let _taken = waiter.join().unwrap().unwrap();
        let refusal = YieldingLock::take(state, &id, channel).err().unwrap();
        assert_eq!(refusal.kind, VmErrorKind::Busy);
        is_cancelled
    })
}

#[test]
fn yielding_lock_cancels_long_work_for_a_waiter() {
    let is_cancelled = work_while_another_waits(|host, _id| {
        wait_until(|| host.worker.channel.check_cancelled().is_err());
    });
    assert!(is_cancelled);
}

#[test]
fn yielding_lock_lets_short_work_finish() {
    let begun = Instant::now();
    let is_cancelled = work_while_another_waits(|host, id| {
        let requests = host.worker.state.path(id, "yields");
        wait_until(|| fs::metadata(&requests).unwrap().len() > 0);
    });
    // On a host that stalls, the work is not short.
    assert!(!is_cancelled || begun.elapsed() >= Duration::from_secs(1));
}

#[test]
fn yielding_lock_is_taken_from_work_that_hangs() {
    let host = TestHost::new();
    let id = vm(&["dir"]).id;
    let lock = YieldingLock::take(&host.worker.state, &id, &host.worker.channel).unwrap();
    host.worker.state.lock(&id, LockMode::Exclusive, Duration::from_secs(60)).unwrap();
    assert!(lock.release());
}
