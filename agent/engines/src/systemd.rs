//! systemd integration: the units that run engines and containers, and a D-Bus client.

use std::path::Path;

use peerage_inventory::{Action, Engine, Health, PowerOutcome, Source};
use serde::Serialize;
use tokio::net::UnixStream;
use zbus::connection::Builder;
use zbus::wire::DynamicType;
use zbus::{Connection, Message, OwnedVariant};

use super::discovery::BUS;
use super::driver::EngineError;
use super::{command, processes};

pub(super) const SYSTEMD: &str = "org.freedesktop.systemd1";

/// Search path for system units (systemd.unit(5)).
const UNIT_DIRS: [&str; 7] = [
    "/etc/systemd/system",
    "/run/systemd/system",
    "/run/systemd/generator",
    "/run/systemd/transient",
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
];

/// A D-Bus connection.
pub(super) struct Bus(pub(super) Connection);

impl Bus {
    pub(super) async fn connect(socket: &Path) -> Result<Self, EngineError> {
        let stream = UnixStream::connect(socket).await.and_then(UnixStream::into_std);
        let stream = stream.map_err(|error| EngineError::from_io(socket, &error))?;
        Builder::unix_stream(stream).build().await.map(Self).map_err(bus_error)
    }

    /// Calls `INTERFACE.METHOD` on an object of a service.
    pub(super) async fn call_method(
        &self,
        (service, object): (&str, &str),
        method: &str,
        arguments: &(impl Serialize + DynamicType + Sync),
    ) -> Result<Message, EngineError> {
        let (interface, method) = method.rsplit_once('.').unwrap_or_default();
        self.0
            .call_method(Some(service), object, Some(interface), method, arguments)
            .await
            .map_err(bus_error)
    }

    /// Returns a unit's `ActiveState`, such as `active` or `failed`.
    pub(super) async fn unit_active_state(&self, unit: &str) -> Result<String, EngineError> {
        let escaped = unit.bytes().map(|byte| match byte.is_ascii_alphanumeric() {
            true => char::from(byte).to_string(),
            false => format!("_{byte:02x}"),
        });
        let object = format!("/org/freedesktop/systemd1/unit/{}", String::from_iter(escaped));
        let property = ("org.freedesktop.systemd1.Unit", "ActiveState");
        let reply = self
            .call_method((SYSTEMD, &object), "org.freedesktop.DBus.Properties.Get", &property)
            .await?;
        reply.body().deserialize::<OwnedVariant>().and_then(String::try_from).map_err(bus_error)
    }
}

/// Converts an error from D-Bus or from a service on it.
pub(super) fn bus_error(error: zbus::Error) -> EngineError {
    // zbus has several variants for a service's error, and prints each as `NAME: MESSAGE`.
    let text = error.to_string();
    let named = text.split_once(": ").filter(|(name, _)| name.starts_with("org.freedesktop."));
    let Some((name, message)) = named else { return EngineError::failed(text) };
    let health = match name.rsplit('.').next() {
        Some("AccessDenied" | "InteractiveAuthorizationRequired") => Health::Denied,
        Some("ServiceUnknown" | "NameHasNoOwner" | "UnitMasked") => Health::Absent,
        _ => Health::Failed,
    };
    EngineError::new(health, message)
}

/// Returns whether `NAME.socket` is active while `NAME.service` is not, so that a connection would
/// start the service.
pub(super) async fn awaits_socket_activation(name: &str) -> bool {
    let Ok(bus) = Bus::connect(Path::new(BUS)).await else { return false };
    is_running(&bus, &format!("{name}.service")).await == Ok(false)
        && is_running(&bus, &format!("{name}.socket")).await == Ok(true)
}

async fn is_running(bus: &Bus, unit: &str) -> Result<bool, EngineError> {
    Ok(matches!(&*bus.unit_active_state(unit).await?, "active" | "reloading"))
}

/// Returns whether a system unit has a unit file. May block.
pub fn unit_exists(unit: &str) -> bool {
    let template = unit.split_once('@').map(|(name, _)| format!("{name}@.service"));
    UNIT_DIRS.iter().map(Path::new).any(|folder| {
        folder.join(unit).exists()
            || template.as_ref().is_some_and(|file| folder.join(file).exists())
    })
}

/// Returns whether `unit` really runs the container with this name and id. Any image can carry a
/// label that names a unit, and permission to stop that container must not allow stopping, say,
/// sshd. `pid` is `None` if the container is not running.
pub(super) async fn unit_runs_container(
    source: Source,
    unit: &str,
    container: [&str; 2],
    pid: Option<u32>,
) -> Result<bool, EngineError> {
    if !is_service_name(unit) {
        return Ok(false);
    }
    let start = unit_property(source.user, unit, "ExecStart").await?;
    // Accept the unit if the container's parent process (its monitor) is in the unit's cgroup. Also
    // require `PODMAN_SYSTEMD_UNIT`, because Podman's own service starts monitors too but does not
    // set it.
    let group = pid.and_then(processes::parent_pid).and_then(processes::cgroup_path);
    let holds_container = group.is_some_and(|group| group.split('/').any(|part| part == unit))
        && is_podman_unit(source, unit).await?;
    Ok(holds_container
        || container_in_exec_start(&start, source.engine)
            .is_some_and(|name| container.contains(&name)))
}

/// Returns whether `unit` is one that Podman has generated for a pod. Its command names no container,
/// so a stopped container can be tied to it only by its label.
pub(super) async fn unit_starts_pod(source: Source, unit: &str) -> Result<bool, EngineError> {
    Ok(is_service_name(unit)
        && starts_pod(&unit_property(source.user, unit, "ExecStart").await?)
        && is_podman_unit(source, unit).await?)
}

/// Returns whether systemd knows the unit.
pub(super) async fn is_unit_loaded(source: Source, unit: &str) -> Result<bool, EngineError> {
    Ok(is_service_name(unit)
        && unit_property(source.user, unit, "LoadState").await?.trim() != "not-found")
}

async fn is_podman_unit(source: Source, unit: &str) -> Result<bool, EngineError> {
    Ok(unit_property(source.user, unit, "Environment").await?.contains("PODMAN_SYSTEMD_UNIT="))
}

fn is_service_name(unit: &str) -> bool {
    unit.ends_with(".service")
        && unit.chars().all(|c| c.is_ascii_alphanumeric() || "@:._-\\".contains(c))
}

/// Returns the words of the command in an `ExecStart` value from `systemctl show`.
fn exec_start_words(start: &str) -> Option<Vec<&str>> {
    Some(start.split_once("argv[]=")?.1.split(" ; ").next()?.split([' ', '=']).collect())
}

fn starts_pod(start: &str) -> bool {
    let is_verb =
        |pair: &[&str]| matches!(pair, ["kube", "play"] | ["play", "kube"] | ["pod", "start"]);
    exec_start_words(start).is_some_and(|args| {
        args[0].rsplit('/').next() == Some("podman") && args.windows(2).any(is_verb)
    })
}

/// Returns the container that an `ExecStart` value from `systemctl show` runs or starts with this
/// engine.
fn container_in_exec_start(start: &str, engine: Engine) -> Option<&str> {
    let args = exec_start_words(start)?;
    let verb = *args.iter().find(|word| ["run", "start"].contains(word))?;
    if args[0].rsplit('/').next() != Some(engine.as_str()) {
        return None;
    }
    match verb {
        "run" => args.windows(2).find(|pair| pair[0] == "--name").map(|pair| pair[1]),
        _ => args.last().copied(),
    }
}

/// Starts, stops or restarts a unit and waits for the job to finish.
pub(super) async fn control_unit(
    user: Option<u32>,
    unit: &str,
    action: Action,
) -> Result<PowerOutcome, EngineError> {
    let mut outcome = PowerOutcome::Done;
    if action != Action::Start {
        run_systemctl(user, &["stop", "--", unit]).await?;
        // The unit's main process exits with the container's exit code, which is 137 after SIGKILL.
        let status = unit_property(user, unit, "ExecMainStatus").await;
        if status.is_ok_and(|status| status.trim() == "137") {
            outcome = PowerOutcome::Killed;
        }
    }
    if action != Action::Stop {
        run_systemctl(user, &["start", "--", unit]).await?;
    }
    Ok(outcome)
}

async fn unit_property(user: Option<u32>, unit: &str, name: &str) -> Result<String, EngineError> {
    run_systemctl(user, &["show", "--value", "--property", name, "--", unit]).await
}

async fn run_systemctl(user: Option<u32>, args: &[&str]) -> Result<String, EngineError> {
    let scope = if user.is_some() { "--user" } else { "--system" };
    command::run_command(user, &[&["systemctl", scope], args].concat()).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exec_start_matches_only_by_container_name_and_engine() {
        for (command, named) in [
            ("/usr/bin/podman run --network=web --name=db --rm postgres", Some("db")),
            ("/usr/bin/podman container run --name db web", Some("db")),
            ("/usr/bin/podman start -a db", Some("db")),
            ("/usr/bin/podman run web", None),
            ("/usr/bin/docker run --name db x", None),
            ("/usr/sbin/sshd start db", None),
        ] {
            let shown = format!("{{ path=x ; argv[]={command} ; ignore_errors=no }}");
            assert_eq!(container_in_exec_start(&shown, Engine::Podman), named, "{command}");
        }
    }

    #[test]
    fn units_of_kube_and_pod_quadlets_start_a_pod() {
        for (command, is_pod) in [
            ("/usr/bin/podman kube play --replace --service-container=true /etc/shop.yaml", true),
            ("/usr/bin/podman pod start --pod-id-file=/run/shop.pod-id", true),
            ("/usr/bin/podman run --name db x", false),
            ("/usr/sbin/sshd kube play", false),
        ] {
            let shown = format!("{{ path=x ; argv[]={command} ; ignore_errors=no }}");
            assert_eq!(starts_pod(&shown), is_pod, "{command}");
        }
    }
}
