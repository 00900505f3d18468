//! One consumer: it is given what changes, not too often, and again where that fails.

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

/// Below this path stand the hooks, and below this one the templates.
pub(super) const HOOKS: &str = "hooks/";
pub(super) const TEMPLATES: &str = "templates/";

/// How long a consumer that failed waits until it is given the same again.
const AGAIN: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(300));

/// What a consumer does.
#[derive(Debug)]
enum Kind {
    Hook(Hook),
    Template(Template),
    Section(Followed),
    /// It sets up one storage, unless the server has refused the password for this reason.
    Storage(OnceLock<String>),
    /// It unmounts the storages that are gone.
    Sweep,
    /// It sends the metrics of this node to a server.
    Metrics(metrics::Schedule),
}

impl Kind {
    /// What the consumer of this path does.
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

    /// After how long it works again though nothing has changed.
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

/// How often a consumer is given something.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Pace {
    /// So long nothing may change before.
    quiet: Duration,
    /// After this time it is given something though the changes go on.
    longest: Duration,
    /// Nodes wait up to this time more, each as it happens.
    splay: Duration,
}

/// A consumer.
#[derive(Debug)]
pub(super) struct Consumer {
    path: Path,
    pub(super) description: Description,
    kind: Result<Kind, Arc<str>>,
    pace: Pace,
    /// Whether anything has changed since it was given something.
    due: AtomicBool,
    rung: Notify,
    standing: Mutex<Standing>,
}

impl Consumer {
    /// The consumer that a document describes. It takes the place of one that may have failed, and counts as that
    /// until it has done something itself.
    pub(super) fn new(path: Path, description: Description, before: Option<Standing>) -> Self {
        let fields = &description.fields;
        let kind = match &description.refused {
            Some(why) => Err(why.as_str().into()),
            None => Kind::of(&path, fields),
        };
        // These run commands, which a burst of changes must not run many times.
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

    /// Tells it what has changed.
    pub(super) fn tell(&self, changed: &Due) {
        let concerns = changed.paths.iter().any(|path| self.heeds(path));
        // An approval leaves the description as it is, and may end a failure.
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

    /// Whether it is given a document.
    pub(super) fn heeds(&self, path: &Path) -> bool {
        match &self.kind {
            Ok(Kind::Hook(hook)) => hook.heeds(path),
            Ok(Kind::Template(template)) => template.heeds(path),
            Ok(Kind::Section(followed)) => section::heeds(*followed, path),
            Ok(Kind::Sweep) => path.begins_with(STORAGES),
            Ok(Kind::Storage(_) | Kind::Metrics(_)) | Err(_) => false,
        }
    }

    /// Where it brings the settings: a command, a file, a folder or a server.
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

    /// Up to which stamp it knows a document, after it has taken all up to `latest`.
    pub(super) fn knows(&self, path: &Path, latest: Option<Stamp>) -> Option<Stamp> {
        let describes = *path == self.path && self.description.stamp.is_some();
        if describes { self.description.stamp } else { latest }
    }

    /// How it stands.
    pub(super) fn stands(&self) -> Standing {
        self.standing().clone()
    }

    /// Gives it what changes, for as long as it is there.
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
                    // What changes meanwhile may mend it.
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

    /// Waits until the changes are over for now. Only what is new is spread over the nodes.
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

    /// One that failed, or is off, counts as that until it has done what it was given.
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
    format!("its document does not fit: {error}").into()
}
