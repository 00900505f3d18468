//! Loads the rules for NAT and packet filters, and notices when another program has changed them.

use std::collections::BTreeSet;
use std::net::IpAddr;

use peerage_network::{
    LinkKind, NftTable, Plan, RETURN_TABLE, Transport, forward_rules, nft_tables,
};
use sha2::{Digest, Sha256};
use tracing::info;

use super::observe;
use super::pass::{NO_DOCUMENT, Pass};
use crate::program::{ProgramError, change, is_installed, run, run_with};

const CHAIN: &str = "PEERAGE-FORWARD";

pub(super) fn reconcile(plan: &Plan, pass: &mut Pass<'_>) {
    let [nat, others @ ..] = nft_tables(plan);
    let has_loaded_nat = load_table(&nat, pass) == Ok(true);
    if has_loaded_nat {
        forget_untranslated_flows(plan);
    }
    let mut has_loaded = false;
    for table in &others {
        // `load_table` reports its own failure.
        has_loaded |= load_table(table, pass) == Ok(true);
    }
    if has_loaded {
        forget_redirected_flows(plan, &pass.saved);
    }
    for (program, is_ipv6) in [("iptables", false), ("ip6tables", true)] {
        if let Ok(listing) = run(&format!("{program} --wait --list-rules")) {
            reconcile_iptables(program, is_ipv6, &listing, plan, pass);
        }
    }
}

/// Makes an nftables table match, and reports a failure. Returns whether it loaded the table.
pub(super) fn load_table(table: &NftTable<'_>, pass: &mut Pass<'_>) -> Result<bool, ()> {
    let name = table.name;
    let is_wanted = !table.documents.is_empty();
    let is_current = match pass.state.rules.get(name) {
        Some(digest) => is_wanted && *digest == observe_table(table),
        None => !is_wanted,
    };
    if is_current || !needs_all(&table.documents, &format!("nft add table {name}"), pass) {
        return Ok(false);
    }

    let loaded = run_with(&["nft", "-f", "-"], &table.script, &[]).map(drop);
    pass.report_all(&table.documents, &loaded);
    if !is_wanted {
        pass.state.rules.remove(name);
    }
    loaded.map_err(drop)?;
    info!("updated the nftables table {name}");
    if is_wanted {
        pass.state.rules.insert(name.to_owned(), observe_table(table));
    }
    Ok(true)
}

/// Returns the digest of a table's script and of what the kernel has now.
fn observe_table(table: &NftTable<'_>) -> String {
    let without_elements = if table.name == RETURN_TABLE { "--terse" } else { "" };
    let listing =
        run(&format!("nft {without_elements} list table {}", table.name)).unwrap_or_default();
    digest(&table.script, &listing)
}

fn chain_digest(rules: &[String], listing: &str) -> String {
    let own_lines = String::from_iter(listing.lines().filter(|line| line.contains(CHAIN)));
    digest(&rules.join("\n"), &own_lines)
}

/// Like [`Pass::needs`], for a change that several documents share, or none if it is a removal.
fn needs_all(documents: &[&str], change: &str, pass: &mut Pass<'_>) -> bool {
    for document in documents.iter().skip(1) {
        pass.needs(document, change);
    }
    pass.needs(documents.first().unwrap_or(&NO_DOCUMENT), change)
}

/// Hashes a script together with the kernel's listing, whose syntax varies between versions.
pub(super) fn digest(script: &str, listing: &str) -> String {
    let digest = Sha256::new().chain_update(script).chain_update(listing).finalize();
    data_encoding::HEXLOWER.encode(&digest)
}

/// Deletes the tracked flows that began while there was no NAT. They would stay untranslated for as
/// long as the guest keeps sending.
fn forget_untranslated_flows(plan: &Plan) {
    if !is_installed("conntrack") {
        return;
    }
    let subnets = plan.links.iter().flat_map(|link| &link.subnets).filter(|subnet| subnet.snat);
    for subnet in subnets {
        let network = subnet.gateway.network();
        let flows = run(&format!("conntrack --dump --orig-src {network}")).unwrap_or_default();

        for guest in BTreeSet::from_iter(flows.lines().filter_map(untranslated_source)) {
            // It fails if the flows have ended meanwhile.
            let _ = change(&format!("conntrack --delete --orig-src {guest} --reply-dst {guest}"));
        }
    }
}

/// Deletes the tracked UDP flows to each port whose forward is new, has changed or is gone. They would
/// keep their old destination for as long as the client keeps sending.
fn forget_redirected_flows(plan: &Plan, saved: &Plan) {
    for forward in plan.forwards.iter().chain(&saved.forwards) {
        let has_changed = plan.forwards.contains(forward) != saved.forwards.contains(forward);
        if let Some(port) =
            forward.port.filter(|_| has_changed && forward.protocol == Transport::Udp)
        {
            // It fails without such flows, and without conntrack.
            let _ = change(&format!("conntrack --delete --proto udp --orig-port-dst {port}"));
        }
    }
}

/// Returns the source of a flow without NAT. A line has the original direction, then the reply.
fn untranslated_source(line: &str) -> Option<IpAddr> {
    let source = line.split(' ').find_map(|word| word.strip_prefix("src="))?;
    let reply_to = line.rsplit(' ').find_map(|word| word.strip_prefix("dst="))?;
    if source == reply_to { source.parse().ok() } else { None }
}

fn reconcile_iptables(
    program: &str,
    is_ipv6: bool,
    listing: &str,
    plan: &Plan,
    pass: &mut Pass<'_>,
) {
    let lines = Vec::from_iter(listing.lines());
    // At boot this runs before Docker has created its chains.
    let has_docker = lines.contains(&"-N DOCKER-USER") || (!is_ipv6 && is_installed("dockerd"));
    let has_our_chain = lines.contains(&format!("-N {CHAIN}").as_str());
    if has_docker || has_our_chain {
        let links = plan.links.iter().filter(|link| link.is_of_vnet || link.is_guest_only);
        let documents = Vec::from_iter(links.map(|link| link.document.as_str()));
        let outcome =
            allow_forwarding(program, &forward_rules(plan, is_ipv6), listing, &documents, pass);
        pass.report_all(documents, &outcome);
    } else if lines.contains(&"-P FORWARD DROP") {
        report_drop_policy(program, is_ipv6, listing, plan, pass);
    }
}

/// Reports the networks whose traffic a policy of the administrator's drops. Whether one of the rules
/// accepts it is unknown, unless there is none.
fn report_drop_policy(
    program: &str,
    is_ipv6: bool,
    listing: &str,
    plan: &Plan,
    pass: &mut Pass<'_>,
) {
    let filters_bridges = observe::sysctl(&format!("bridge/bridge-nf-call-{program}"))
        .is_some_and(|value| value == "1");
    let has_rules = listing.lines().any(|line| line.starts_with("-A FORWARD "));
    for link in &plan.links {
        let name = &link.name;
        if listing.split_whitespace().any(|word| word == name.as_str()) {
            continue;
        }
        let subnets =
            link.subnets.iter().filter(|subnet| subnet.gateway.address().is_ipv6() == is_ipv6);
        let mut documents = Vec::from_iter(subnets.map(|subnet| &subnet.document));
        if filters_bridges && !is_ipv6 && matches!(link.kind, LinkKind::Bridge { .. }) {
            documents.push(&link.document);
        }
        for id in documents {
            let text = format!(
                "this host's firewall drops forwarded packets, and no rule names {name}: allow its traffic"
            );
            if has_rules { pass.warn(id, text) } else { pass.add_problem(id, text) }
        }
    }
}

/// Accepts the bridges' traffic at the end of `FORWARD`, whose policy Docker sets to `DROP`. A table of
/// our own could not override that. Docker's and the administrator's rules still come first.
fn allow_forwarding(
    program: &str,
    rules: &[String],
    listing: &str,
    documents: &[&str],
    pass: &mut Pass<'_>,
) -> Result<(), ProgramError> {
    let jump = format!("FORWARD -j {CHAIN}");

    let is_current = match rules.is_empty() {
        true => !listing.contains(CHAIN),
        false => pass.state.rules.get(program) == Some(&chain_digest(rules, listing)),
    };
    if is_current || !needs_all(documents, &format!("{program} --append {CHAIN}"), pass) {
        return Ok(());
    }
    let is_linked = listing.lines().any(|line| line == format!("-A {jump}"));
    let mut script = format!("*filter\n:{CHAIN} - [0:0]\n");
    script.extend(rules.iter().map(|rule| format!("-A {CHAIN} {rule}\n")));
    if rules.is_empty() && is_linked {
        script += &format!("-D {jump}\n-X {CHAIN}\n");
    } else if rules.is_empty() {
        script += &format!("-X {CHAIN}\n");
    } else if !is_linked {
        script += &format!("-A {jump}\n");
    }
    run_with(&[&format!("{program}-restore"), "--wait", "--noflush"], &(script + "COMMIT\n"), &[])?;
    info!("updated the chain {CHAIN} of {program}");

    let listing = run(&format!("{program} --wait --list-rules"))?;
    pass.state.rules.insert(program.to_owned(), chain_digest(rules, &listing));
    Ok(())
}
