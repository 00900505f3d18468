//! Shell completion. clap completes commands and options. This module adds the names of objects,
//! settings paths and fields, which it fetches from the agent.

use std::collections::BTreeSet;
use std::env;
use std::ffi::OsStr;
use std::sync::OnceLock;
use std::time::Duration;

use clap::Command;
use clap_complete::{ArgValueCompleter, CompleteEnv, CompletionCandidate};
use peerage_api::access::pools::ListPools;
use peerage_api::access::{ListGroups, ListRoles, ListTokens, ListUsers};
use peerage_api::certs::{ListAccounts, ListCerts, ListPlugins, open_directories};
use peerage_api::cluster::members::ListMembers;
use peerage_api::guests::GetTree;
use peerage_api::guests::images::catalog::CATALOG;
use peerage_api::guests::images::{ImageName, ListImageStorages, ListImages};
use peerage_api::settings::schema::ListSections;
use peerage_api::settings::{GetDocument, ListDocuments};
use peerage_api::{FiniteResponse, Operation, Output};

use super::Client;

/// Timeout for a completion request to the agent.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// A function that returns the client for the agent.
type ClientFactory = Box<dyn Fn() -> Option<Client> + Send + Sync>;

/// It is a static because clap's completion callbacks cannot be given arguments.
static CLIENT_FACTORY: OnceLock<ClientFactory> = OnceLock::new();

/// The names of the guide's topics, which this crate does not contain.
static TOPICS: OnceLock<Vec<&'static str>> = OnceLock::new();

/// If the shell requested completions of these commands, prints them and exits the process.
pub(super) fn complete(
    commands: fn() -> Command,
    client: ClientFactory,
    topics: Vec<&'static str>,
) {
    let _ = (CLIENT_FACTORY.set(client), TOPICS.set(topics));
    CompleteEnv::with_factory(commands).complete();
}

pub(super) fn topic_completer() -> ArgValueCompleter {
    name_completer(|| Some(TOPICS.get()?.iter().map(|name| (*name).to_owned()).collect()))
}

pub(super) fn user_completer() -> ArgValueCompleter {
    name_completer(user_names)
}

pub(super) fn group_completer() -> ArgValueCompleter {
    name_completer(group_names)
}

pub(super) fn pool_completer() -> ArgValueCompleter {
    name_completer(|| Some(query_agent(&ListPools {})?.into_iter().map(|pool| pool.name).collect()))
}

pub(super) fn role_completer() -> ArgValueCompleter {
    name_completer(|| Some(query_agent(&ListRoles {})?.into_iter().map(|role| role.name).collect()))
}

pub(super) fn token_completer() -> ArgValueCompleter {
    name_completer(|| {
        Some(query_agent(&ListTokens {})?.into_iter().map(|token| token.name).collect())
    })
}

/// Completes `user:NAME` and `group:NAME`.
pub(super) fn grantee_completer() -> ArgValueCompleter {
    name_completer(|| {
        let users = user_names()?.into_iter().map(|name| format!("user:{name}"));
        Some(users.chain(group_names()?.into_iter().map(|name| format!("group:{name}"))).collect())
    })
}

/// Completes guests as `NODE/NAME`.
pub(super) fn guest_completer() -> ArgValueCompleter {
    name_completer(guest_names)
}

pub(super) fn guest_or_node_completer() -> ArgValueCompleter {
    name_completer(|| {
        let mut names = guest_names().unwrap_or_default();
        let members = query_agent(&ListMembers {}).unwrap_or_default();
        names.extend(members.into_iter().map(|member| member.name));
        Some(names)
    })
}

fn guest_names() -> Option<Vec<String>> {
    let tree = query_agent(&GetTree { target: String::new(), bare: false })?;
    let guests = tree.into_iter().flat_map(|branch| branch.guests);
    let names = BTreeSet::from_iter(guests.map(|guest| format!("{}/{}", guest.node, guest.name)));
    Some(Vec::from_iter(names))
}

/// Completes the names of the documents in a section.
pub(super) fn object_completer(section: &'static str) -> ArgValueCompleter {
    name_completer(move || {
        let prefix = format!("{section}/");
        let request = ListDocuments { prefix: prefix.clone(), ..ListDocuments::default() };
        let documents = query_agent(&request)?.into_iter();
        documents.map(|document| document.path.strip_prefix(&prefix).map(str::to_owned)).collect()
    })
}

/// Completes `NODE/`, before the name of something new.
pub(super) fn node_prefix_completer() -> ArgValueCompleter {
    name_completer(|| {
        let members =
            query_agent(&ListMembers {})?.into_iter().filter(|member| !member.state.is_gone());
        Some(members.map(|member| format!("{}/", member.name)).collect())
    })
}

/// Completes the vnets and bridges.
pub(super) fn network_completer() -> ArgValueCompleter {
    name_completer(|| {
        let request = ListDocuments { prefix: "network/".to_owned(), ..ListDocuments::default() };
        let mut networks = query_agent(&request)?;
        networks.retain(|network| {
            network.fields.get("type").is_some_and(|kind| kind == "vnet" || kind == "bridge")
        });
        networks
            .iter()
            .map(|network| network.path.strip_prefix(&request.prefix).map(str::to_owned))
            .collect()
    })
}

/// Completes `STORAGE/`, and then the wanted images on that storage.
pub(super) fn image_completer(is_wanted: fn(&ImageName) -> bool) -> ArgValueCompleter {
    let offers_catalog = false;
    complete_images(is_wanted, offers_catalog)
}

/// Completes the disk images on storages, and the names of the catalog.
pub(super) fn disk_image_completer() -> ArgValueCompleter {
    let offers_catalog = true;
    complete_images(|name| !name.is_iso(), offers_catalog)
}

/// Lists the storages, or their images once `typed` names a storage.
fn image_names(
    typed: &str,
    is_wanted: fn(&ImageName) -> bool,
    offers_catalog: bool,
) -> Option<Vec<String>> {
    let Some((storage, _)) = typed.split_once('/') else {
        let storages = query_agent(&ListImageStorages {})?;
        let mut names: Vec<String> =
            storages.iter().map(|storage| format!("{}/", storage.id)).collect();
        if offers_catalog {
            names.extend(CATALOG.iter().map(|entry| entry.name.to_owned()));
        }
        return Some(names);
    };
    let list = query_agent(&ListImages { node: None, storage: storage.to_owned() })?;
    let names = list.all().map(|image| &image.name).filter(|name| is_wanted(name));
    Some(names.map(|name| format!("{storage}/{name}")).collect())
}

fn complete_images(is_wanted: fn(&ImageName) -> bool, offers_catalog: bool) -> ArgValueCompleter {
    ArgValueCompleter::new(move |current: &OsStr| {
        let names = image_names(&current.to_string_lossy(), is_wanted, offers_catalog)
            .into_iter()
            .flatten();
        matching_candidates(names.map(|name| (name, String::new())), current)
    })
}

fn user_names() -> Option<Vec<String>> {
    Some(query_agent(&ListUsers {})?.into_iter().map(|listed| listed.user.name).collect())
}

fn group_names() -> Option<Vec<String>> {
    Some(query_agent(&ListGroups {})?.into_iter().map(|group| group.name).collect())
}

/// Completes member names.
pub(super) fn node_completer() -> ArgValueCompleter {
    ArgValueCompleter::new(|current: &OsStr| {
        let members = query_agent(&ListMembers {}).unwrap_or_default();
        let members =
            members.into_iter().map(|member| (member.name, member.state.as_str().to_owned()));
        matching_candidates(members, current)
    })
}

/// Completes document paths, and the sections in which documents can be created.
pub(super) fn path_completer() -> ArgValueCompleter {
    ArgValueCompleter::new(|current: &OsStr| {
        let prefix = current.to_string_lossy().into_owned();
        let documents =
            query_agent(&ListDocuments { prefix, ..ListDocuments::default() }).unwrap_or_default();
        let documents = documents.into_iter().map(|document| (document.path, String::new()));
        let sections = query_agent(&ListSections::default()).unwrap_or_default().into_iter();
        let sections = sections.map(|section| match section.id {
            Some(_) => (format!("{}/", section.name), section.about),
            None => (section.name, section.about),
        });
        matching_candidates(documents.chain(sections), current)
    })
}

/// Completes settings sections.
pub(super) fn section_completer() -> ArgValueCompleter {
    ArgValueCompleter::new(|current: &OsStr| {
        let sections = query_agent(&ListSections::default()).unwrap_or_default().into_iter();
        matching_candidates(sections.map(|section| (section.name, section.about)), current)
    })
}

/// Completes the fields of the document named earlier on the command line.
pub(super) fn field_completer() -> ArgValueCompleter {
    ArgValueCompleter::new(|current: &OsStr| {
        matching_candidates(fields_of_document().into_iter(), current)
    })
}

/// Completes the field names of the document named earlier on the command line, with `=` appended.
pub(super) fn assignment_completer() -> ArgValueCompleter {
    ArgValueCompleter::new(|current: &OsStr| {
        let fields = fields_of_document().into_iter();
        matching_candidates(fields.map(|(name, about)| (format!("{name}="), about)), current)
    })
}

/// Completes the field names of every document type in a settings section, with `=` appended.
pub(super) fn section_assignment_completer(section: &'static str) -> ArgValueCompleter {
    ArgValueCompleter::new(move |current: &OsStr| {
        let sections =
            query_agent(&ListSections { section: section.to_owned() }).unwrap_or_default();
        let type_fields =
            sections.iter().flat_map(|section| &section.types).flat_map(|kind| &kind.fields);
        let choices = type_fields.chain(sections.iter().flat_map(|section| &section.fields));
        let choices = choices.map(|field| (format!("{}=", field.name), field.about.clone()));
        matching_candidates(BTreeSet::from_iter(choices).into_iter(), current)
    })
}

/// Completes the names of the document types that a settings section allows.
pub(super) fn section_type_completer(section: &'static str) -> ArgValueCompleter {
    name_completer(move || {
        let sections = query_agent(&ListSections { section: section.to_owned() })?.into_iter();
        Some(sections.flat_map(|section| section.types).map(|kind| kind.name).collect())
    })
}

/// Completes certificate names.
pub(super) fn cert_completer() -> ArgValueCompleter {
    name_completer(|| Some(query_agent(&ListCerts {})?.into_iter().map(|cert| cert.name).collect()))
}

/// Completes ACME plugin names.
pub(super) fn plugin_completer() -> ArgValueCompleter {
    name_completer(|| {
        Some(query_agent(&ListPlugins {})?.into_iter().map(|plugin| plugin.name).collect())
    })
}

/// Completes ACME account names.
pub(super) fn account_completer() -> ArgValueCompleter {
    name_completer(account_names)
}

/// Completes ACME account names and `internal`.
pub(super) fn issuer_completer() -> ArgValueCompleter {
    name_completer(|| Some([account_names()?, vec!["internal".to_owned()]].concat()))
}

/// Completes the names of well-known CAs.
pub(super) fn acme_directory_completer() -> ArgValueCompleter {
    name_completer(|| Some(open_directories().map(str::to_owned).collect()))
}

fn account_names() -> Option<Vec<String>> {
    Some(query_agent(&ListAccounts {})?.into_iter().map(|account| account.name).collect())
}

fn name_completer(
    list_names: impl Fn() -> Option<Vec<String>> + Send + Sync + 'static,
) -> ArgValueCompleter {
    ArgValueCompleter::new(move |current: &OsStr| {
        let names = list_names().into_iter().flatten();
        matching_candidates(names.map(|name| (name, String::new())), current)
    })
}

/// Returns the name and description of each field of the document named on the command line. The
/// fields come from the schema of its section, or from the document itself if there is no schema.
fn fields_of_document() -> BTreeSet<(String, String)> {
    let words: Vec<String> =
        env::args_os().map(|word| word.to_string_lossy().into_owned()).collect();
    // The path is the first word after `settings SUBCOMMAND` that is not an option.
    let mut arguments = words.iter().skip_while(|word| *word != "settings").skip(2);
    let Some(path) = arguments.find(|word| !word.starts_with('-')) else {
        return BTreeSet::new();
    };
    let document = query_agent(&GetDocument { path: path.clone(), ..GetDocument::default() });
    let fields = document.map(|document| document.fields).unwrap_or_default();
    let stored_type = fields.get("type").and_then(|name| name.as_str()).map(str::to_owned);
    let type_argument = words.iter().find_map(|word| word.strip_prefix("type=").map(str::to_owned));
    let document_type = type_argument.or(stored_type);
    let section =
        query_agent(&ListSections { section: path.clone() }).unwrap_or_default().into_iter().next();
    let Some(section) = section else {
        return fields.into_keys().map(|field| (field, String::new())).collect();
    };
    let types = section.types.iter().filter(|kind| Some(&kind.name) == document_type.as_ref());
    let schema_fields = types.flat_map(|kind| &kind.fields).chain(&section.fields);
    let mut schema_fields: BTreeSet<_> =
        schema_fields.map(|field| (field.name.clone(), field.about.clone())).collect();
    if !section.types.is_empty() {
        schema_fields.insert(("type".to_owned(), "The document's type".to_owned()));
    }
    schema_fields
}

/// Returns the choices, given as (value, description), that start with the word being typed.
fn matching_candidates(
    choices: impl Iterator<Item = (String, String)>,
    current: &OsStr,
) -> Vec<CompletionCandidate> {
    let current = current.to_string_lossy();
    let mut candidates = Vec::new();
    for (value, about) in choices.filter(|(value, _)| value.starts_with(&*current)) {
        // Other nodes choose some of the names, and the shell inserts a candidate as it is.
        if value.chars().all(|c| c.is_alphanumeric() || "-_.,:/@+=~".contains(c)) {
            let about = (!about.is_empty()).then(|| about.into());
            candidates.push(CompletionCandidate::new(value).help(about));
        }
    }
    candidates
}

/// Calls the agent. Returns `None` on an error or timeout.
fn query_agent<O: Operation<Answer: FiniteResponse>>(operation: &O) -> Option<Output<O>> {
    let client = CLIENT_FACTORY.get()?()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    runtime.block_on(async {
        tokio::time::timeout(REQUEST_TIMEOUT, client.call(operation)).await.ok()?.ok()
    })
}
