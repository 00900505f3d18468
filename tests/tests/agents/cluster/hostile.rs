//! Limits on what a compromised member can do to the others. Its floods are in `member_floods`.

use peerage_cluster::roster::is_admission;
use peerage_cluster::wire::{BootId, DuplicateIdentityProof, Refusal, RefusalCode, StreamKind};
use peerage_crdt::sync::{
    FRAME_BYTES_MAX, ProvenVector, PushFrame, SyncFrame, SyncSummary, verify_changes,
};
use peerage_crdt::{Change, SignedChange, VersionVector, Writer};
use peerage_mesh::{read_frame, write_frame};
use peerage_tests::compromised::{CompromisedMember, DialPolicy, sign_change};
use peerage_tests::wait::{LATER, SOON, until};
use peerage_tests::{Agent, Fleet};
use peerage_types::id::NodeId;
use peerage_types::identity::Keypair;
use serde_bytes::ByteBuf;
use serde_json::json;
use tokio::time::timeout;

/// Number of connection attempts that the compromised member must have rejected before the test
/// checks the result.
const DIALS: u64 = 6;

/// A member must not be able to shut other nodes out by claiming that their keys are in use on
/// another host.
#[test]
fn forged_duplicate_identity_claim_evicts_no_node() {
    let mut fleet = Fleet::create(3);
    let mut taken = fleet.take_agent(2);
    let start = |boot| BootId { boot, instance: 1 };
    // Sign the proof with an unrelated key, because the attacker does not have the victim's key.
    let word = DuplicateIdentityProof::sign(&Keypair::from_seed([9; 32]), start(1), start(2));
    let refusal = Refusal::new(RefusalCode::DuplicateIdentity, "another host has your key");
    let refusal = Refusal { evidence: vec![word.encode().into()], ..refusal };

    let hostile = CompromisedMember::impersonate_agent(&mut taken, DialPolicy::Reject(refusal));

    until(
        "the others dial it",
        LATER,
        || hostile.incoming_connection_count(),
        |dialled| *dialled >= DIALS,
    );
    for agent in fleet.iter() {
        let status = agent.status();
        assert_eq!(status["node"]["state"], "member", "{status}");
    }
    fleet[1].set_fields("a/b", json!({"x": 1}));
    fleet.wait_for_fields("a/b", &json!({"x": 1}));
}

/// One member that opens idle sync sessions must not prevent the others from syncing with a node.
#[test]
fn idle_sync_sessions_do_not_starve_other_members() {
    let mut fleet = Fleet::create(3);
    let mut taken = [fleet.take_agent(2), fleet.take_agent(1)];
    let [attacker, other] = taken
        .each_mut()
        .map(|agent| CompromisedMember::impersonate_agent(agent, DialPolicy::Accept));
    let node = node_id(&fleet[0]);
    let begins = |member: &CompromisedMember| {
        member.block_on(async {
            let (send, mut recv) = member.mesh().open(node, StreamKind::Sync).await.ok()?;
            let first = timeout(SOON, read_frame(&mut recv, FRAME_BYTES_MAX)).await;
            // The node sends the first frame, unless it refuses the session.
            first.ok()?.ok()??;
            Some((send, recv))
        })
    };

    let held: Vec<_> = (0..20).map_while(|_| begins(&attacker)).collect();

    assert!((1..8).contains(&held.len()), "{}", held.len());
    assert!(begins(&other).is_some());
}

/// The compromised node that created the cluster signs new changes under the same IDs (dots) as the
/// changes that admitted the members. This equivocation must not erase the roster.
#[test]
fn equivocating_founder_is_reported_and_evicts_no_member() {
    let mut fleet = Fleet::create(3);
    fleet.wait_converged();
    let hostile =
        CompromisedMember::impersonate_agent(&mut fleet.take_agent(0), DialPolicy::Accept);
    hostile.connect_to_all();
    let draft = Change::clone(&hostile.sign_changes(1)[0]);
    let own = run_sync_session(&hostile, &fleet[0], VersionVector::default());
    let own = own.iter().filter(|change| change.dot.writer.node == hostile.key().node_id());
    let conflicting = |first: &SignedChange| {
        let other = |n: u32| {
            let mut conflicting = draft.clone();
            conflicting.path = format!("forks/{}/{n}", first.dot.seq).parse().expect("a path");
            (conflicting.dot, conflicting.before) = (first.dot, first.before);
            sign_change(&conflicting, hostile.key())
        };
        let wins = |conflicting: &ByteBuf| {
            verify_changes(vec![conflicting.clone()]).expect("it is signed")[0].hash()
                < first.hash()
        };
        (0..).map(other).find(wins).expect("one of them wins")
    };
    let changes: Vec<ByteBuf> =
        own.filter(|change| is_admission(change)).map(conflicting).collect();
    assert_eq!(changes.len(), 3);

    assert!(hostile.push_frame_to_all(
        &PushFrame::Changes { changes, relay: false, receipt: false, floor: 0 }.encode().into()
    ));

    let names_it = |agent: &Agent| {
        let notices = || agent.status()["notices"].to_string();
        until("it is named", LATER, notices, |all| {
            all.contains("pve-1 signed two different changes")
        });
    };
    fleet.iter().for_each(names_it);
    fleet[1].kill();
    fleet[1].restart();
    let newcomer = Agent::start("pve-4");
    newcomer.join(&fleet[0].create_join_token(json!({}))).expect("a member admits it");
    fleet.push(newcomer);
    fleet.iter().for_each(names_it);
    fleet[1].set_fields("a/b", json!({"x": 1}));
    fleet.wait_for_fields("a/b", &json!({"x": 1}));
    fleet[2].run_cli(&["node", "remove", "pve-1", "--force"]).assert_exit(0);
    fleet.wait_converged();
}

#[test]
fn member_claiming_unsigned_changes_is_reported() {
    let mut fleet = Fleet::create(2);
    let hostile =
        CompromisedMember::impersonate_agent(&mut fleet.take_agent(1), DialPolicy::Accept);
    let writer = Writer { node: node_id(&fleet[0]), incarnation: 7 };
    run_sync_session(&hostile, &fleet[0], VersionVector::from(vec![(writer, 1 << 50)]));
    until("it is named", SOON, || fleet[0].log_tail(), |log| log.contains("pve-2 claims changes"));
}

/// Runs a sync session in which the member sends no changes and claims to have seen `vector`.
/// Returns the changes received.
fn run_sync_session(
    member: &CompromisedMember,
    agent: &Agent,
    vector: VersionVector,
) -> Vec<SignedChange> {
    let node = node_id(agent);
    member.block_on(async {
        let (mut send, mut recv) =
            member.mesh().open(node, StreamKind::Sync).await.expect("it is a member");
        let mut changes = Vec::new();
        while let Some(frame) =
            read_frame(&mut recv, FRAME_BYTES_MAX).await.expect("the node speaks")
        {
            let answer = match SyncFrame::decode(&frame).expect("it reads") {
                SyncFrame::Have(have) => {
                    SyncFrame::Have(SyncSummary { vector: VersionVector::default(), ..have })
                }
                SyncFrame::Changes(more) => {
                    changes.extend(verify_changes(more).expect("they are signed"));
                    continue;
                }
                SyncFrame::Done(_) => {
                    SyncFrame::Done(ProvenVector { vector: vector.clone(), tallies: Vec::new() })
                }
                same => same,
            };
            write_frame(&mut send, &answer.encode(), FRAME_BYTES_MAX)
                .await
                .expect("the node listens");
        }
        changes
    })
}

fn node_id(agent: &Agent) -> NodeId {
    let id = agent.status()["node"]["id"].as_str().map(str::parse);
    id.expect("a node has an id").expect("the id reads")
}
