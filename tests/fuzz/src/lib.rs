//! Helpers shared by the fuzz targets.

mod checking_sink;

use std::sync::LazyLock;
use std::time::Duration;

use peerage_crdt::{Actor, Edit, Limits, Replica, SignedChange};
use peerage_types::id::DataCenterId;
use peerage_types::identity::Keypair;
use peerage_types::time::Now;
use peerage_vm::backup::{Manifest, SavedGuest};
use peerage_vm::spec::VmSpec;

pub use self::checking_sink::CheckingSink;

/// The cluster ID used by all targets.
pub const DATACENTER: DataCenterId = DataCenterId([7; 16]);

/// The golden manifest of a VM's backup.
pub const MANIFEST: &str = include_str!("../../../proto/vm/src/backup/manifest-1.json");

/// The VM in [`MANIFEST`].
pub static VM_SPEC: LazyLock<VmSpec> = LazyLock::new(|| {
    let manifest: Manifest = serde_json::from_str(MANIFEST).expect("the golden file is valid");
    let SavedGuest::Vm(spec) = manifest.guest else { panic!("the golden file is of a VM") };
    *spec
});

/// Returns the time `ms` milliseconds after a fixed start.
pub fn now(ms: u64) -> Now {
    Now { mono: Duration::from_millis(ms), wall_ms: 1_700_000_000_000 + ms }
}

/// Returns an empty replica for a node.
pub fn replica(node: u8) -> Replica {
    Replica::new(DATACENTER, Keypair::from_seed([node; 32]), Limits::default())
}

/// Makes a valid write and returns the change.
pub fn write(replica: &mut Replica, path: &str, edit: Edit, ms: u64) -> Option<SignedChange> {
    let actor = Actor { who: "root".into(), via: "fuzz".into() };
    let written = replica.write(&path.parse().ok()?, edit, actor, 5, now(ms)).ok()?;
    written.0.change
}

/// Splits the input into length-prefixed pieces.
pub fn pieces(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (length, rest) = bytes.split_first_chunk::<2>()?;
        let length = usize::from(u16::from_be_bytes(*length)).min(rest.len());
        let (piece, rest) = rest.split_at(length);
        bytes = rest;
        Some(piece)
    })
}

/// Writes the seed corpus to the directory in `PEERAGE_SEEDS`. The samples are regenerated on every
/// run, so they always match the current format.
pub fn write_seed_corpus(samples: impl IntoIterator<Item = Vec<u8>>) {
    let Some(folder) = std::env::var_os("PEERAGE_SEEDS") else { return };
    for (number, sample) in samples.into_iter().enumerate() {
        let file = std::path::Path::new(&folder).join(format!("sample-{number}"));
        std::fs::write(file, sample).expect("the folder can be written");
    }
}

/// Prepends a two-byte length to `bytes`, so that [`pieces`] reads them as one piece.
pub fn piece(bytes: &[u8]) -> Vec<u8> {
    let length = u16::try_from(bytes.len()).expect("samples are short").to_be_bytes();
    [&length, bytes].concat()
}
