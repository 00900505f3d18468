//! systemd integration: the units that run engines and containers, and a D-Bus client.

use std::path::Path;

use peerage_model::guests::{Action, Engine, Health, Source, Taken};
use serde::Serialize;
use tokio::net::UnixStream;
use zbus::connection::Builder;
use zbus::wire::DynamicType;
use zbus::{Connection, Message, OwnedVariant};

use super::driver::Trouble;
use super::finding::BUS;
use super::{command, processes};

pub(super) const SYSTEMD: &str = "org.freedesktop.systemd1";

/// Search path for system units (systemd.unit(5)).
const UNIT_FOLDERS: [&str; 7] = [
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
    pub(super) async fn at(socket: &Path) -> Result<Self, Trouble> {
        let stream = UnixStream::connect(socket).await.and_then(UnixStream::into_std);
        let stream = stream.map_err(|error| Trouble::at(socket, &error))?;
        Builder::unix_stream(stream).build().await.map(Self).map_err(trouble)
    }

    /// Calls `INTERFACE.METHOD` on an object of a service.
    pub(super) async fn call(
        &self,
        (service, object): (&str, &str),
        method: &str,
        arguments: &(impl Serialize + DynamicType + Sync),
    ) -> Result<Message, Trouble> {
        let (interface, method) = method.rsplit_once('.').unwrap_or_default();
        self.0
            .call_method(Some(service), object, Some(interface), method, arguments)
            .await
            .map_err(trouble)
    }

    /// Returns a unit's `ActiveState`, such as `active` or `failed`.
    pub(super) async fn state_of(&self, unit: &str) -> Result<String, Trouble> {
        let escaped = |byte: u8| match byte.is_ascii_alphanumeric() {
            true => char::from(byte).to_string(),
            false => format!("_{byte:02x}"),
        };
        let object = format!(
            "/org/freedesktop/systemd1/unit/{}",
            unit.bytes().map(escaped).collect::<String>()
        );
        let wanted = ("org.freedesktop.systemd1.Unit", "ActiveState");
        let answer =
            self.call((SYSTEMD, &object), "org.freedesktop.DBus.Properties.Get", &wanted).await?;
        answer.body().deserialize::<OwnedVariant>().and_then(String::try_from).map_err(trouble)
    }
}

/// Converts an error from D-Bus or from a service on it.
pub(super) fn trouble(error: zbus::Error) -> Trouble {
    // zbus has several variants for a service's error, and prints each as `NAME: MESSAGE`.
    let text = error.to_string();
    let named = text.split_once(": ").filter(|(name, _)| name.starts_with("org.freedesktop."));
    let Some((name, words)) = named else { return Trouble::failed(text) };
    let health = match name.rsplit('.').next() {
        Some("AccessDenied" | "InteractiveAuthorizationRequired") => Health::Denied,
        Some("ServiceUnknown" | "NameHasNoOwner" | "UnitMasked") => Health::Absent,
        _ => Health::Failed,
    };
    Trouble::new(health, words)
}

/// Returns whether `NAME.socket` is active while `NAME.service` is not, so that a connection would
/// start the service.
pub(super) async fn waits_for_call(name: &str) -> bool {
    let Ok(bus) = Bus::at(Path::new(BUS)).await else { return false };
    let runs = async |kind: &str| {
        let state = bus.state_of(&format!("{name}.{kind}")).await;
        state.map(|state| state == "active" || state == "reloading")
    };
    runs("service").await == Ok(false) && runs("socket").await == Ok(true)
}

/// Returns whether a system unit has a unit file. May block.
pub fn unit_exists(unit: &str) -> bool {
    let template = unit.split_once('@').map(|(name, _)| format!("{name}@.service"));
    let is_in = |folder: &&str| {
        let has = |file: &str| Path::new(folder).join(file).exists();
        has(unit) || template.as_deref().is_some_and(has)
    };
    UNIT_FOLDERS.iter().any(is_in)
}

/// Returns whether `unit` really runs the container with this name and id. Any image can carry a
/// label that names a unit, and permission to stop that container must not allow stopping, say,
/// sshd. `pid` is `None` if the container is not running.
pub(super) async fn runs(
    source: Source,
    unit: &str,
    container: [&str; 2],
    pid: Option<u32>,
) -> Result<bool, Trouble> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "@:._-\\".contains(c);
    if !unit.ends_with(".service") || !unit.chars().all(is_plain) {
        return Ok(false);
    }
    let start = property(source.user, unit, "ExecStart").await?;
    // The parent of a container's init process is the monitor that the unit started. Podman's own
    // service also starts monitors, but does not set this variable.
    let group = pid.and_then(processes::parent).and_then(processes::group);
    let holds_it = group.is_some_and(|group| group.split('/').any(|part| part == unit))
        && property(source.user, unit, "Environment").await?.contains("PODMAN_SYSTEMD_UNIT=");
    Ok(holds_it || named_by(&start, source.engine).is_some_and(|name| container.contains(&name)))
}

/// Returns the container that an `ExecStart` value from `systemctl show` runs or starts with this
/// engine.
fn named_by(start: &str, engine: Engine) -> Option<&str> {
    let words: Vec<&str> =
        start.split_once("argv[]=")?.1.split(" ; ").next()?.split([' ', '=']).collect();
    match words.iter().find(|word| ["run", "start"].contains(word))? {
        _ if words[0].rsplit('/').next() != Some(engine.word()) => None,
        &"run" => words.windows(2).find(|pair| pair[0] == "--name").map(|pair| pair[1]),
        _ => words.last().copied(),
    }
}

/// Starts, stops or restarts a unit and waits for the job to finish.
pub(super) async fn act(user: Option<u32>, unit: &str, action: Action) -> Result<Taken, Trouble> {
    let mut taken = Taken::Done;
    if action != Action::Start {
        systemctl(user, &["stop", "--", unit]).await?;
        // The monitor exits with its container's exit code, which is 137 after SIGKILL.
        if property(user, unit, "ExecMainStatus").await.is_ok_and(|status| status.trim() == "137") {
            taken = Taken::Killed;
        }
    }
    if action != Action::Stop {
        systemctl(user, &["start", "--", unit]).await?;
    }
    Ok(taken)
}

async fn property(user: Option<u32>, unit: &str, name: &str) -> Result<String, Trouble> {
    systemctl(user, &["show", "--value", "--property", name, "--", unit]).await
}

async fn systemctl(user: Option<u32>, words: &[&str]) -> Result<String, Trouble> {
    let scope = if user.is_some() { "--user" } else { "--system" };
    command::run(user, &[&["systemctl", scope], words].concat()).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_unit_names_a_container_only_by_its_name_and_only_for_its_engine() {
        for (command, named) in [
            ("/usr/bin/podman run --network=web --name=db --rm postgres", Some("db")),
            ("/usr/bin/podman container run --name db web", Some("db")),
            ("/usr/bin/podman start -a db", Some("db")),
            ("/usr/bin/podman run web", None),
            ("/usr/bin/docker run --name db x", None),
            ("/usr/sbin/sshd start db", None),
        ] {
            let shown = format!("{{ path=x ; argv[]={command} ; ignore_errors=no }}");
            assert_eq!(named_by(&shown, Engine::Podman), named, "{command}");
        }
    }
}
