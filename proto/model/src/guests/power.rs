//! Starting and stopping guests: what can be asked of which, and when it is done.

use std::fmt;
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::engine::{Engine, Source};
use super::guest::{Guest, Manager, State};

/// How long a guest is waited for, unless the caller says otherwise.
pub const DEADLINE: Duration = Duration::from_secs(60);

/// How long a guest is waited for at most.
pub const DEADLINE_MAX: Duration = Duration::from_secs(3600);

/// The exit code of a container that SIGKILL has ended, as the engine's word tells it.
const KILLED: &str = "(137)";

/// What can be done to a guest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Action {
    /// Start it.
    Start,
    /// Ask it to shut down.
    Stop,
    /// Ask it to shut down and start again.
    Restart,
    /// End it at once. What it has not written is lost.
    Kill,
    /// Give it no more processor time.
    Pause,
    /// Let it go on after a pause.
    Resume,
}

/// What an action needs, for a guest as it is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Need {
    /// The engine must be asked.
    Engine,
    /// Nothing: the guest is as the action would leave it.
    Nothing,
    /// It cannot be done, for this reason.
    Impossible(&'static str),
}

/// An action for one guest, as its engine is asked for it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    /// The engine.
    pub source: Source,
    /// The engine's id for the guest.
    pub id: String,
    /// The name of the guest.
    pub name: String,
    /// The unit of systemd that the guest names as its own.
    pub unit: Option<String>,
    /// What is to be done.
    pub action: Action,
    /// How many seconds the caller gives the guest; `None` leaves that to the engine.
    pub timeout_s: Option<u64>,
}

/// How far an engine has come when it answers an [`Order`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Taken {
    /// It is done.
    Done,
    /// It is done, but the guest did not end in time, so the engine has killed it.
    Killed,
    /// The guest was asked, and may ignore that.
    Begun,
    /// The guest was asked, and the engine will not tell whether it has done it.
    Untold,
    /// The unit that the order names does not exist any more, nor does the container.
    NoUnit,
}

impl Action {
    /// All that there are.
    pub const ALL: [Self; 6] =
        [Self::Start, Self::Stop, Self::Restart, Self::Kill, Self::Pause, Self::Resume];

    /// Its word.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Stop => "stop",
            Self::Restart => "restart",
            Self::Kill => "kill",
            Self::Pause => "pause",
            Self::Resume => "resume",
        }
    }

    /// What the action needs for a guest of this engine in this state.
    pub fn need(self, engine: Engine, state: State) -> Need {
        match (self, engine, state) {
            (_, Engine::Qemu, _) => {
                Need::Impossible("no engine manages this QEMU, so it is only shown")
            }
            (Self::Pause | Self::Resume, Engine::Machined, _) => {
                Need::Impossible("machined cannot pause a guest")
            }
            (Self::Start | Self::Resume, _, State::Running)
            | (Self::Stop | Self::Kill, _, State::Stopped)
            | (Self::Stop, _, State::Crashed)
            | (Self::Pause, _, State::Paused) => Need::Nothing,
            (Self::Start | Self::Stop | Self::Restart, _, State::Paused) => {
                Need::Impossible("it is paused: resume it first, or kill it")
            }
            (Self::Restart | Self::Pause | Self::Resume, _, State::Stopped) => {
                Need::Impossible("it is stopped: start it")
            }
            _ => Need::Engine,
        }
    }

    /// Whether the engine's list shows that the action has taken effect. `now` is `None` for a guest that is gone.
    pub fn is_seen(self, before: &Guest, now: Option<&Guest>) -> bool {
        let Some(now) = now else { return matches!(self, Self::Stop | Self::Kill) };
        // An engine may leave out the process or the time for a moment.
        let is_anew = now.since_ms.is_some_and(|since| Some(since) > before.since_ms)
            || now.pid.zip(before.pid).is_some_and(|(now, before)| now != before);
        match self {
            // A guest may end, or be started again, before anybody has looked.
            Self::Start => now.state == State::Running || (now.state.is_off() && is_anew),
            Self::Stop | Self::Kill => {
                now.state.is_off() || (now.state == State::Running && is_anew)
            }
            Self::Restart => now.state == State::Running && is_anew,
            Self::Pause => now.state == State::Paused,
            Self::Resume => now.state == State::Running,
        }
    }

    /// What the action does to this guest, for whoever is about to ask for it. It tells where a stop becomes a kill.
    pub fn effect(self, guest: &Guest) -> String {
        let engine = guest.engine;
        let effect = match (self, guest.unit(), engine) {
            (Self::Start, Some(unit), _) => format!("systemd starts {unit}"),
            (Self::Stop | Self::Restart, Some(unit), _) => {
                format!(
                    "systemd {self}s {unit}; the unit alone says how long the container has until it is killed"
                )
            }
            (Self::Start, ..) => format!("{engine} starts it"),
            (Self::Stop | Self::Restart, _, Engine::Docker | Engine::Podman) => format!(
                "{engine} sends its stop signal, and kills it if it has not ended after its stop timeout (usually 10 s)"
            ),
            (Self::Stop, ..) => {
                format!("{engine} asks it to shut down; nothing kills it if it goes on")
            }
            (Self::Restart, ..) => {
                format!("{engine} asks it to reboot; nothing kills it if it goes on")
            }
            (Self::Kill, ..) => {
                format!("{engine} ends it at once; what it has not written is lost")
            }
            (Self::Pause, ..) => "it keeps its memory, and gets no processor time".to_owned(),
            (Self::Resume, ..) => "it gets processor time again".to_owned(),
        };
        match self.aftermath(guest) {
            Some(aftermath) => format!("{effect}; {aftermath}"),
            None => effect,
        }
    }

    /// What has become of a guest after the engine has done the action.
    pub fn outcome(self, taken: Taken, before: &Guest, now: Option<&Guest>) -> String {
        let mut words = match now {
            None => format!("it has ended, and {} has removed it", before.engine),
            Some(now) => format!("it is {}", now.state_in_words()),
        };
        if taken == Taken::Killed
            || (self == Self::Stop && now.is_some_and(|it| it.word.ends_with(KILLED)))
        {
            words += &format!("; it did not end in time, so {} killed it", before.engine);
        }
        if let Some(aftermath) =
            now.filter(|now| !now.is_transient).and_then(|now| self.aftermath(now))
        {
            words += &format!("; {aftermath}");
        }
        words
    }

    /// What follows by itself after the guest was ended.
    fn aftermath(self, guest: &Guest) -> Option<String> {
        let manager = guest.manager.as_ref();
        let comes_back = manager.is_some_and(Manager::is_orchestrator)
            || (self == Self::Kill && guest.unit().is_some());
        match self {
            Self::Stop | Self::Kill if comes_back => {
                manager.map(|it| format!("it may be started again by {it}"))
            }
            Self::Stop | Self::Kill if guest.is_transient && guest.unit().is_none() => {
                Some(format!("{} removes it then", guest.engine))
            }
            _ => None,
        }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word())
    }
}

impl Order {
    /// The order for an action on this guest.
    pub fn new(guest: &Guest, action: Action, timeout: Option<Duration>) -> Self {
        Self {
            source: guest.source(),
            id: guest.id.clone(),
            name: guest.name.clone(),
            unit: guest.unit().map(str::to_owned),
            action,
            timeout_s: timeout.map(|timeout| timeout.as_secs().max(1)),
        }
    }

    /// How long the guest is waited for.
    pub fn deadline(&self) -> Duration {
        self.timeout_s.map_or(DEADLINE, Duration::from_secs).min(DEADLINE_MAX)
    }
}
