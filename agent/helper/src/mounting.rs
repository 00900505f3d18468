//! Storages as mount units of systemd.
//!
//! Each step looks at what is there first, so the next process finishes what one that was killed began. This process
//! never enters a mounted folder, where a dead server would hold it: [`probe`](super::probing::probe) does.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use peerage_model::hands::{Layout, MOUNT_SECONDS, MountUnit, NewFile, Storage};
use rustix::fs::{Dir, IFlags, Mode, fchmod, ioctl_getflags, ioctl_setflags};
use serde::Deserialize;
use tokio::task::spawn_blocking;
use tracing::info;

use super::folders;
use super::following::{put, remove};
use super::probing::{Probe, is_mounted, place_of, probe};
use super::running::{Command, With, run};
use super::writing::Draft;

/// Where the units lie. From here systemd mounts them at a boot, also without the agent.
const UNITS: &str = "/etc/systemd/system";

/// Where passwords lie, and what each storage was mounted with.
const STATE: &str = "/etc/peerage/storage";

/// The ending of a file there which says that root made the folder of a mount, so that it stays.
const KEEP: &str = "keep";

/// What root allows of storages.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Mounts {
    /// The folders in which storages may lie: directly, so that no storage lies in another one, whose server could
    /// lead root anywhere by a link.
    pub(super) folders: Vec<PathBuf>,
}

impl Mounts {
    /// What a storage needs, if root allows it.
    pub(super) fn layout(&self, id: &str, storage: &Storage) -> Result<Layout, String> {
        let layout = storage.layout(id, &state(&storage.path, "credentials"))?;
        let above = Path::new(&layout.path).parent().unwrap_or(Path::new("/"));
        match self.folders.iter().any(|listed| listed == above) {
            true => Ok(layout),
            false => Err(format!(
                "this node allows no storage in {}: root can list it in hands.toml, in `folders` of [storage]",
                above.display()
            )),
        }
    }
}

/// Mounts a storage where it needs that, makes its folders, and finds out whether it answers.
pub(super) async fn set_up(id: &str, layout: Layout, creates: bool) -> Result<(), String> {
    let Layout { path, unit, mount_point, folders } = layout;
    let is_as_set = match &unit {
        Some(unit) => mount(id, &path, unit, creates).await?,
        None => true,
    };
    probe(&Probe { path, creates, mount_point, folders }).await?;
    match unit.filter(|_| !is_as_set) {
        None => Ok(()),
        Some(MountUnit { name, .. }) => Err(format!(
            "it is still mounted with its earlier options: when nothing uses it, root runs `systemctl restart '{name}'`"
        )),
    }
}

/// Answers with whether the storage is mounted as its unit says now. It is never unmounted for new options: that
/// would stop the programs that use it, on all hosts at once.
async fn mount(id: &str, path: &str, unit: &MountUnit, creates: bool) -> Result<bool, String> {
    let (file, name) = (Path::new(UNITS).join(&unit.name), unit.name.as_str());
    let before = tokio::fs::read_to_string(&file).await.ok();
    let is_up = is_mounted(path).map_err(|error| error.to_string())?;
    match before.as_deref().map(MountUnit::storage_of) {
        Some(Some((owner, _))) if owner == id => {}
        Some(Some((owner, _))) => return Err(format!("storage/{owner} has the folder {path}")),
        None if !is_up && property(name, "FragmentPath").await?.is_empty() => {}
        _ => return Err(format!("this host mounts something at {path} by itself")),
    }
    let mut is_as_set = true;
    if is_up {
        // systemd draws this id each time that it mounts.
        let (mounting, record) =
            (property(name, "InvocationID").await? + "\n", state(path, "mounted"));
        let known = tokio::fs::read_to_string(&record).await.unwrap_or_default();
        let in_use = known.strip_prefix(&mounting).or(before.as_deref()).unwrap_or_default();
        is_as_set = in_use == unit.text;
        write(record, (!is_as_set).then(|| format!("{mounting}{in_use}")), 0o600).await?;
    } else {
        on_disk(path, move |path| close(path, creates)).await?;
    }
    // The unit comes first: by it a password is found again when the storage is gone.
    let is_new = write(file, Some(unit.text.clone()), 0o644).await?;
    write(state(path, "credentials"), unit.credentials.clone(), 0o600).await?;
    write(state(path, KEEP), (!creates).then(String::new), 0o600).await?;
    let is_known = !is_new
        && property(name, "NeedDaemonReload").await? == "no"
        && property(name, "UnitFileState").await? == "enabled";
    if !is_known {
        // This also makes systemd read the unit.
        systemctl(&["enable", "--quiet", name]).await?;
    }
    if !is_up {
        let begun = SystemTime::now();
        if systemctl(&["start", name]).await.is_err() {
            return Err(why_not("mounted", name, begun).await);
        }
        info!("mounted storage/{id} at {path}");
    }
    Ok(is_as_set)
}

/// A unit of ours.
#[derive(Debug)]
pub(super) struct Mounted {
    id: String,
    pub(super) path: String,
    unit: String,
}

impl Mounted {
    /// All units of ours, but for those of these storages.
    pub(super) async fn all_but(
        kept: BTreeMap<String, Option<String>>,
    ) -> Result<Vec<Self>, String> {
        let read = move |unit: String| {
            let text = fs::read_to_string(Path::new(UNITS).join(&unit)).ok()?;
            let (id, path) = MountUnit::storage_of(&text)?;
            let is_here =
                |at: &Option<String>| at.as_ref().is_none_or(|at| Path::new(at) == Path::new(path));
            (!kept.get(id).is_some_and(is_here)).then(|| Self {
                id: id.into(),
                path: path.into(),
                unit,
            })
        };
        on_disk(UNITS, move |units| {
            let entries = match fs::read_dir(units) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
                entries => entries?,
            };
            let names = entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
            Ok(names.filter(|name| name.ends_with(".mount")).filter_map(read).collect())
        })
        .await
    }

    /// Unmounts it, unless a program uses it, and takes away its unit, its password and its empty folder.
    pub(super) async fn take_away(&self) -> Result<(), String> {
        let (Self { id, path, unit }, begun) = (self, SystemTime::now());
        systemctl(&["disable", "--quiet", "--no-reload", unit]).await?;
        // Otherwise systemd would stop the services that require it, at each attempt.
        let stopped = systemctl(&["stop", "--job-mode=ignore-requirements", unit]).await;
        if is_mounted(path).map_err(|error| error.to_string())? {
            return Err(format!("storage/{id}: {}", why_not("unmounted", unit, begun).await));
        }
        stopped?;
        // A folder that is gone, or that somebody has filled, is left as it is.
        let keep = state(path, KEEP);
        let _ = on_disk(path, move |path| {
            set_immutable(&unmounted(path, false)?, false);
            if keep.exists() { Ok(()) } else { fs::remove_dir(path) }
        })
        .await;
        for file in [
            state(path, "credentials"),
            state(path, "mounted"),
            state(path, KEEP),
            Path::new(UNITS).join(unit),
        ] {
            on_disk(file, remove).await?;
        }
        // This fails unless the unit had failed.
        let _ = systemctl(&["reset-failed", unit]).await;
        info!("unmounted storage/{id} at {path}");
        systemctl(&["daemon-reload"]).await.map(drop)
    }
}

/// Makes the folder of a mount so that no program can write into it while nothing is mounted there.
fn close(path: &Path, creates: bool) -> io::Result<()> {
    let folder = unmounted(path, creates)?;
    // Each folder lists itself and the one above it.
    if Dir::read_from(&folder)?.nth(2).is_some() {
        return Err(io::Error::other("it is not empty, and a mount would hide its files"));
    }
    if !ioctl_getflags(&folder).is_ok_and(|flags| flags.contains(IFlags::IMMUTABLE)) {
        fchmod(&folder, Mode::from_raw_mode(0o555))?;
        set_immutable(&folder, true);
    }
    Ok(())
}

/// Opens the folder of the host on which a storage is mounted, and never the storage itself.
fn unmounted(path: &Path, creates: bool) -> io::Result<OwnedFd> {
    let place = place_of(path, creates)?;
    match is_mounted(&path.to_string_lossy())? {
        true => Err(io::Error::other("it was mounted just now")),
        false => folders::open(place),
    }
}

/// This binds root, too. Where the file system does not have the flag, the mode alone keeps other users out.
fn set_immutable(folder: &OwnedFd, is_on: bool) {
    if let Ok(mut flags) = ioctl_getflags(folder) {
        flags.set(IFlags::IMMUTABLE, is_on);
        let _ = ioctl_setflags(folder, flags);
    }
}

/// A file about the mount at a folder. A storage that was made anew at another folder has two mounts for a while.
fn state(folder: &str, ending: &str) -> PathBuf {
    Path::new(STATE).join(format!("{}.{ending}", folder.trim_matches('/').replace('/', "+")))
}

/// Makes a file say a text, or takes it away. Answers with whether that changed anything.
async fn write(file: PathBuf, text: Option<String>, mode: u32) -> Result<bool, String> {
    on_disk(file, move |path| match text {
        Some(text) => put(Draft::new(
            Path::new("/"),
            NewFile { path: path.into(), text, mode, ..NewFile::default() },
        )?),
        None => remove(path),
    })
    .await
}

async fn on_disk<T: Send + 'static>(
    path: impl Into<PathBuf>,
    step: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> Result<T, String> {
    let path = path.into();
    let done =
        spawn_blocking(move || step(&path).map_err(|error| format!("{}: {error}", path.display())));
    done.await.map_err(|error| error.to_string())?
}

/// Says that a unit is not as it should be, with what `mount` or `umount` has told the journal since then.
async fn why_not(wanted: &str, unit: &str, since: SystemTime) -> String {
    let since = since.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64();
    let (since, of_unit) = (format!("--since=@{since:.3}"), format!("_SYSTEMD_UNIT={unit}"));
    let _ = system("journalctl", &["--sync"]).await;
    let said = system("journalctl", &["--quiet", "--output=cat", &since, &of_unit]).await;
    match said.unwrap_or_default().as_str() {
        "" => format!("it cannot be {wanted}: `systemctl status '{unit}'` tells why"),
        said => format!("it cannot be {wanted}: {said}"),
    }
}

async fn property(unit: &str, name: &str) -> Result<String, String> {
    systemctl(&["show", "--value", "--property", name, unit]).await
}

async fn systemctl(words: &[&str]) -> Result<String, String> {
    system("systemctl", words).await
}

async fn system(program: &str, words: &[&str]) -> Result<String, String> {
    let words = [program].into_iter().chain(words.iter().copied()).map(str::to_owned);
    let command = Command { run: words.collect(), timeout: Some(2 * MOUNT_SECONDS) };
    run(program, &command, With { is_quiet: true, ..With::default() }).await
}
