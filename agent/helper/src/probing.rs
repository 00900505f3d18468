//! The look into a storage. It is a process of its own, which can be killed where a server does not answer.

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::fstatfs;
use serde::{Deserialize, Serialize};

use super::folders::{descend, find};
use super::running::{Command, With, run};

/// The first argument of that process.
pub const PROBE: &str = "@probe";

/// How long a storage may take to answer, in seconds.
const ANSWER_SECONDS: u64 = 10;

/// What the process is to do.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Probe {
    /// The folder of the storage.
    pub(super) path: String,
    /// Whether that folder is made where it is missing.
    pub(super) creates: bool,
    /// Where something must be mounted.
    pub(super) mount_point: Option<String>,
    /// The folders that are to be below that of the storage.
    pub(super) folders: Vec<String>,
}

/// Makes the folders of a storage, and finds out whether it answers.
pub(super) async fn probe(probe: &Probe) -> Result<(), String> {
    let input = serde_json::to_string(probe).map_err(|error| error.to_string())?;
    let command =
        Command { run: vec!["/proc/self/exe".into(), PROBE.into()], timeout: Some(ANSWER_SECONDS) };
    let with = With { input: &input, is_quiet: true, ..With::default() };
    match run("that looks into it", &command, with).await {
        Ok(said) if said.is_empty() => Ok(()),
        Ok(said) => Err(format!("{}: {said}", probe.path)),
        Err(why) => Err(format!("{} does not answer: {why}", probe.path)),
    }
}

/// Does what the standard input says. It prints nothing where all is well.
pub fn probe_here() {
    let probe = serde_json::from_reader(io::stdin().lock()).map_err(io::Error::from);
    if let Err(error) = probe.and_then(look) {
        println!("{error}");
    }
}

fn look(Probe { path, creates, mount_point, folders }: Probe) -> io::Result<()> {
    let must_be_mounted = || match &mount_point {
        Some(at) if !is_mounted(at)? => Err(io::Error::other(format!(
            "nothing is mounted at {at}, so nothing is written there"
        ))),
        _ => Ok(()),
    };
    must_be_mounted()?;
    let storage = place_of(Path::new(&path), creates)?;
    // From here on the open folder keeps the mount in its place.
    must_be_mounted()?;
    // No cache answers this in place of the server.
    fstatfs(&storage)?;
    for folder in folders {
        let made = descend(storage.try_clone()?, Path::new(&folder), true);
        made.map_err(|error| {
            io::Error::other(format!("its folder {folder} cannot be made: {error}"))
        })?;
    }
    Ok(())
}

/// Whether something is mounted at this plain path. No file system is asked for that.
pub(super) fn is_mounted(path: &str) -> io::Result<bool> {
    let mounts = fs::read("/proc/self/mountinfo")?;
    Ok(String::from_utf8_lossy(&mounts).lines().any(|line| line.split(' ').nth(4) == Some(path)))
}

/// The place of the folder of a storage. The listed folder above it must be there.
pub(super) fn place_of(path: &Path, creates: bool) -> io::Result<OwnedFd> {
    let (listed, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
    descend(find(listed)?, Path::new(name), creates)
}
