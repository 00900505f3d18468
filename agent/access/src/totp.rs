//! Verifies TOTP and recovery codes, and ensures that each is used only once.

use peerage_access_proto::{Account, Subject, TotpKey, TotpState, VerifiedCode};
use peerage_cluster::secrets::DecryptError;
use peerage_crdt::Actor;
use peerage_node::node::Node;
use peerage_node::replica::TransactionError;

use crate::replication::wait_for_online_members;

/// The reason why a code was not accepted.
#[derive(Debug)]
pub(super) enum TotpError {
    /// The code was rejected for this reason.
    Rejected(&'static str),
    /// This node cannot verify the code, or cannot record its use.
    Unavailable(String),
}

/// Verifies a user's TOTP or recovery code and marks it as used, so that no other reachable node
/// accepts it. Returns a description of the kind of code, for the sign-in event.
pub(super) async fn verify_and_consume_code(
    node: &Node,
    account: &Account,
    code: &str,
) -> Result<String, TotpError> {
    const WRONG: TotpError = TotpError::Rejected("the TOTP code was wrong, or was already used");
    let (Some(membership), Some(codes)) = (node.membership(), &account.codes) else {
        return Err(WRONG);
    };
    if code.is_empty() {
        return Err(TotpError::Rejected("no TOTP code was entered"));
    }
    let Some(sealed_key) = codes.key.clone() else {
        return Err(TotpError::Rejected(
            "two different TOTP keys were set during a network partition, so neither works until \
             one is set again",
        ));
    };
    let replica = &membership.replica;
    let user = account.id;
    let path = Subject::User(user).path();

    // Verify the code.
    let key_path = path.clone();
    let decrypted = replica
        .read(move |replica| replica.open(&key_path, &TotpState::key_field(), &sealed_key))
        .await
        .map_err(|error| TotpError::Unavailable(error.to_string()))?;
    let key = decrypted.as_ref().ok().and_then(|key| TotpKey::read(key.as_str()?));
    let matched = codes.find(&user, key.as_ref(), code, node.now().wall_ms);
    let Some(matched) = matched else {
        return Err(match decrypted {
            Err(DecryptError::NoKey(_)) => TotpError::Unavailable(format!(
                "this node cannot verify TOTP codes yet: try another node or a recovery code; if \
                 no node can, run `peerage user totp {} --off` on a host",
                account.name.shown
            )),
            _ => WRONG,
        });
    };

    // Claim it, unless it was used in the meantime.
    let claim_id = data_encoding::HEXLOWER.encode(&rand::random::<[u8; 8]>());
    let claimed = matched.clone();
    let stored_claim_id = claim_id.clone();
    let actor = Actor { who: account.name.shown.clone(), via: "sign-in".into() };
    let wants_receipt = true;
    let claiming = replica.transact(actor, wants_receipt, move |_, views| {
        let account = views.access.account(&user);
        let codes = account.and_then(|account| account.codes.as_ref());
        let codes = codes.filter(|codes| codes.is_unused(&claimed)).ok_or(())?;
        Ok(((), vec![(path, codes.claim_edit(&claimed, &stored_claim_id))]))
    });
    let ((), written) = claiming.await.map_err(|error| match error {
        TransactionError::Decided(()) => WRONG,
        TransactionError::Failed(why) => TotpError::Unavailable(why.to_string()),
    })?;

    // Look for another claim only after the members have ours. Of two nodes that claim the code at
    // once, at least one then sees the other's.
    wait_for_online_members(&membership, written).await;
    let access = replica.views().borrow().access.clone();
    let codes = access.account(&user).and_then(|account| account.codes.as_ref());
    let codes = codes.filter(|codes| codes.is_sole_claim(&matched, &claim_id)).ok_or(WRONG)?;
    Ok(describe_code(&matched, codes))
}

fn describe_code(matched: &VerifiedCode, codes: &TotpState) -> String {
    if matched.is_recovery() {
        format!("a recovery code ({} are left)", codes.recovery_left())
    } else {
        "a TOTP code".to_owned()
    }
}
