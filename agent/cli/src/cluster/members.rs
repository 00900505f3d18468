//! The commands that list, rename and remove cluster members: `peerage node list`, `rename` and
//! `remove`.

use std::time::Duration;

use clap::{Args, Subcommand};
use peerage_api::cluster::members::{
    AcceptMember, ListMembers, Member, MemberState, RemoveMember, Removed, RenameMember,
};
use peerage_api::cluster::node::RenameDataCenter;
use peerage_api::monitor::events::{Event, FollowEvents};
use peerage_api::settings::secrets::ListExposed;
use peerage_api::target::Target;
use peerage_api::{ApiError, ErrorCode, HumanDuration, WithVmWarnings};
use tokio::time::{sleep, timeout};

use crate::client::sse::Subscription;
use crate::completion::node_completer;
use crate::follow::send_or_retry;
use crate::output::confirm::{Confirmation, declined_error};
use crate::output::details::{find_named, print_details};
use crate::output::table::Table;
use crate::output::text::{NOT_MEASURED, UNKNOWN, abbreviate_id, format_count, or_unknown};
use crate::vm_warnings::{VmWarnings, print_vm_warnings};
use crate::{CliResult, Client, Console};

/// Intervals at which `--follow` polls when no event arrives. On a terminal, polling keeps ages and
/// latencies current. In a pipe, it detects changes that cause no event, such as a member's clock
/// offset.
const REFRESH_TERMINAL: Duration = Duration::from_secs(2);
const REFRESH_PIPED: Duration = Duration::from_secs(10);

/// Delay before the event stream is reopened after it ended or failed to open.
const REOPEN_AFTER: Duration = Duration::from_millis(500);

/// Debounce delay, so that a burst of events causes one refresh.
const DEBOUNCE: Duration = Duration::from_millis(50);

/// Minimum length of an id prefix that identifies a member.
const ID_MIN: usize = 4;

#[derive(Debug, Args)]
pub struct ListArgs {
    /// A filter: terms such as tag:rack1 state:down name:pve-*
    target: Vec<String>,
    /// Print the list again whenever it changes
    #[arg(long = "follow", short = 'f')]
    watch: bool,
}

#[derive(Debug, Subcommand)]
pub enum MembersCommand {
    /// Accept a member that joined after its invitation was already used up, so that it can admit
    /// other nodes
    Accept {
        /// The member's name, id or id prefix
        #[arg(add = node_completer())]
        node: String,
    },
    /// Confirm another node's request to remove a member permanently
    Confirm {
        /// The member's name, id or id prefix
        #[arg(add = node_completer())]
        node: String,
        #[command(flatten)]
        confirmation: Confirmation,
    },
}

pub(crate) async fn decide_on_member(
    command: MembersCommand,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    match command {
        MembersCommand::Accept { node } => accept_member(node, client, console).await,
        MembersCommand::Confirm { node, confirmation } => {
            let mut warnings = VmWarnings::default();
            if console.can_prompt() && !confirmation.yes {
                warnings.preview_departure(&node, client, console).await;
            }
            confirmation.ask(&format!("Remove {node} from the cluster permanently?"), console)?;
            let request = RemoveMember { node, confirm: true, ..RemoveMember::default() };
            let removed = console.with_progress("removing", client.call(&request)).await?;
            warnings.print(&removed.vm_warnings, console);
            print_removal_result(&removed, console)
        }
    }
}

pub(crate) async fn show_member(node: &str, client: &Client, console: &mut Console) -> CliResult {
    let mut members = client.call(&ListMembers {}).await?;
    // A reinstalled host has the name of the member that it has replaced.
    if members
        .iter()
        .any(|member| !member.state.is_gone() && member.name.eq_ignore_ascii_case(node.trim()))
    {
        members.retain(|member| !member.state.is_gone());
    }
    let member = find_named("node", node, members, |member| (&member.name, &member.id))?;
    let uptime = member.uptime_s.map(|s| HumanDuration(Duration::from_secs(s)).to_string());
    let rows = [
        ("Name", &*member.name),
        ("ID", &member.id),
        ("State", member.state.as_str()),
        ("Addresses", &member.addresses.join(" ")),
        ("Path", &format_network_path(&member)),
        ("Version", member.version.as_deref().unwrap_or_default()),
        ("Uptime", uptime.as_deref().unwrap_or_default()),
        ("Joined", member.joined.as_deref().unwrap_or_default()),
        ("Tags", &member.tags.join(" ")),
        ("Message", &status_message(&member)),
    ];
    print_details(&member, &rows, console)
}

pub(crate) async fn list_members(
    args: ListArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    if let [word] = &args.target[..] {
        crate::habits::hint_if_verb(word, "a filter", "node list", console);
    }
    let target = parse_member_filter(&args.target)?;
    let mut members =
        console.with_progress("querying the agent", client.call(&ListMembers {})).await?;
    let is_standalone = members.is_empty();
    members.retain(|member| target.matches(member));
    if args.watch {
        return watch_members(members, &target, client, console).await;
    }
    if console.wants_json() {
        return console.print_json(&members);
    }
    if is_standalone {
        console.print_info("no members: this node is standalone");
        return Ok(());
    }
    console.print_table(&members_table(&members))
}

/// Parses a member filter. Every term must have the form `key:value`, so that a misspelt subcommand
/// is not mistaken for a filter.
pub(crate) fn parse_member_filter(terms: &[String]) -> Result<Target, ApiError> {
    let text = terms.join(" ");
    let target = Target::of_nodes(&text)?;
    if !terms.is_empty() && !target.is_explicit() {
        let message = format!("{text:?} is not a filter such as tag:rack1 or name:pve-*");
        return Err(ApiError::new(ErrorCode::BadRequest, message));
    }
    Ok(target)
}

async fn accept_member(node: String, client: &Client, console: &mut Console) -> CliResult {
    let request = AcceptMember { node };
    let accepted = console.with_progress("accepting", client.call(&request)).await?;
    let now = if accepted.was.is_some() { "accepted" } else { "accepted already" };
    console.print_result(&accepted, format!("{} is {now}", accepted.name))
}

fn members_table(members: &[Member]) -> Table {
    let mut table = Table::new(&["NAME", "STATE", "PATH", "SEEN", "VERSION", "MESSAGE"]);
    for member in members {
        table.add_row([
            member.name.as_str(),
            member.state.as_str(),
            &format_network_path(member),
            &member
                .seen_s
                .map_or(UNKNOWN.to_owned(), |s| HumanDuration::from_secs_f64(s).to_compact()),
            or_unknown(member.version.as_deref()),
            &status_message(member),
        ]);
    }
    table
}

/// Returns the text of the message column, with the maintenance state first.
fn status_message(member: &Member) -> String {
    if let Some(by) = member.shut_down_by() {
        return format!("in maintenance: shut down by {by}");
    }
    let maintenance =
        member.maintenance.iter().map(|mark| format!("in maintenance ({})", mark.phase.as_str()));
    maintenance.chain(member.message.clone()).collect::<Vec<_>>().join("; ")
}

/// Describes how a member is reached, with the link in use and the round-trip time if known.
fn format_network_path(member: &Member) -> String {
    if member.state == MemberState::Alive && member.path == "-" {
        return NOT_MEASURED.to_owned();
    }
    let mut parts = vec![or_unknown(Some(&member.path)).to_owned()];
    parts.extend(member.link.clone());
    parts.extend(member.rtt_ms.map(|rtt_ms| format!("{rtt_ms:.1}ms")));
    parts.join(" ")
}

/// Prints the member list again whenever it changes. Changes to ages and latencies alone do not
/// count.
async fn watch_members(
    mut members: Vec<Member>,
    target: &Target,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let mut last_printed = None;
    // On a terminal, redraw periodically so that the ages stay current. Otherwise print only when
    // something changed.
    let redraws_periodically = console.stdout_is_terminal() && !console.wants_json();
    let refresh = if redraws_periodically { REFRESH_TERMINAL } else { REFRESH_PIPED };
    let mut trigger = RefreshTrigger::default();
    loop {
        let fields = Vec::from_iter(members.iter().map(watched_fields));
        if redraws_periodically || last_printed.as_ref() != Some(&fields) {
            if console.wants_json() {
                console.print_json_line(&members)?;
            } else {
                console.clear_screen()?;
                console.print_table(&members_table(&members))?;
            }
            last_printed = Some(fields);
        }
        // Whether an event arrived or the timeout expired, fetch the list again.
        let _ = timeout(refresh, trigger.wait_for_events(client)).await;
        members = send_or_retry(async || client.call(&ListMembers {}).await, console).await?;
        members.retain(|member| target.matches(member));
    }
}

/// The agent's event stream, used as a trigger to refresh the member list.
#[derive(Default)]
struct RefreshTrigger {
    events: Option<Subscription<Event>>,
    /// The id of the last event, from which a new stream resumes.
    last_event_id: Option<String>,
    /// Whether the stream has ended and is not reopened yet.
    ended: bool,
}

impl RefreshTrigger {
    /// Waits for a burst of events, or for the end of the stream when the agent stops. Cancel-safe.
    async fn wait_for_events(&mut self, client: &Client) {
        while !self.ensure_stream_open(client).await {
            sleep(REOPEN_AFTER).await;
        }
        if self.wait_for_next_event().await {
            // Debounce: one refresh covers a whole burst, which may have a thousand events.
            let _ = timeout(DEBOUNCE, async { while self.wait_for_next_event().await {} }).await;
        }
    }

    /// Opens the event stream unless it is already open. Returns `false` on failure.
    async fn ensure_stream_open(&mut self, client: &Client) -> bool {
        if self.events.is_some() {
            return true;
        }
        if self.ended {
            sleep(REOPEN_AFTER).await;
            self.ended = false;
        }
        let last_event_id = self.last_event_id.clone();
        let request = FollowEvents { last_event_id, ..FollowEvents::default() };
        self.events = client.follow(&request).await.ok();
        if self.events.is_none() {
            // The agent might have restarted and no longer know the last event id, so reopen the
            // stream without it. Missed events do not matter, because the whole list is fetched again.
            self.last_event_id = None;
        }
        self.events.is_some()
    }

    /// Waits for the next event. Returns `false` if the stream has ended.
    async fn wait_for_next_event(&mut self) -> bool {
        let Some(events) = &mut self.events else { return false };
        match events.next().await {
            // A gap (missed events) triggers a refresh just as an event does.
            Ok(Some(_)) => {
                self.last_event_id = events.last_event_id().map(str::to_owned);
                true
            }
            _ => {
                self.events = None;
                self.ended = true;
                false
            }
        }
    }
}

/// Returns the member fields that `--follow` compares to decide whether to print the list again.
fn watched_fields(member: &Member) -> [String; 8] {
    let Member { id, name, state, path, link, version, tags, .. } = member.clone();
    let [link, version] = [link, version].map(Option::unwrap_or_default);
    [id, name, state.to_string(), path, link, version, status_message(member), tags.join(",")]
}

/// Rename a member or the cluster.
#[derive(Debug, Args)]
pub struct RenameArgs {
    /// The member's name, id or id prefix
    #[arg(required_unless_present = "datacenter", add = node_completer())]
    node: Option<String>,
    /// The member's new name
    #[arg(required_unless_present = "datacenter")]
    new: Option<String>,
    /// The cluster's new name
    #[arg(long, value_name = "NAME", conflicts_with_all = ["node", "new"])]
    datacenter: Option<String>,
}

pub(crate) async fn rename_member_or_cluster(
    args: RenameArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    if let Some(name) = args.datacenter {
        let request = RenameDataCenter { name };
        let renamed = console.with_progress("renaming", client.call(&request)).await?;
        let message = format!("{} was renamed to {}", renamed.was, renamed.datacenter.name);
        return console.print_result(&renamed, message);
    }
    let node = args.node.unwrap_or_default();
    let name = args.new.unwrap_or_default();
    let request = RenameMember { node, name };
    let renamed = console.with_progress("renaming", client.call(&request)).await?;
    print_vm_warnings(&renamed.vm_warnings, console);
    let message = format!("{} was renamed to {}", renamed.result.was, renamed.result.name);
    console.print_result(&renamed, message)
}

/// Remove a member from the cluster permanently.
#[derive(Debug, Args)]
pub struct RemoveArgs {
    /// The member's name, id or id prefix
    #[arg(add = node_completer())]
    node: String,
    /// Remove the member even if this node reaches fewer than half of the members, counting itself
    #[arg(long)]
    force: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

pub(crate) async fn remove_member(
    args: RemoveArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let mut warnings = VmWarnings::default();
    if console.can_prompt() && !args.yes && !args.force {
        warnings.preview_departure(&args.node, client, console).await;
        confirm_removal(&args.node, client, console).await?;
    }
    let request = RemoveMember { node: args.node, force: args.force, confirm: false };
    let removed = console.with_progress("removing", client.call(&request)).await?;
    warnings.print(&removed.vm_warnings, console);
    print_removal_result(&removed, console)?;
    let removed = removed.result;
    // An error in listing the secrets that the node knew is ignored, because the removal has
    // already succeeded.
    let exposed = client.call(&ListExposed {}).await.unwrap_or_default();
    let exposed_count =
        exposed.iter().filter(|secret| secret.known_to.contains(&removed.name)).count();
    if exposed_count > 0 {
        console.warn(format_args!(
            "{} knows {}: `peerage settings secrets` lists what to rotate",
            removed.name,
            format_count(exposed_count as u64, "secret")
        ));
    }
    Ok(())
}

fn print_removal_result(removed: &WithVmWarnings<Removed>, console: &mut Console) -> CliResult {
    if console.wants_json() {
        return console.print_json(removed);
    }
    let removed = &removed.result;
    console.print_info(format_args!("{} is {}", removed.name, removed.state));
    if !removed.told.is_empty() {
        console.print_info(format_args!("notified: {}", removed.told.join(", ")));
    }
    Ok(())
}

/// Shows the member, and asks whether to remove it.
async fn confirm_removal(node: &str, client: &Client, console: &mut Console) -> CliResult {
    let members = client.call(&ListMembers {}).await?;
    // Match case-insensitively, as the agent does.
    let id_prefix = node.to_ascii_lowercase();
    let found = members.iter().find(|member| {
        let has_id = node.len() >= ID_MIN && member.id.starts_with(&id_prefix);
        member.state != MemberState::Removed && (has_id || member.name.eq_ignore_ascii_case(node))
    });
    // The agent rejects an unknown name with a full explanation.
    let Some(member) = found else { return Ok(()) };

    let mut about = Table::default();
    about.add_row(["Node", &format!("{} ({})", member.name, abbreviate_id(&member.id))]);
    about.add_row(["State", member.state.as_str()]);
    let addresses: Vec<_> = member.addresses.iter().chain(&member.seen_at).cloned().collect();
    about.add_row(["Addresses", &addresses.join(" ")]);
    let question = match member.state {
        MemberState::Alive | MemberState::Suspect => "The node is online. Remove it permanently?",
        _ => "Remove it permanently?",
    };
    if console.confirm(&about, question)? {
        return Ok(());
    }
    Err(declined_error().into())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn member_table_is_aligned_with_dashes_for_unknowns() {
        let members: Vec<Member> = serde_json::from_value(json!([
            {"name": "pve-1", "id": "00", "state": "alive", "self": true, "addresses": [],
             "version": "0.1.0", "path": "self", "seen_s": 0.0},
            {"name": "pve-2", "id": "01", "state": "down", "self": false, "addresses": [],
             "path": "-", "message": "no answer for 7s: is it powered on?"},
            {"name": "pve-3", "id": "02", "state": "alive", "self": false, "addresses": [],
             "version": "0.1.0", "path": "direct", "link": "192.0.2.9:4747", "rtt_ms": 0.25,
             "seen_s": 1.5},
        ]))
        .unwrap();
        let expected = "\
NAME   STATE  PATH                         SEEN  VERSION  MESSAGE
pve-1  alive  self                         0.0s  0.1.0
pve-2  down   -                            -     -        no answer for 7s: is it powered on?
pve-3  alive  direct 192.0.2.9:4747 0.2ms  1.5s  0.1.0
";
        assert_eq!(members_table(&members).to_string(), expected);
    }
}
