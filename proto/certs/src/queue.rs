//! The order queue of an ACME account: decides which orders may go to the CA now.
//!
//! Every node can compute the queue. One node, the account's coordinator, writes the permits, so
//! that two nodes do not spend the same token.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use peerage_crdt::{Edit, Path};

use super::budget::Budget;
use super::pause::PAUSE_MAX_MS;
use super::{
    CaRequestKind, CertCase, FailedAttempt, Fleet, Issuer, Limit, MINUTE_MS, Record, SECOND_MS,
    Slot,
};

/// Maximum number of concurrent orders per account.
const OPEN_MAX: usize = 16;

/// Number of standby nodes that write order permits if the account's coordinator does not. Each
/// waits `STANDBY_DELAY_MS` longer than the node ranked before it.
const STANDBYS: usize = 2;
const STANDBY_DELAY_MS: u64 = 20 * SECOND_MS;

/// Maximum time for which an account key rollover blocks orders, in milliseconds. After that,
/// orders proceed with the old key, which a stuck rollover leaves valid.
const ROLLOVER_MAX_MS: u64 = 5 * MINUTE_MS;

/// An order that waits for permission to be sent to the CA.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueuedOrder {
    /// Identifies the certificate.
    pub slot: Slot,
    /// The attempt ID.
    pub attempt: u64,
    /// What blocks the order, or `None` if it may proceed.
    pub hold: Option<OrderBlocker>,
}

/// Why an order is blocked. Times are in milliseconds since the Unix epoch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OrderBlocker {
    /// The account is being registered, or its key is being rolled over.
    Account,
    /// The CA requested a pause until this time, with this message.
    Paused(u64, String),
    /// A rate limit is exhausted. Holds the time at which it frees up, the limit, and the account,
    /// domain or name that it applies to.
    Limit(u64, Limit, String),
    /// Too many orders are open, or another open order covers the same name or uses a plugin that
    /// serves one order at a time.
    Busy,
}

impl OrderBlocker {
    /// Returns when the block ends, if known.
    pub fn until_ms(&self) -> Option<u64> {
        match self {
            Self::Paused(until_ms, _) | Self::Limit(until_ms, ..) => Some(*until_ms),
            Self::Account | Self::Busy => None,
        }
    }
}

impl fmt::Display for OrderBlocker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Account => {
                f.write_str("its ACME account is being registered, or its key is being replaced")
            }
            Self::Paused(_, message) => {
                write!(f, "all orders of its ACME account are paused: {message}")
            }
            Self::Limit(_, limit, subject) => {
                write!(f, "{subject} has reached the limit of {}", limit.description())
            }
            Self::Busy => f.write_str("other certificate orders are ahead in the queue"),
        }
    }
}

/// The blocker of each waiting order.
pub type OrderBlockers = BTreeMap<Slot, OrderBlocker>;

impl Fleet {
    /// Returns the blocked orders of all accounts.
    pub fn blocked_orders(&self) -> OrderBlockers {
        let orders = self.catalog.accounts.keys().flat_map(|account| self.queue(account));
        orders.filter_map(|queued| Some((queued.slot, queued.hold?))).collect()
    }

    /// Returns an account's orders that wait for a permit, most urgent first.
    pub fn queue(&self, account: &str) -> Vec<QueuedOrder> {
        // Accounts can share a plugin. Open orders have it first, then the accounts by name, so that
        // their coordinators agree without a message.
        let accounts = self.catalog.accounts.keys().map(|name| &**name);
        let open = accounts.clone().flat_map(|name| self.active_attempts(name));
        let open = open.filter(|case| case.record.permit.is_some());
        let mut busy_plugins = open.filter_map(|case| exclusive_plugin(&case)).collect();
        for earlier in accounts.take_while(|name| *name < account) {
            // Called only for the plugins that it adds to `busy_plugins`.
            self.queue_with_plugins(earlier, &mut busy_plugins);
        }
        self.queue_with_plugins(account, &mut busy_plugins)
    }

    /// Like [`queue`](Self::queue), given the plugins that serve one order at a time and are in use.
    /// Adds those that this account's orders take.
    fn queue_with_plugins(
        &self,
        account: &str,
        busy_plugins: &mut BTreeSet<String>,
    ) -> Vec<QueuedOrder> {
        let Ok(acme_account) = self.catalog.account(account) else { return Vec::new() };
        let (open, mut waiting): (Vec<_>, Vec<_>) =
            self.active_attempts(account).partition(|case| case.record.permit.is_some());
        if waiting.is_empty() {
            return Vec::new();
        }
        waiting.sort_by_key(|case| {
            let expires_ms =
                case.record.issued.as_ref().map_or(u64::MAX, |issued| issued.leaf.until_ms);
            (expires_ms, case.record.order.as_ref().map(|order| order.at_ms))
        });

        // These block all orders of the account.
        let (pause, open_max) = self.pause_and_open_order_limit(account);
        let is_recently_changed =
            self.catalog.accounts[account].changed_ms.abs_diff(self.now_ms) < ROLLOVER_MAX_MS;
        let is_unregistered = acme_account.url.is_none();
        let awaits_account =
            acme_account.has_pending_setup() && (is_unregistered || is_recently_changed);
        let common_blocker = if awaits_account { Some(OrderBlocker::Account) } else { pause };

        // Open orders use their share of the limits first.
        let mut open_orders = OpenOrders {
            budget: self.rate_limit_budget(&acme_account.directory),
            names: BTreeSet::new(),
            free_slots: open_max,
        };
        for case in &open {
            open_orders.add_order(case);
        }

        let mut queue = Vec::new();
        for case in waiting {
            let mut hold = common_blocker.clone().or_else(|| open_orders.blocker_for(&case));
            if hold.is_none()
                && let Some(plugin) = exclusive_plugin(&case)
                && !busy_plugins.insert(plugin)
            {
                hold = Some(OrderBlocker::Busy);
            }
            if hold.is_none() {
                open_orders.add_order(&case);
            }
            if let Some(attempt) = case.record.order.as_ref().and_then(|order| order.attempt) {
                queue.push(QueuedOrder { attempt, slot: case.slot, hold });
            }
        }
        queue
    }

    /// Whether any order of an account is at the CA now.
    pub fn has_open_orders(&self, account: &str) -> bool {
        self.active_attempts(account).any(|case| case.record.permit.is_some())
    }

    /// Returns the account's certificates that have an active or queued attempt.
    fn active_attempts(&self, account: &str) -> impl Iterator<Item = CertCase<'_>> {
        self.catalog.records.iter().filter_map(move |(slot, record)| {
            let order = record.order.as_ref().filter(|order| order.attempt.is_some())?;
            let case = self.case(slot).filter(|case| case.spec.account() == Some(account))?;
            let is_active = self.roster.is_current(&order.holder)
                && !self.away.contains_key(&order.holder)
                && !case.spec.disable;
            (is_active && case.stall_deadline_ms() > self.now_ms).then_some(case)
        })
    }

    /// Returns the record's latest failure if the CA responded to it by pausing this account.
    pub(super) fn failure_with_pause<'r>(
        &self,
        record: &'r Record,
        account: &str,
    ) -> Option<&'r FailedAttempt> {
        record.failure.as_ref().filter(|failure| {
            failure.pause_ms > 0
                && failure.account.as_deref() == Some(account)
                && self.is_plausible_timestamp(failure.at_ms)
        })
    }

    /// Returns the pause that the CA imposed on the account's orders, if still active, and the
    /// maximum number of open orders. After a pause, that maximum is 1 until a certificate has been
    /// issued.
    fn pause_and_open_order_limit(&self, account: &str) -> (Option<OrderBlocker>, usize) {
        let Some((until_ms, message)) = self.latest_order_pause(account) else {
            return (None, OPEN_MAX);
        };
        let mut issued =
            self.records_of_account(account).filter_map(|record| record.issued.as_ref());
        let open_max = if issued.any(|issued| issued.at_ms > until_ms) { OPEN_MAX } else { 1 };
        let is_paused = until_ms > self.now_ms;
        (is_paused.then(|| OrderBlocker::Paused(until_ms, message.to_owned())), open_max)
    }

    /// Returns the remaining pause for a request kind of an account and the CA's message, or `None`
    /// if it may proceed.
    pub fn pause_of(&self, account: &str, kind: CaRequestKind) -> Option<(Duration, &str)> {
        let directory = &self.catalog.account(account).ok()?.directory;
        let pauses = self.catalog.pauses.get(account);
        let of_kind = pauses
            .and_then(|pauses| pauses.latest_pause(kind, directory))
            .filter(|pause| self.is_plausible_timestamp(pause.at_ms))
            .map(|pause| (pause.until_ms(), pause.words.as_str()));
        // A pause on orders does not block account requests, because a compromised account key must
        // be replaceable at any time.
        let of_orders = self.latest_order_pause(account).filter(|_| kind == CaRequestKind::Window);
        let (until_ms, message) =
            of_kind.max(of_orders).filter(|(until, _)| *until > self.now_ms)?;
        Some((Duration::from_millis(until_ms - self.now_ms), message))
    }

    /// Returns the edit that records a backoff requested by the CA: no node is to send requests of
    /// `kind` for `account` until `wait` has passed. `message` is the CA's explanation. Returns
    /// `None` if the account is unknown or invalid.
    pub fn pause_edit(
        &self,
        account: &str,
        kind: CaRequestKind,
        wait: Duration,
        message: &str,
    ) -> Option<(Path, Edit)> {
        let directory = &self.catalog.account(account).ok()?.directory;
        kind.edit_recording_pause(account, directory, self.now_ms, wait, message)
    }

    /// Returns the end of the latest pause that an order of this account received, and the CA's
    /// message.
    fn latest_order_pause(&self, account: &str) -> Option<(u64, &str)> {
        let failures = self
            .records_of_account(account)
            .filter_map(|record| self.failure_with_pause(record, account));
        failures
            .map(|failure| {
                (failure.pause_ms.min(failure.at_ms + PAUSE_MAX_MS), failure.words.as_str())
            })
            .max()
    }

    fn records_of_account(&self, account: &str) -> impl Iterator<Item = &Record> {
        self.catalog.records.iter().filter_map(move |(slot, record)| {
            (self.catalog.spec(&slot.name).ok()?.account() == Some(account)).then_some(&**record)
        })
    }

    /// Returns when this node is allowed to write the permit for an order that has been eligible
    /// since `since_ms`, or `None` if it leaves that to other nodes. `rank` is this node's
    /// [rank](Self::rank) for the account.
    ///
    /// The coordinator (rank 0) goes first, then its standbys, and finally each node permits its
    /// own orders. The fallbacks are needed because an online coordinator could run an older
    /// version or have a full disk.
    pub fn permit_due_ms(&self, rank: usize, slot: &Slot, since_ms: u64) -> Option<u64> {
        let order = self.catalog.record(slot).order.as_ref();
        let may_permit = rank <= STANDBYS || order.is_some_and(|order| order.holder == self.me);
        may_permit.then(|| since_ms + rank.min(STANDBYS + 1) as u64 * STANDBY_DELAY_MS)
    }
}

/// The rate-limit budget, names and concurrency slots that an account's open orders use.
struct OpenOrders {
    budget: Budget,
    names: BTreeSet<String>,
    free_slots: usize,
}

impl OpenOrders {
    fn add_order(&mut self, case: &CertCase) {
        self.free_slots = self.free_slots.saturating_sub(1);
        self.names.extend(names_to_validate(case));
        for bucket in case.buckets() {
            self.budget.charge_bucket(bucket, case.fleet.now_ms, case.fleet.order_cost_percent());
        }
    }

    fn blocker_for(&self, case: &CertCase) -> Option<OrderBlocker> {
        if self.free_slots == 0 || names_to_validate(case).any(|host| self.names.contains(&host)) {
            return Some(OrderBlocker::Busy);
        }
        let now_ms = case.fleet.now_ms;
        let buckets =
            names_to_validate(case).map(|host| (Limit::Failures, host)).chain(case.buckets());
        let (free_ms, (limit, subject)) = buckets
            .map(|bucket| (self.budget.available_at_ms(&bucket, 1, now_ms), bucket))
            .max()?;
        (free_ms > now_ms).then_some(OrderBlocker::Limit(free_ms, limit, subject))
    }
}

/// Returns the name of an order's plugin, if that serves one order at a time.
fn exclusive_plugin(case: &CertCase) -> Option<String> {
    let Issuer::Acme { plugin, .. } = &case.spec.issuer else { return None };
    if case.plugin()?.allows_concurrent_orders() { None } else { Some(plugin.clone()) }
}

/// Returns the names that the CA validates. A wildcard is validated at its base domain.
fn names_to_validate<'a>(case: &'a CertCase) -> impl Iterator<Item = String> + 'a {
    case.names.iter().flatten().map(|name| name.trim_start_matches("*.").to_owned())
}
