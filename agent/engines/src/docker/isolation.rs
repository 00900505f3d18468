//! Inspects a container, its volumes and the containers with which it shares namespaces.

use std::fs;
use std::io::{BufReader, Read as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use hyper::Method;
use peerage_api::text::url_encoded;
use peerage_base::blocking::run_isolated;
use peerage_guest::GuestError;
use peerage_guest::host_access::docker::{check_container, is_confined_volume};
use peerage_guest::host_access::{HostAccess, oci};
use serde_json::Value;

use super::{ContainerSummary, Docker, success_body};
use crate::discovery::EngineSite;
use crate::driver::{Driver as _, EngineError};
use crate::http::parse_json;
use crate::logs::open_regular;

/// Maximum number of containers that may share namespaces.
const CONTAINERS_MAX: usize = 32;

/// The limits for an OCI configuration, whose path a user's engine chooses.
const CONFIG_BYTES_MAX: u64 = 4 << 20;
const CONFIG_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns how a container reaches its host, if it does.
pub(super) async fn host_access(
    site: &EngineSite,
    id: &str,
) -> Result<Option<HostAccess>, GuestError> {
    let mut docker = Docker::new(site);
    docker.connect().await?;
    let container = docker.inspect(id).await?;
    Ok(docker.check_group(id, &container).await.err())
}

impl Docker {
    /// Checks a container, and transitively each one with which it shares a namespace.
    async fn check_group(&mut self, id: &str, container: &Value) -> Result<(), HostAccess> {
        let mut checked = vec![id.to_owned()];
        let mut pending = self.check_one(id, container).await?;
        let neighbours = self.containers_in_pid_namespace(container).await;
        pending.extend(neighbours.map_err(|_| HostAccess::Unknown)?);
        while let Some(id) = pending.pop() {
            if checked.contains(&id) {
                continue;
            }
            let container = self.inspect(&id).await.map_err(|_| HostAccess::Unknown)?;
            if checked.len() >= CONTAINERS_MAX {
                return Err(HostAccess::Unknown);
            }
            pending.extend(self.check_one(&id, &container).await?);
            checked.push(id);
        }
        Ok(())
    }

    /// Checks a container, and returns those whose namespaces it has joined.
    async fn check_one(&mut self, id: &str, container: &Value) -> Result<Vec<String>, HostAccess> {
        let dependencies = check_container(container)?;
        for (name, path) in dependencies.volumes {
            let volume = self.get_json(&format!("/volumes/{}", url_encoded(&name, false))).await;
            if !is_confined_volume(&volume.unwrap_or_default()) {
                return Err(HostAccess::Mount(path));
            }
        }
        if self.is_podman {
            oci::check_config(&self.read_oci_config(id).await.ok_or(HostAccess::Unknown)?)?;
        }
        Ok(dependencies.containers)
    }

    async fn read_oci_config(&mut self, id: &str) -> Option<Value> {
        let path = format!("/v4.0.0/libpod/containers/{}/json", url_encoded(id, false));
        let body = self.client.request(Method::GET, &path, "").await.and_then(success_body).ok()?;
        let file = PathBuf::from(parse_json::<Value>(body).await.ok()?["OCIConfigPath"].as_str()?);
        let config = run_isolated("OCIConfigPath", CONFIG_TIMEOUT, move || {
            let (file, _) = open_regular(&file).ok()?;
            serde_json::from_reader(BufReader::new(file.take(CONFIG_BYTES_MAX))).ok()
        });
        config.await.ok()?
    }

    /// Returns the containers whose files this one reaches through `/proc/PID/root`. Its own
    /// configuration does not name those that have joined it.
    async fn containers_in_pid_namespace(
        &mut self,
        container: &Value,
    ) -> Result<Vec<String>, EngineError> {
        let [pid_namespace, mount_namespace] =
            ["pid", "mnt"].map(|name| namespace(&init_of(container), name));
        // Inspecting every container is slow, so first look for a process that could belong to one.
        let mut processes =
            fs::read_dir("/proc").map_err(EngineError::failed)?.flatten().map(|entry| entry.path());
        let mut found = Vec::new();
        if pid_namespace.is_some()
            && processes.any(|process| {
                namespace(&process, "pid") == pid_namespace
                    && namespace(&process, "mnt")
                        .is_some_and(|mounts| Some(mounts) != mount_namespace)
            })
        {
            for ContainerSummary { id, .. } in self.get_json::<Vec<_>>("/containers/json").await? {
                if namespace(&init_of(&self.inspect(&id).await?), "pid") == pid_namespace {
                    found.push(id);
                }
            }
        }
        Ok(found)
    }
}

/// Returns the directory in `/proc` of a container's init process.
fn init_of(container: &Value) -> PathBuf {
    PathBuf::from(format!("/proc/{}", container["State"]["Pid"].as_u64().unwrap_or(0)))
}

fn namespace(process: &Path, name: &str) -> Option<PathBuf> {
    fs::read_link(process.join("ns").join(name)).ok()
}
