//! Serves other members' requests about guests.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use peerage_cluster::wire::{StreamCode, StreamKind};
use peerage_mesh::{Session, read_frame, write_answer};
use peerage_model::guests::{Answer, Question, Update};
use peerage_types::allowance::{Allowance, Bucket};
use peerage_types::codec::DecodeError;
use peerage_types::id::NodeId;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::history::History;
use super::keeper::Keeper;
use super::own::Own;

/// Maximum time that a long poll waits for a change.
pub(super) const WAIT: Duration = Duration::from_secs(30);

/// Timeout for receiving a request, and for sending a response.
const TRANSFER_MAX: Duration = Duration::from_secs(20);

/// Maximum number of concurrent requests per member.
const AT_ONCE: usize = 16;

/// Per-member rate limit. A request costs one token, plus one per [`PIECE_BYTES`] transferred.
const PIECES: Allowance = Allowance { per_second: 64.0, burst: 1024.0 };
const PIECE_BYTES: usize = 16 * 1024;

/// The concurrency and rate limits of one member.
struct Asker {
    turns: Arc<Semaphore>,
    left: Mutex<Bucket>,
}

impl Asker {
    fn with<T>(&self, act: impl FnOnce(&mut Bucket) -> T) -> T {
        act(&mut self.left.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Serves requests until the session channel closes.
pub(super) async fn answer(
    sessions: &mut mpsc::Receiver<Session>,
    own: &watch::Receiver<Own>,
    history: &History,
    keeper: &Arc<Keeper>,
) {
    let (mut askers, mut under_way) = (BTreeMap::<NodeId, Arc<Asker>>::new(), JoinSet::new());
    while let Some(session) = sessions.recv().await {
        while under_way.try_join_next().is_some() {}
        let now = history.node.now().mono;
        let asker = askers.entry(session.from).or_insert_with(|| {
            Arc::new(Asker {
                turns: Arc::new(Semaphore::new(AT_ONCE)),
                left: Mutex::new(Bucket::full(PIECES, now)),
            })
        });
        let has_one = asker.with(|left| {
            left.refill(PIECES, now);
            left.take()
        });
        let (true, Ok(turn)) = (has_one, asker.turns.clone().try_acquire_owned()) else {
            session.refuse_as_busy();
            continue;
        };
        let (asker, own, history, keeper) =
            (asker.clone(), own.clone(), history.clone(), keeper.clone());
        under_way.spawn(async move {
            answer_one(session, &asker, own, &history, &keeper).await;
            drop(turn);
        });
    }
}

async fn answer_one(
    Session { from, mut send, mut recv }: Session,
    asker: &Asker,
    own: watch::Receiver<Own>,
    history: &History,
    keeper: &Keeper,
) -> Option<()> {
    let bytes = read_frame(&mut recv, StreamKind::Guests.frame_bytes_max());
    let bytes = timeout(TRANSFER_MAX, bytes).await.ok()?.ok()??;
    asker.with(|left| left.owe(bytes.len() / PIECE_BYTES));
    let answer = match Question::decode(&bytes) {
        Ok(Question::Look { digest, sample, waits }) => tokio::select! {
            answer = look(own, digest, sample, waits) => answer,
            _ = send.stopped() => return None,
        },
        Ok(Question::Detail(guest)) => Answer::Detail(history.detail(&guest)),
        Ok(Question::Keep { inventory, age_ms }) => {
            Answer::Keeps(keeper.keep(from, *inventory, age_ms))
        }
        Ok(Question::Renew { node, digest }) => Answer::Keeps(keeper.renew(from, node, digest)),
        Ok(Question::Recall(node)) => Answer::Recalled(keeper.recall(node)),
        Err(DecodeError::Unknown(_)) => {
            return send.reset(StreamCode::Unknown.number().into()).ok();
        }
        Err(_) => return None,
    };
    let answer = answer.encode();
    asker.with(|left| left.owe(answer.len() / PIECE_BYTES));
    timeout(TRANSFER_MAX, write_answer(&mut send, StreamKind::Guests, &answer)).await.ok()?.ok()
}

async fn look(
    mut own: watch::Receiver<Own>,
    digest: Option<u64>,
    sample: u64,
    waits: bool,
) -> Answer {
    let then = Own::ready(&own).await;
    if waits {
        let is_news = |own: &Own| Some(own.summary.digest) != digest || own.sample != sample;
        let _ = timeout(WAIT, own.wait_for(is_news)).await;
    }
    let now = own.borrow().clone();
    let earlier = [Some((then.summary.digest, then.inventory)), then.before].into_iter().flatten();
    let update = match earlier.into_iter().find(|(known, _)| Some(*known) == digest) {
        _ if Some(now.summary.digest) == digest => Update::Same,
        Some((_, before)) => Update::Delta(now.inventory.since(&before)),
        None => Update::Whole((*now.inventory).clone()),
    };
    let loads = (now.sample != sample).then(|| now.loads.to_vec());
    Answer::Seen { digest: now.summary.digest, update, sample: now.sample, loads }
}
