//! Verifies TOTP and recovery codes, and ensures that each is used only once.

use std::time::Duration;

use peerage_cluster::secrets::Unopened;
use peerage_crdt::{Actor, Replica};
use peerage_model::access::{Account, CodeKey, Codes, ShownCode, Subject};
use peerage_node::node::Node;
use peerage_node::replica::{Untransacted, Views};
use tokio::time::Instant;

/// Timeout for the online members to confirm that a code was used. It is bounded so that a member
/// that responds but cannot write does not block all sign-ins.
const KNOWN_WITHIN: Duration = Duration::from_secs(2);

/// The reason why a code was not accepted.
#[derive(Debug)]
pub(super) enum Untaken {
    /// The code was rejected for this reason.
    Wrong(&'static str),
    /// This node cannot verify the code, or cannot record its use.
    Unable(String),
}

/// Verifies a user's code and marks it as used, so that no other reachable node accepts it. Returns
/// a description of the code for events.
pub(super) async fn take(node: &Node, account: &Account, code: &str) -> Result<String, Untaken> {
    const WRONG: Untaken = Untaken::Wrong("the code was wrong, or was used before");
    let (Some(membership), Some(codes)) = (node.membership(), &account.codes) else {
        return Err(WRONG);
    };
    if code.is_empty() {
        return Err(Untaken::Wrong("no code was given"));
    }
    let Some(sealed) = codes.key.clone() else {
        return Err(Untaken::Wrong(
            "two keys for codes were set on both sides of a partition, and neither counts until one is \
             set again",
        ));
    };
    let (replica, user) = (&membership.replica, account.id);
    let path = Subject::User(user).path();
    let unable = |error: &dyn std::fmt::Display| Untaken::Unable(error.to_string());

    let place = path.clone();
    let open = move |replica: &Replica| replica.open(&place, &Codes::key_field(), &sealed);
    let opened = replica.read(open).await.map_err(|error| unable(&error))?;
    let key = opened.as_ref().ok().and_then(|key| CodeKey::read(key.as_str()?));
    let shown = codes.find(&user, key.as_ref(), code, node.now().wall_ms);
    let Some(shown) = shown else {
        return Err(match opened {
            Err(Unopened::NoKey(_)) => Untaken::Unable(format!(
                "this node cannot check codes yet: try another node, or a recovery code; if no node \
                 can, `peerage user totp {} --off` on a host helps",
                account.name.shown
            )),
            _ => WRONG,
        });
    };

    let by = data_encoding::HEXLOWER.encode(&rand::random::<[u8; 8]>());
    let (claimed, text) = (shown.clone(), by.clone());
    let claim = move |_: &Replica, views: &Views| {
        let account = views.access.account(&user);
        let codes = account.and_then(|account| account.codes.as_ref());
        let codes = codes.filter(|codes| codes.has(&claimed)).ok_or(())?;
        Ok(((), vec![(path, codes.claiming(&claimed, &text))]))
    };
    let actor = Actor { who: account.name.shown.clone(), via: "sign-in".into() };
    let written = replica.transact(actor, true, claim).await.map_err(|error| match error {
        Untransacted::Decided(()) => WRONG,
        Untransacted::Failed(why) => unable(&why),
    })?;
    if let Some(receipts) = written.1.receipts {
        let alive = membership.members.alive();
        let deadline = Instant::now() + KNOWN_WITHIN;
        receipts.until(deadline, |nodes| alive.is_subset(nodes)).await;
    }
    let access = replica.views().borrow().access.clone();
    let codes = access.account(&user).and_then(|account| account.codes.as_ref());
    let codes = codes.filter(|codes| codes.is_only_by(&shown, &by)).ok_or(WRONG)?;
    Ok(name(&shown, codes))
}

fn name(shown: &ShownCode, codes: &Codes) -> String {
    match shown.is_recovery() {
        false => "a code".to_owned(),
        true => format!("a recovery code ({} are left)", codes.recovery_left()),
    }
}
