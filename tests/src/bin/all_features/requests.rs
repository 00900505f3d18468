//! Finds and times the GET routes of the API and the pages of the web UI, on the agent's socket.

use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use peerage_api::openapi::OPENAPI;
use peerage_tests::hosts::{Host, Site};
use serde_json::Value;

use crate::report::{Kind, Sink};

/// The URL of each request, by a name that is the same in every cluster.
pub(crate) type Requests = BTreeMap<String, String>;

/// What replaces a part of a route, or is added to it. `{uuid}` is the key of `vm-0`.
const EXAMPLES: [(&str, &str); 15] = [
    ("{user}/can", "user-0/can?path=/&right=guest.power"),
    ("firewall/test", "firewall/test?from=vm-2&to=vm-0&service=tcp/22"),
    ("who-has", "who-has?what=vm-0"),
    ("certs/{name}", "certs/cert-0"),
    ("attached-guests/{path}", "attached-guests/network/lan"),
    ("{node}/history/{path}", "{node}/history/storage/nas"),
    ("allowlist/{path}", "allowlist/storage/nas"),
    ("{path}", "storage/nas"),
    ("{engine}/{key}", "libvirt/{uuid}"),
    ("{node}", "pve-2"),
    ("{storage}", "nas"),
    ("{pool}", "pool-0"),
    ("{section}", "storage"),
    ("tasks/{id}/follow", "tasks/{task}/follow"),
    ("tasks/{id}", "tasks/{task}"),
];

/// The links that lead to no page.
const NO_PAGES: [&str; 3] = ["/assets/", "/api/v1/", "/sign-"];

pub(crate) fn discover(site: &Site) -> Requests {
    let mut requests = routes(&site[0]);
    requests.extend(pages(site));
    requests
}

pub(crate) fn time_all(host: &Host, requests: &Requests, sink: &mut Sink<'_>) {
    let client = host.client();
    for (name, url) in requests {
        let begun = Instant::now();
        let response = client.request("GET", url, None).expect("the agent responds");
        let took = begun.elapsed();
        let failure = (response.status >= 400).then(|| response.status.to_string());
        sink.record(Kind::Read, name, took, failure.as_deref());
    }
}

fn routes(host: &Host) -> Requests {
    let document = host.client().get(OPENAPI).expect("the agent serves its description");
    let guest = host.cli(&["guest", "show", "vm-0", "--json"]).assert_exit(0).json();
    let tasks = host.client().get("tasks").expect("the agent lists its tasks");
    let uuid = find_text(&guest, "key").expect("a guest has a key");
    let task = find_text(&tasks, "id").expect("a task has an ID");

    let mut requests = Requests::new();
    for (route, methods) in document["paths"].as_object().expect("the document has paths") {
        let content = &methods["get"]["responses"]["200"]["content"];
        if content["application/json"].is_null() {
            continue;
        }
        let mut url = route.clone();
        for (part, example) in EXAMPLES.into_iter().chain([("{uuid}", uuid), ("{task}", task)]) {
            url = url.replace(part, example);
        }
        requests.insert(format!("GET {route}"), url.replace(['{', '}'], ""));
    }
    requests
}

/// Returns the first text that a field of this name has, at any depth.
fn find_text<'a>(value: &'a Value, field: &str) -> Option<&'a str> {
    match value {
        Value::Array(items) => items.iter().find_map(|item| find_text(item, field)),
        Value::Object(fields) => value[field]
            .as_str()
            .or_else(|| fields.values().find_map(|child| find_text(child, field))),
        _ => None,
    }
}

/// Follows the links from the first page, and keeps the first URL of each shape.
fn pages(site: &Site) -> Requests {
    let client = site[0].client();
    let mut node_names = BTreeMap::new();
    for host in site.iter() {
        let status = host.client().get("status").expect("the agent responds");
        let id = status["node"]["id"].as_str().expect("a node has an ID");
        node_names.insert(id.to_owned(), host.name());
        node_names.insert(host.name().to_owned(), host.name());
    }

    let mut requests = Requests::new();
    let mut links = VecDeque::from(["/".to_owned()]);
    while let Some(url) = links.pop_front() {
        let name = format!("page {}", shape_of(&url, &node_names));
        if requests.contains_key(&name) || NO_PAGES.iter().any(|start| url.starts_with(start)) {
            continue;
        }
        let page = client.request("GET", &url, None).expect("the agent responds");
        for after_attribute in page.body.as_str().unwrap_or_default().split(" href=\"/").skip(1) {
            let link = after_attribute.split(['"', '#']).next().unwrap_or_default();
            links.push_back(format!("/{}", link.replace("&amp;", "&")));
        }
        links.extend(page.headers.get("location").cloned());
        requests.insert(name, url);
    }
    requests
}

/// Returns the path of a URL, with nodes by their names, and `*` for what has a digit.
fn shape_of(url: &str, node_names: &BTreeMap<String, &str>) -> String {
    let path = url.split('?').next().unwrap_or_default();
    let segments = path.split('/').map(|segment| match node_names.get(segment) {
        Some(name) => name,
        None if segment.contains(|character: char| character.is_ascii_digit()) => "*",
        None => segment,
    });
    segments.collect::<Vec<_>>().join("/")
}
