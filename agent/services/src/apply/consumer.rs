//! A consumer applies part of the settings to the host. Changes are debounced, and failures are
//! retried with backoff.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use peerage_crdt::{Path, Stamp};
use peerage_model::hands::Followed;
use peerage_model::metrics;
use peerage_model::settings::typed;
use peerage_types::backoff::Backoff;
use rand::RngExt;
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::due::Due;
use super::ground::Ground;
use super::hook::Hook;
use super::section;
use super::sheet::Fields;
use super::standing::{Description, Standing};
use super::storage::{self, PROBE_EVERY, STORAGES, SWEEP};
use super::template::Template;

/// Path prefix of hook documents.
pub(super) const HOOKS: &str = "hooks/";
pub(super) const TEMPLATES: &str = "templates/";

/// Backoff before a failed consumer is retried.
const AGAIN: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(300));

/// What a consumer does.
#[derive(Debug)]
enum Kind {
    Hook(Hook),
    Template(Template),
    Section(Followed),
    /// Sets up one storage. Holds the error if the server has rejected the password.
    Storage(OnceLock<String>),
    /// Unmounts storages that were removed.
    Sweep,
    /// Sends this node's metrics to a server.
    Metrics(metrics::Schedule),
}

impl Kind {
    /// Determines the kind of consumer from its path and fields.
    fn of(path: &Path, fields: &Fields) -> Result<Self, Arc<str>> {
        let value = || Value::Object(fields.clone().into_iter().collect());
        if let Some(followed) =
            Followed::ALL.into_iter().find(|one| section::path_of(*one) == *path)
        {
            Ok(Self::Section(followed))
        } else if path.as_str() == SWEEP {
            Ok(Self::Sweep)
        } else if path.begins_with(STORAGES) {
            Ok(Self::Storage(OnceLock::new()))
        } else if path.begins_with(metrics::SECTION) {
            Ok(Self::Metrics(typed(path.as_str(), fields.clone())?))
        } else if path.begins_with(HOOKS) {
            Deserialize::deserialize(value()).map(Hook::new).map(Self::Hook).map_err(unfit)
        } else {
            Deserialize::deserialize(value()).map(Template::new).map(Self::Template).map_err(unfit)
        }
    }

    /// Returns the interval at which the consumer runs even without a change.
    fn period(&self) -> Option<Duration> {
        match self {
            Self::Storage(_) => Some(PROBE_EVERY),
            Self::Metrics(schedule) => Some(Duration::from_secs(schedule.interval)),
            _ => None,
        }
    }

    async fn give(&self, me: &Path, ground: &Ground) -> Result<Standing, String> {
        match self {
            Self::Hook(hook) => hook.give(me, ground).await.map(Standing::Done),
            Self::Template(template) => template.give(me, ground).await.map(Standing::Done),
            Self::Section(followed) => section::give(*followed, me, ground).await,
            Self::Storage(denied) => storage::mount(me, denied, ground).await,
            Self::Sweep => storage::sweep(ground).await,
            Self::Metrics(_) => ground.courier.report(me).await.map(|()| Standing::Done(None)),
        }
    }
}

/// The debounce settings of a consumer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Pace {
    /// Time without changes that must pass before a run.
    quiet: Duration,
    /// Maximum delay of a run while changes continue.
    longest: Duration,
    /// Maximum random extra delay, which spreads the runs of different nodes.
    splay: Duration,
}

/// A hook, template, section, storage or metrics target on this node, with its status.
#[derive(Debug)]
pub(super) struct Consumer {
    path: Path,
    pub(super) description: Description,
    kind: Result<Kind, Arc<str>>,
    pace: Pace,
    /// Whether anything has changed since the last run.
    due: AtomicBool,
    rung: Notify,
    standing: Mutex<Standing>,
}

impl Consumer {
    /// Creates the consumer that a document describes. If the consumer that it replaces had failed,
    /// it keeps that status until its own first run.
    pub(super) fn new(path: Path, description: Description, before: Option<Standing>) -> Self {
        let fields = &description.fields;
        let kind = match &description.refused {
            Some(why) => Err(why.as_str().into()),
            None => Kind::of(&path, fields),
        };
        // These run commands, so a burst of changes must be debounced.
        let gathers = matches!(kind, Ok(Kind::Hook(_) | Kind::Template(_) | Kind::Section(_)));
        let seconds =
            |name: &str| fields.get(name).and_then(Value::as_u64).map(Duration::from_secs);
        let quiet = seconds("wait").unwrap_or(Duration::from_secs(gathers.into()));
        let pace = Pace {
            quiet,
            longest: seconds("wait-max").unwrap_or(Duration::from_secs(10)).max(quiet),
            splay: seconds("splay").unwrap_or_default(),
        };
        let standing = match (&kind, before) {
            (Err(why), _) => Standing::Failed(Arc::clone(why)),
            (Ok(_), Some(Standing::Failed(why))) => Standing::Failed(why),
            (Ok(_), _) => Standing::Due,
        };
        let due = AtomicBool::new(true);
        Self {
            path,
            description,
            kind,
            pace,
            due,
            rung: Notify::new(),
            standing: Mutex::new(standing),
        }
    }

    /// Notifies the consumer of changed documents.
    pub(super) fn tell(&self, changed: &Due) {
        let concerns = changed.paths.iter().any(|path| self.heeds(path));
        // An approval does not change the description, but may resolve a failure.
        let retries =
            changed.paths.contains(&self.path) && matches!(self.stands(), Standing::Failed(_));
        if !concerns && !retries && !changed.all {
            return;
        }
        self.due.store(true, Relaxed);
        let mut standing = self.standing();
        if concerns && matches!(&*standing, Standing::Done(_)) {
            *standing = Standing::Due;
        }
        self.rung.notify_one();
    }

    /// Returns whether the consumer watches the document at `path`.
    pub(super) fn heeds(&self, path: &Path) -> bool {
        match &self.kind {
            Ok(Kind::Hook(hook)) => hook.heeds(path),
            Ok(Kind::Template(template)) => template.heeds(path),
            Ok(Kind::Section(followed)) => section::heeds(*followed, path),
            Ok(Kind::Sweep) => path.begins_with(STORAGES),
            Ok(Kind::Storage(_) | Kind::Metrics(_)) | Err(_) => false,
        }
    }

    /// Returns the consumer's destination: a command, file, directory or server.
    pub(super) fn place(&self) -> String {
        let field = |name| {
            self.description.fields.get(name).and_then(Value::as_str).unwrap_or_default().to_owned()
        };
        match &self.kind {
            Ok(Kind::Hook(hook)) => hook.place().to_owned(),
            Ok(Kind::Template(template)) => template.place(),
            Ok(Kind::Section(_) | Kind::Sweep) => "this host".to_owned(),
            Ok(Kind::Storage(_)) => field("path"),
            Ok(Kind::Metrics(_)) => field("server"),
            Err(_) => String::new(),
        }
    }

    /// Returns the stamp up to which the document at `path` is applied, given that the last run
    /// covered everything up to `latest`.
    pub(super) fn knows(&self, path: &Path, latest: Option<Stamp>) -> Option<Stamp> {
        let describes = *path == self.path && self.description.stamp.is_some();
        if describes { self.description.stamp } else { latest }
    }

    /// Returns the current status.
    pub(super) fn stands(&self) -> Standing {
        self.standing().clone()
    }

    /// Applies changes in a loop until the task is aborted.
    pub(super) async fn keep(&self, ground: &Ground) {
        let Ok(kind) = &self.kind else { return };
        let mut failures = 0;
        loop {
            let period = kind
                .period()
                .filter(|_| !matches!(self.stands(), Standing::Off(_)))
                .unwrap_or(Duration::MAX);
            if timeout(period, self.until_due()).await.is_ok() {
                self.gather(failures == 0).await;
                self.due.store(false, Relaxed);
                self.stand(Standing::AtWork, ground);
            }
            match kind.give(&self.path, ground).await {
                Ok(standing) => {
                    failures = 0;
                    let is_due = self.due.load(Relaxed) && !matches!(standing, Standing::Off(_));
                    self.stand(if is_due { Standing::Due } else { standing }, ground);
                }
                Err(why) => {
                    self.due.store(true, Relaxed);
                    self.stand(Standing::Failed(why.into()), ground);
                    // Retry early on a change, which may fix the failure.
                    match timeout(AGAIN.wait(failures).min(period), self.rung.notified()).await {
                        Ok(()) => failures = 0,
                        Err(_) => failures += 1,
                    }
                }
            }
        }
    }

    async fn until_due(&self) {
        while !self.due.load(Relaxed) {
            self.rung.notified().await;
        }
    }

    /// Waits until the changes pause. The random splay applies only to new changes, not to retries.
    async fn gather(&self, is_new: bool) {
        let latest = Instant::now() + self.pace.longest;
        while Instant::now() < latest {
            let quiet = latest.min(Instant::now() + self.pace.quiet);
            if timeout_at(quiet, self.rung.notified()).await.is_err() {
                break;
            }
        }
        let share: f64 = rand::rng().random();
        if is_new {
            sleep(self.pace.splay.mul_f64(share)).await;
        }
    }

    /// Updates the status. A failed or disabled consumer keeps that status while it runs.
    fn stand(&self, new: Standing, ground: &Ground) {
        let mut standing = self.standing();
        let stays = matches!(
            (&*standing, &new),
            (Standing::Failed(_) | Standing::Off(_), Standing::AtWork)
        );
        if !stays && *standing != new {
            *standing = new;
            ground.changed.notify_one();
        }
    }

    fn standing(&self) -> MutexGuard<'_, Standing> {
        self.standing.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn unfit(error: serde_json::Error) -> Arc<str> {
    format!("its document is invalid: {error}").into()
}
