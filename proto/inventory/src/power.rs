//! Guest power actions: which actions are valid in which state, and how to detect their completion.

use std::fmt;
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::DEADLINE_MAX;
use super::engine::{Engine, Source};
use super::guest::{Guest, Kind, Manager, State};

/// Default timeout for a power action.
pub const DEADLINE: Duration = Duration::from_secs(60);

/// Suffix of the engine's status string for a container terminated by SIGKILL (its exit code).
const SIGKILL_SUFFIX: &str = "(137)";

/// Why a Proxmox VE container is neither paused nor resumed.
pub const PVE_CONTAINER_PAUSE_REFUSAL: &str = "Proxmox VE cannot pause a container: `pct suspend` \
    is an experimental checkpoint that stops it; use `stop` instead";

/// A power action on a guest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Action {
    /// Start the guest.
    Start,
    /// Shut the guest down gracefully.
    Stop,
    /// Reboot the guest gracefully.
    Restart,
    /// Force the guest to stop immediately. Unsaved data is lost.
    Kill,
    /// Pause the guest, so that it gets no CPU time.
    Pause,
    /// Resume a paused guest.
    Resume,
}

/// The work that an action requires, given the guest's current state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PowerRequirement {
    /// A request must be sent to the engine.
    Engine,
    /// The guest is already in the target state.
    Nothing,
    /// The action is not possible, for the given reason.
    Impossible(&'static str),
}

/// A request to an engine to perform a power action on one guest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PowerOrder {
    /// The engine.
    pub source: Source,
    /// The engine's id for the guest.
    pub id: String,
    /// The name of the guest.
    pub name: String,
    /// The systemd unit that manages the guest, according to the guest's own metadata.
    pub unit: Option<String>,
    /// The action to perform.
    pub action: Action,
    /// Timeout in seconds; `None` uses the engine's default.
    pub timeout_s: Option<u64>,
}

/// The state of an action when the engine responds to a [`PowerOrder`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PowerOutcome {
    /// The action has completed.
    Done,
    /// The guest did not stop in time, so the engine killed it.
    Killed,
    /// The request was passed on to the guest, which is free to ignore it.
    Begun,
    /// The request was passed to the guest, and the engine will not report the result.
    Untold,
    /// Neither the systemd unit named in the request nor the container exists any more.
    NoUnit,
}

impl Action {
    /// All actions.
    pub const ALL: [Self; 6] =
        [Self::Start, Self::Stop, Self::Restart, Self::Kill, Self::Pause, Self::Resume];

    /// Returns the serialized name of the action.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Stop => "stop",
            Self::Restart => "restart",
            Self::Kill => "kill",
            Self::Pause => "pause",
            Self::Resume => "resume",
        }
    }

    /// Returns what the action requires for a guest of this engine, kind and state.
    pub fn requirement(self, engine: Engine, kind: Kind, state: State) -> PowerRequirement {
        match (self, engine, state) {
            (Self::Pause | Self::Resume, Engine::Pve, _) if kind == Kind::Container => {
                PowerRequirement::Impossible(PVE_CONTAINER_PAUSE_REFUSAL)
            }
            (_, Engine::Qemu, _) => PowerRequirement::Impossible(
                "this QEMU process is not managed by libvirt or \
                 another engine, so peerage can only display it",
            ),
            (Self::Pause | Self::Resume, Engine::Machined, _) => {
                PowerRequirement::Impossible("systemd-machined cannot pause a guest")
            }
            (Self::Start | Self::Resume, _, State::Running)
            | (Self::Stop | Self::Kill, _, State::Stopped)
            | (Self::Stop, _, State::Crashed)
            | (Self::Pause, _, State::Paused) => PowerRequirement::Nothing,
            (Self::Start | Self::Stop | Self::Restart, _, State::Paused) => {
                PowerRequirement::Impossible("it is paused: resume it first, or kill it")
            }
            (Self::Restart | Self::Pause | Self::Resume, _, State::Stopped) => {
                PowerRequirement::Impossible("it is stopped: start it")
            }
            _ => PowerRequirement::Engine,
        }
    }

    /// Returns whether the engine's guest list shows that the action has taken effect. `now` is
    /// `None` if the guest no longer exists.
    pub fn has_taken_effect(self, before: &Guest, now: Option<&Guest>) -> bool {
        let Some(now) = now else { return matches!(self, Self::Stop | Self::Kill) };
        // Compare the PID and the start time only if they are present, because an engine can
        // briefly omit them.
        let has_later_time = now.since_ms.is_some_and(|since| Some(since) > before.since_ms);
        let has_new_pid = now.pid.zip(before.pid).is_some_and(|(new, old)| new != old);
        let has_restarted = has_later_time || has_new_pid;
        match self {
            // A start also counts if the guest has already exited again, which can happen between
            // two polls.
            Self::Start => now.state == State::Running || (now.state.is_off() && has_restarted),
            Self::Stop | Self::Kill => {
                now.state.is_off() || (now.state == State::Running && has_restarted)
            }
            Self::Restart => now.state == State::Running && has_restarted,
            Self::Pause => now.state == State::Paused,
            Self::Resume => now.state == State::Running,
        }
    }

    /// Describes what the action will do to this guest, for display before it is requested.
    /// Mentions when a stop escalates to a kill.
    pub fn effect(self, guest: &Guest) -> String {
        let engine = guest.engine;
        let effect = match (self, guest.unit(), engine) {
            (Self::Start, Some(unit), _) => format!("systemd starts {unit}"),
            (Self::Stop | Self::Restart, Some(unit), _) => {
                format!(
                    "systemd {self}s {unit}, whose own timeout decides when the container is \
                     killed"
                )
            }
            (Self::Start, ..) => format!("{engine} starts it"),
            (Self::Stop | Self::Restart, _, Engine::Docker | Engine::Podman) => format!(
                "{engine} sends the stop signal, and kills the container if it is still running \
                 after its stop timeout (usually 10 s)"
            ),
            (Self::Stop, ..) if guest.is_ha_vm() => {
                "Proxmox HA asks it to shut down, and kills it if it still runs after the timeout"
                    .to_owned()
            }
            (Self::Restart, _, Engine::Pve) if guest.kind == Kind::Container => {
                format!("{engine} shuts the guest down and starts it again, and does not force it")
            }
            (Self::Stop, ..) => {
                format!("{engine} asks the guest to shut down, and does not force it")
            }
            (Self::Restart, _, Engine::Libvirt) => {
                "libvirt asks the guest to reboot, and does not force it; since version 0.4, a VM \
                 with pending changes is shut down and started instead"
                    .to_owned()
            }
            (Self::Restart, ..) => {
                format!("{engine} asks the guest to reboot, and does not force it")
            }
            (Self::Kill, ..) => {
                format!("{engine} stops the guest immediately; unsaved data is lost")
            }
            (Self::Pause, ..) => "it is frozen, and keeps its memory".to_owned(),
            (Self::Resume, ..) => "it continues to run".to_owned(),
        };
        match self.describe_side_effect(guest) {
            Some(side_effect) => format!("{effect}; {side_effect}"),
            None => effect,
        }
    }

    /// Describes the state of the guest after the engine has performed the action.
    pub fn outcome(
        self,
        engine_outcome: PowerOutcome,
        before: &Guest,
        now: Option<&Guest>,
    ) -> String {
        let mut message = match now {
            None => format!("it has stopped, and {} has removed it", before.engine),
            Some(now) => format!("it is {}", now.describe_state()),
        };
        let stop_ended_in_sigkill =
            self == Self::Stop && now.is_some_and(|guest| guest.word.ends_with(SIGKILL_SUFFIX));
        if engine_outcome == PowerOutcome::Killed || stop_ended_in_sigkill {
            message += &format!("; it did not stop in time, so {} killed it", before.engine);
        } else if self == Self::Stop && before.is_ha_vm() {
            message += "; if its shutdown took longer than the timeout, Proxmox HA killed it";
        }
        if let Some(now) = now
            && !now.is_transient
            && let Some(side_effect) = self.describe_side_effect(now)
        {
            message += &format!("; {side_effect}");
        }
        message
    }

    /// Describes what happens automatically after the guest stops, such as a restart or removal.
    fn describe_side_effect(self, guest: &Guest) -> Option<String> {
        let manager = guest.manager.as_ref();
        let unit_may_restart = self == Self::Kill && guest.unit().is_some();
        let comes_back = manager.is_some_and(Manager::is_orchestrator) || unit_may_restart;
        match self {
            Self::Stop | Self::Kill if guest.is_ha_managed() => {
                Some("Proxmox HA keeps it stopped until it is started".to_owned())
            }
            Self::Stop | Self::Kill if comes_back => {
                manager.map(|manager| format!("{manager} may start it again"))
            }
            Self::Stop | Self::Kill if guest.is_transient && guest.unit().is_none() => {
                Some(format!("{} removes it when it stops", guest.engine))
            }
            _ => None,
        }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl PowerOrder {
    /// Creates the request for `action` on `guest`. Without `timeout`, a shutdown gets the guest's
    /// own timeout, if it has one.
    pub fn new(guest: &Guest, action: Action, timeout: Option<Duration>) -> Self {
        let shuts_down = matches!(action, Action::Stop | Action::Restart);
        let timeout = match (timeout, guest.pve) {
            (None, Some(pve)) if shuts_down => pve.shutdown_timeout(),
            _ => timeout,
        };
        Self {
            source: guest.source(),
            id: guest.id.clone(),
            name: guest.name.clone(),
            unit: guest.unit().map(str::to_owned),
            action,
            timeout_s: timeout.map(|timeout| timeout.as_secs().max(1)),
        }
    }

    /// Returns how long to wait for the action to complete.
    pub fn deadline(&self) -> Duration {
        self.timeout_s.map_or(DEADLINE, Duration::from_secs).min(DEADLINE_MAX)
    }

    /// Returns whether a container's own stop timeout applies, which only its engine or unit knows.
    pub fn uses_timeout_of_guest(&self) -> bool {
        self.timeout_s.is_none()
            && matches!(self.action, Action::Stop | Action::Restart)
            && matches!(self.source.engine, Engine::Docker | Engine::Podman)
    }

    /// Returns how long to wait for the engine's response.
    pub fn response_timeout(&self) -> Duration {
        match self.uses_timeout_of_guest() {
            true => DEADLINE_MAX + 2 * self.grace_period(),
            false => self.deadline() + self.grace_period(),
        }
    }

    /// Returns how much longer than the [`deadline`](Self::deadline) the engine may take. It can
    /// kill the guest at the deadline, and needs time to report that. Proxmox VE also has to start
    /// the guest after a shutdown, and its two HA daemons each poll every 10 s.
    pub fn grace_period(&self) -> Duration {
        Duration::from_secs(if self.source.engine == Engine::Pve { 60 } else { 10 })
    }
}
