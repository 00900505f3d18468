//! Fetches the backup of a cluster from the storage that its recovery kit names.
//!
//! No cluster exists yet whose helper could do that, so the command reads the storage itself.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use peerage_api::cluster_backups::kit::{
    CLUSTER_SNAPSHOT_HOST, KitStorage, RecoveryKit, cluster_of_file,
};
use peerage_api::{ApiError, ErrorCode, text};
use peerage_base::process::Runner;
use peerage_base::restic::Restic;
use peerage_base::task::spawn_blocking;
use serde::Deserialize;
use tokio::process::Command;

use crate::client::source::{BackupInput, memory_file};
use crate::{CliError, Client, Console};

/// A larger file is no kit.
const KIT_BYTES_MAX: u64 = 1 << 20;
/// How many backups are tried, from the newest.
const ATTEMPTS_MAX: usize = 30;
const MOUNT_TIMEOUT: Duration = Duration::from_secs(60);
const MOUNT_OUTPUT_BYTES_MAX: u64 = 64 * 1024;
const RESTIC_TIMEOUT: Duration = Duration::from_secs(1800);

/// An opened storage.
enum Source {
    /// The directory of the backups. On a share, the open root keeps the mount alive.
    Directory {
        path: PathBuf,
        _root: Option<File>,
    },
    Restic(Arc<Restic>),
}

/// What restic lists of a snapshot.
#[derive(Deserialize)]
struct Snapshot {
    id: String,
    paths: Vec<PathBuf>,
}

/// Returns the kit in a file, or `None` if that is something else.
pub(super) fn read_kit(path: &Path) -> Option<Result<RecoveryKit, ApiError>> {
    fs::metadata(path).ok().filter(|file| file.is_file() && file.len() <= KIT_BYTES_MAX)?;
    let kit = RecoveryKit::parse(&text::decode_text(&fs::read(path).ok()?).ok()?)?;
    Some(kit.map_err(|error| ApiError::new(ErrorCode::BadRequest, error.to_string())))
}

/// Returns the newest intact backup of the kit's cluster, decrypted.
pub(super) async fn fetch_backup(
    kit: &RecoveryKit,
    client: &Client,
    console: &mut Console,
) -> Result<BackupInput, CliError> {
    let storage = &kit.cluster.storage;
    let listing = async {
        let source = Source::open(kit).await?;
        let files = source.list().await?;
        Ok::<_, ApiError>((source, files))
    };
    let (source, mut files) =
        console.with_progress("reading the storage", listing).await.map_err(|error| {
            failure(format!("cannot read the storage {storage}: {}", error.message)).hint(
                "run this as root, on a host that reaches the storage as the kit describes it",
            )
        })?;

    // The names end with their time.
    files.retain(|(name, _)| cluster_of_file(name).is_some());
    files.sort_by(|(a, _), (b, _)| time_of_file(b).cmp(time_of_file(a)));
    let mut newer_cluster = None;
    let mut attempts = 0;
    for (name, location) in &files {
        let cluster = cluster_of_file(name).unwrap_or_default();
        if !kit.cluster.id.starts_with(cluster) {
            newer_cluster.get_or_insert(cluster);
            continue;
        }
        attempts += 1;
        if attempts > ATTEMPTS_MAX {
            break;
        }

        let reading = source.read(name, location, &kit.cluster.passphrase, client);
        match console.with_progress("reading the backup", reading).await {
            Ok(backup) => {
                console.print_info(format_args!("using the backup {name}"));
                if let Some(cluster) = newer_cluster {
                    console.warn(format_args!(
                        "the cluster {cluster} has newer backups on {storage}; if it was rebuilt \
                         from this one, put that ID into the kit"
                    ));
                }
                return Ok(backup);
            }
            Err(error) => console.warn(format_args!("skipping {name}: {}", error.message)),
        }
    }

    let message = format!("{storage} has no usable backup of the cluster {}", kit.cluster.name);
    let hint = "check that this is the newest kit, and that a storage of the type dir is mounted";
    Err(ApiError::new(ErrorCode::NotFound, message).hint(hint).into())
}

fn time_of_file(name: &str) -> &str {
    name.splitn(3, '-').nth(2).unwrap_or_default()
}

impl Source {
    async fn open(kit: &RecoveryKit) -> Result<Self, ApiError> {
        let storage = match kit.cluster_storage().map_err(failure)? {
            KitStorage::Files(storage) => storage,
            KitStorage::Restic(repository) => {
                return Ok(Self::Restic(Restic::new(&repository).map_err(failure)?.into()));
            }
        };

        // The mount program reads the credentials from this process's memory.
        let (mut credentials, _) = memory_file().map_err(failure)?;
        let credentials_path =
            format!("/proc/{}/fd/{}", std::process::id(), credentials.as_raw_fd());
        let layout = storage.layout(&kit.cluster.storage, Path::new(&credentials_path));
        let layout = layout.map_err(|problem| failure(problem.message))?;
        let below = storage.backup_directory().map_err(|problem| failure(problem.message))?;
        let Some(unit) = layout.unit else {
            return Ok(Self::Directory { path: Path::new(&layout.path).join(below), _root: None });
        };

        let secret = unit.credentials.as_deref().unwrap_or_default();
        credentials.write_all(secret.as_bytes()).map_err(failure)?;
        let root = open_share(&mount_arguments(&unit.text)).await?;
        let path = format!("/proc/self/fd/{}/{below}", root.as_raw_fd()).into();
        Ok(Self::Directory { path, _root: Some(root) })
    }

    /// Returns the name of each file, with its path or the ID of its snapshot.
    async fn list(&self) -> Result<Vec<(String, String)>, ApiError> {
        let mut files = Vec::new();
        match self {
            Self::Directory { path, .. } => {
                let entries = fs::read_dir(path);
                for entry in
                    entries.map_err(|error| failure(format!("{}: {error}", path.display())))?
                {
                    let path = entry.map_err(failure)?.path();
                    files.push((file_name(&path), path.display().to_string()));
                }
            }
            Self::Restic(restic) => {
                let json =
                    run_restic(restic, ["snapshots", "--json", "--host", CLUSTER_SNAPSHOT_HOST])
                        .await?;
                let snapshots: Option<Vec<Snapshot>> =
                    serde_json::from_slice(&json).map_err(failure)?;
                for Snapshot { id, paths } in snapshots.unwrap_or_default() {
                    files.extend(paths.first().map(|path| (file_name(path), id)));
                }
            }
        }
        Ok(files)
    }

    /// Decrypts a backup, and checks that it is whole.
    async fn read(
        &self,
        name: &str,
        location: &str,
        passphrase: &str,
        client: &Client,
    ) -> Result<BackupInput, ApiError> {
        let (mut copy, mut path) = memory_file().map_err(failure)?;
        match self {
            Self::Directory { .. } => path = location.into(),
            Self::Restic(restic) => {
                let bytes = run_restic(restic, ["dump", location, &format!("/{name}")]).await?;
                copy.write_all(&bytes).map_err(failure)?;
            }
        }

        let backup = BackupInput::decrypt(&path, name.to_owned(), passphrase)?;
        let contents =
            (client.backups()?.look)(backup.path()).map_err(|error| backup.rename_in(error))?;
        match contents.damage {
            Some(damage) => Err(failure(damage)),
            None => Ok(backup),
        }
    }
}

/// Converts a mount unit to the arguments with which mount(8) mounts the same share read-only.
fn mount_arguments(unit: &str) -> Vec<String> {
    let [kind, options, what] = ["Type=", "Options=", "What="]
        .map(|key| unit.lines().find_map(|line| line.strip_prefix(key)).unwrap_or_default());
    // With `nofail`, mount could report success for a share that is missing.
    let options = format!("{},ro", options.replace(",nofail", ""));
    let what = what.replace("$$", "$").replace("%%", "%");
    vec!["-t".to_owned(), kind.to_owned(), "-o".to_owned(), options, what]
}

/// Mounts a share, opens its root, and detaches it. The kernel then unmounts it when this process
/// ends, however that happens.
async fn open_share(arguments: &[String]) -> Result<File, ApiError> {
    let directory = tempfile::TempDir::with_prefix("peerage-").map_err(failure)?.keep();
    let opening = async {
        run_mount_program("mount", arguments, &directory).await?;
        let root = File::open(&directory).map_err(failure);
        run_mount_program("umount", &["--lazy".to_owned()], &directory).await?;
        root
    };
    let root = opening.await;
    // This fails only if the share is still mounted, which `root` then reports.
    let _ = fs::remove_dir(&directory);
    root
}

async fn run_mount_program(
    program: &str,
    arguments: &[String],
    directory: &Path,
) -> Result<(), ApiError> {
    let mut command = Command::new(program);
    command.args(arguments).arg(directory);
    let output = Runner::new(command, MOUNT_TIMEOUT).capture(MOUNT_OUTPUT_BYTES_MAX).await;
    let output = output.map_err(|error| failure(format!("{program}: {error}")))?;
    if !output.status.success() {
        return Err(failure(String::from_utf8_lossy(&output.stderr).trim()));
    }
    Ok(())
}

/// Runs restic without a lock, so that it writes nothing to the repository.
async fn run_restic<const N: usize>(
    restic: &Arc<Restic>,
    arguments: [&str; N],
) -> Result<Vec<u8>, ApiError> {
    let restic = restic.clone();
    let arguments = arguments.map(str::to_owned);
    let running = spawn_blocking(move || {
        let arguments = ["--no-lock"].into_iter().chain(arguments.iter().map(String::as_str));
        restic.run(&Vec::from_iter(arguments), RESTIC_TIMEOUT)
    });
    running.await.map_err(failure)?.map_err(failure)
}

fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

fn failure(why: impl ToString) -> ApiError {
    ApiError::new(ErrorCode::Failed, why.to_string())
}
