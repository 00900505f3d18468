//! Gives the CLI, which does not depend on the helper's crate, the installer of `peerage setup`.

use std::path::Path;
use std::sync::mpsc::Sender;

use peerage_api::{ApiError, ErrorCode};
use peerage_cli::{Installer, MissingSoftware};
use peerage_helper::packages::{self, InstallError};

pub(super) const INSTALLER: Installer = Installer { find_missing, add_container_engine, install };

const ROOT: &str = "/";

fn find_missing() -> Result<MissingSoftware, ApiError> {
    let root = Path::new(ROOT);
    let mut names = packages::missing(root).map_err(to_api_error)?;
    names.extend(packages::unconfigured());
    names.extend(packages::missing_wireguard(root));
    names.sort_unstable();
    names.dedup();
    Ok(MissingSoftware {
        packages: names.into_iter().map(str::to_owned).collect(),
        is_libvirt_stopped: !packages::is_libvirt_started(root),
        is_container_engine_stopped: false,
    })
}

fn add_container_engine(missing: &mut MissingSoftware) -> Result<(), ApiError> {
    let root = Path::new(ROOT);
    let package = packages::missing_container_engine(root).map_err(to_api_error)?;
    missing.packages.extend(package.map(str::to_owned));
    missing.packages.extend(packages::missing_btrfs_tools(root).map(str::to_owned));
    missing.is_container_engine_stopped =
        package.is_some() || packages::stopped_container_engine(root).is_some();
    Ok(())
}

fn install(missing: &MissingSoftware, output: Sender<String>) -> Result<(), ApiError> {
    let names = Vec::from_iter(missing.packages.iter().map(String::as_str));
    let install = async {
        if !names.is_empty() {
            // The installation goes on if nobody reads its output.
            packages::install(&names, move |line| drop(output.send(line))).await?;
        }
        if !packages::is_libvirt_started(Path::new(ROOT)) {
            packages::start_libvirt().await?;
        }
        if missing.is_container_engine_stopped {
            packages::start_container_engine().await?;
        }
        Ok(())
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| ApiError::new(ErrorCode::Failed, error.to_string()))?;
    runtime.block_on(install).map_err(to_api_error)
}

fn to_api_error(error: InstallError) -> ApiError {
    let hint = match error {
        InstallError::NoManager(_) | InstallError::NoContainerEngine => {
            "install that yourself, and run `peerage setup` again"
        }
        _ => "correct that and run `peerage setup` again, or leave it out with --no-packages",
    };
    ApiError::new(ErrorCode::Failed, error.to_string()).hint(hint)
}
