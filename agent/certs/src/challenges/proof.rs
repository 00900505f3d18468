//! The proof of control for one order, coordinated by the ordering node.
//!
//! An order opens a [`Proof`], then publishes, checks and withdraws each round of challenges, and
//! finally closes it. dns-01 writes TXT records. http-01 asks the online members for leases.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use peerage_certs_proto::challenge::{
    ChallengeObservation, ChallengeRequest, Reply, findings, is_token,
};
use peerage_certs_proto::{Challenge, Finding, Method, Plugin};
use peerage_types::backoff::Backoff;
use peerage_types::id::NodeId;
use rand::seq::SliceRandom;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

use super::preflight::{CHECK_TIMEOUT, check_all_challenges};
use super::records::TxtRecords;
use super::{Claim, Prover, wrong_node_error};
use crate::CertError;

/// Timeout for a peer to confirm that it serves http-01 challenges. The peer continues its setup
/// even after the timeout.
const LEASE_TIMEOUT: Duration = Duration::from_secs(3);

/// Timeout for requests to peers whose reply is not essential to the order.
const SHORT_TIMEOUT: Duration = Duration::from_secs(1);

/// Age after which [`Proof::publish`] renews the peers' leases for serving http-01 challenges.
const RENEW_AFTER: Duration = Duration::from_secs(30);

/// Maximum number of peers that take part in the pre-flight check.
const VANTAGE_PEERS_MAX: usize = 2;

/// Maximum number of peers that are asked to take part in it.
const CANDIDATES_MAX: usize = 4;

/// Backoff between the rounds of a pre-flight check.
const ROUND_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(4));

/// Maximum number of node refusals quoted in a message.
const REFUSALS_SHOWN_MAX: usize = 3;

/// The ACME challenges of one order, while they are being served. If it is dropped without
/// [`close`](Self::close), its leases expire on their own.
pub struct Proof {
    prover: Prover,
    plugin: Plugin,
    claim: Claim,
    id: u64,
    opened: Instant,
    /// For http-01: the last reply of each node that was asked for a lease.
    replies: Mutex<BTreeMap<NodeId, Reply>>,
    /// For dns-01: the TXT records.
    records: Option<TxtRecords>,
}

impl Proof {
    pub(super) async fn begin_proof(
        prover: Prover,
        plugin: Plugin,
        claim: Claim,
    ) -> Result<Self, CertError> {
        if !plugin.can_order(&prover.membership.me) {
            return Err(wrong_node_error(&claim.plugin));
        }
        for name in &claim.names {
            if plugin.is_dns() && name.parse::<IpAddr>().is_ok() {
                return Err(CertError::Plugin(format!(
                    "dns-01 cannot validate the IP address {name}: use an http-01 plugin"
                )));
            }
            if !plugin.is_dns() && name.starts_with("*.") {
                return Err(CertError::Plugin(format!(
                    "http-01 cannot validate the wildcard {name}: use a dns-01 plugin"
                )));
            }
        }
        let records =
            TxtRecords::for_plugin(&prover.membership, &prover.helper, &plugin, &claim).await?;
        let id = rand::random();
        let opened = Instant::now();
        let replies = Mutex::default();
        let proof = Self { prover, plugin, claim, id, opened, replies, records };
        if proof.records.is_none()
            && let Err(why) = proof.request_leases(&[]).await
        {
            proof.close().await;
            return Err(why);
        }
        Ok(proof)
    }

    /// Publishes the challenges. Idempotent.
    ///
    /// # Errors
    /// If no node can serve them, or the DNS update fails. Some may be published, so call
    /// [`withdraw`](Self::withdraw).
    pub async fn publish(&self, challenges: &[Challenge]) -> Result<(), CertError> {
        if let Some(Challenge { name, .. }) =
            challenges.iter().find(|challenge| !is_token(&challenge.token))
        {
            return Err(CertError::Challenge(format!(
                "the CA's token for {name} is not base64url"
            )));
        }
        if let Some(records) = &self.records {
            return records.add_records(challenges).await;
        }
        let has_same_responders = self.replies.lock().await.keys().eq(&self.responder_nodes());
        if has_same_responders
            && self.webroot_tokens(challenges).is_empty()
            && self.opened.elapsed() < RENEW_AFTER
        {
            return Ok(());
        }
        self.request_leases(challenges).await
    }

    /// Checks the challenges from this node and two peers, until no failure remains that waiting
    /// could fix. No round starts after the time limit; the last one may end up to 16 seconds
    /// later.
    pub async fn check(&self, challenges: &[Challenge], time_limit: Duration) -> Vec<Finding> {
        let deadline = Instant::now() + time_limit;
        let mut round = 0;
        let mut peers = self.select_check_peers().await;
        loop {
            let observations = self.run_check_round(&mut peers, challenges).await;
            // A blind observer has no IPv6 route to the target, which waiting does not fix.
            let is_final =
                observations.iter().all(|(_, result)| result.fault.is_none() || result.is_blind);
            if is_final || Instant::now() >= deadline {
                return self.annotate_with_refusals(findings(&observations)).await;
            }
            sleep_until(deadline.min(Instant::now() + ROUND_BACKOFF.wait(round))).await;
            round += 1;
            // Request the leases again, since a node could have restarted or obtained its port in
            // the meantime. Ignore the result: the next round shows it.
            if self.records.is_none() && round.is_power_of_two() && Instant::now() < deadline {
                let _ = self.request_leases(challenges).await;
            }
        }
    }

    /// Removes the records or files of the challenges, whichever node published them. A failure is logged.
    pub async fn withdraw(&self, challenges: &[Challenge]) {
        let tokens = self.webroot_tokens(challenges);
        if let Some(records) = &self.records {
            records.remove_records(challenges).await;
        } else if !tokens.is_empty() {
            let request = ChallengeRequest::Withdraw { plugin: self.claim.plugin.clone(), tokens };
            self.send_to_nodes(&self.responder_nodes(), &request, SHORT_TIMEOUT).await;
        }
    }

    /// Ends the leases. DNS records remain unless they were withdrawn.
    pub async fn close(self) {
        let responders: Vec<_> = self.replies.lock().await.keys().copied().collect();
        self.send_to_nodes(&responders, &ChallengeRequest::Close(self.id), SHORT_TIMEOUT).await;
    }

    async fn request_leases(&self, challenges: &[Challenge]) -> Result<(), CertError> {
        let Claim { plugin, names: hosts, thumbprint, .. } = self.claim.clone();
        let tokens = self.webroot_tokens(challenges);
        let request = ChallengeRequest::Lease { id: self.id, plugin, hosts, thumbprint, tokens };
        let replies = self.send_to_nodes(&self.responder_nodes(), &request, LEASE_TIMEOUT).await;
        let is_granted = replies.iter().any(|(_, reply)| *reply == Reply::Done);
        self.replies.lock().await.extend(replies);
        if is_granted {
            return Ok(());
        }
        let why =
            self.refusal_summary().await.unwrap_or_else(|| "none of its `nodes` is online".into());
        Err(CertError::Challenge(format!(
            "no node can serve the http-01 challenge with the plugin {}: {why}",
            self.claim.plugin
        )))
    }

    /// Returns the nodes that should serve http-01, sorted by id.
    fn responder_nodes(&self) -> Vec<NodeId> {
        let mut nodes = self.prover.membership.members.alive();
        nodes.insert(self.prover.membership.me);
        nodes.into_iter().filter(|node| self.plugin.is_for(node)).collect()
    }

    /// Returns the tokens that need a file in a webroot. Empty for other plugins, whose listener
    /// computes the response from the token.
    fn webroot_tokens(&self, challenges: &[Challenge]) -> Vec<String> {
        if !matches!(self.plugin.method, Method::Webroot { .. }) {
            return Vec::new();
        }
        let with_files = challenges.iter().filter(|challenge| is_token(&challenge.token));
        with_files.map(|challenge| challenge.token.clone()).collect()
    }

    /// Picks the peers that will run the pre-flight check: the first ones to reply to an empty
    /// check request. A real check can be slow, so it would not detect an unresponsive peer
    /// quickly.
    async fn select_check_peers(&self) -> Vec<NodeId> {
        let membership = &self.prover.membership;
        let mut candidates = Vec::from_iter(membership.members.alive());
        candidates.shuffle(&mut rand::rng());
        // Connected peers come first.
        candidates.sort_by_cached_key(|node| !membership.mesh.is_connected(*node));
        let request = self.build_check_request(&[]);
        let mut replies: FuturesUnordered<_> = candidates
            .into_iter()
            .take(CANDIDATES_MAX)
            .map(|node| self.send_to_node(node, &request, SHORT_TIMEOUT))
            .collect();
        let mut peers = Vec::new();
        while peers.len() < VANTAGE_PEERS_MAX
            && let Some((node, reply)) = replies.next().await
        {
            if matches!(reply, Reply::Seen(_)) {
                peers.push(node);
            }
        }
        peers
    }

    /// Runs one round of the pre-flight check. A peer that reports nothing is removed from `peers`.
    async fn run_check_round(
        &self,
        peers: &mut Vec<NodeId>,
        challenges: &[Challenge],
    ) -> Vec<(String, ChallengeObservation)> {
        let membership = &self.prover.membership;
        let request = self.build_check_request(challenges);
        let (local_results, peer_replies) = tokio::join!(
            check_all_challenges(&self.plugin, &self.claim, challenges),
            self.send_to_nodes(peers, &request, CHECK_TIMEOUT + SHORT_TIMEOUT),
        );
        let roster = membership.roster();
        let mut observations = Vec::new();
        let local_reply = (membership.me, Reply::Seen(local_results).bounded());
        for (node, reply) in [local_reply].into_iter().chain(peer_replies) {
            match reply {
                Reply::Seen(results) => {
                    let name = roster.name_of(&node);
                    observations.extend(results.into_iter().map(|result| (name.clone(), result)));
                }
                Reply::Done | Reply::Refused(_) => peers.retain(|peer| *peer != node),
            }
        }
        observations
    }

    fn build_check_request(&self, challenges: &[Challenge]) -> ChallengeRequest {
        // Omit the names from the claim, since the challenges already carry them.
        let claim = Claim { names: Vec::new(), ..self.claim.clone() };
        ChallengeRequest::Check { claim, challenges: challenges.to_vec() }
    }

    /// Appends to each HTTP failure the reasons why nodes refused to serve challenges, since those
    /// are a likely cause.
    async fn annotate_with_refusals(&self, mut findings: Vec<Finding>) -> Vec<Finding> {
        if let Some(refusals) = self.refusal_summary().await {
            let of_http = findings.iter_mut().filter(|finding| finding.target.starts_with("http"));
            for fault in of_http.filter_map(|finding| finding.fault.as_mut()) {
                *fault = format!("{fault} (nodes that do not answer: {refusals})");
            }
        }
        findings
    }

    async fn refusal_summary(&self) -> Option<String> {
        let replies = self.replies.lock().await;
        let roster = self.prover.membership.roster();
        let mut refusals = Vec::from_iter(replies.iter().filter_map(|(node, reply)| match reply {
            Reply::Refused(why) => Some(format!("{}: {why}", roster.name_of(node))),
            Reply::Done | Reply::Seen(_) => None,
        }));
        refusals.sort();
        if refusals.len() > REFUSALS_SHOWN_MAX {
            let more = refusals.split_off(REFUSALS_SHOWN_MAX).len();
            refusals.push(format!("and {more} more"));
        }
        (!refusals.is_empty()).then(|| refusals.join("; "))
    }

    async fn send_to_nodes(
        &self,
        nodes: &[NodeId],
        request: &ChallengeRequest,
        time_limit: Duration,
    ) -> Vec<(NodeId, Reply)> {
        join_all(nodes.iter().map(|node| self.send_to_node(*node, request, time_limit))).await
    }

    async fn send_to_node(
        &self,
        node: NodeId,
        request: &ChallengeRequest,
        time_limit: Duration,
    ) -> (NodeId, Reply) {
        (node, self.prover.send_request(node, request, time_limit).await)
    }
}
