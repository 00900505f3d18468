//! The API reference page: each operation with its description, its fields and an example.

use axum::extract::Request;
use axum::http::header::HOST;
use axum::response::Response;
use maud::{Markup, html};
use peerage_api::description::{Description, Descriptions, Field};
use peerage_api::openapi::OPENAPI;
use peerage_api::{Kind, ParamLocation};
use serde_json::{Map, Value};

use super::page::{Width, render_panel, with_inline_code};
use super::view::View;

pub(super) async fn show_api_reference(view: View, request: Request) -> Response {
    // HTTP/2 puts the host in the URI, HTTP/1.1 in a header.
    let authority_text = request.uri().authority().map(|authority| authority.as_str());
    let authority_text = authority_text.or_else(|| request.headers().get(HOST)?.to_str().ok());
    let host = authority_text.unwrap_or("localhost");
    let operations = Descriptions::new().operations;
    let mut areas: Vec<&str> = Vec::new();
    for operation in &operations {
        if !areas.contains(&operation.privilege.area().as_str()) {
            areas.push(operation.privilege.area().as_str());
        }
    }
    let content = html! {
        header.head { h1 { "API" } }
        div.stack lang="en" {
        section.panel { div.body {
            p {
                "Programs call this node's API over HTTPS, with a token that "
                code { "peerage token add" }
                " prints. On the host itself they need none: "
                code { "curl --unix-socket /run/peerage/peerage.sock http://peerage/api/v1/status" }
                "."
            }
            p {
                a href=(OPENAPI) { "The same as OpenAPI 3.1" }
                ", from which clients can be generated."
            }
        } }
        @for area in areas {
            (render_panel(area, &html! {
                @for operation in operations.iter().filter(|operation| operation.privilege.area().as_str() == area) {
                    (render_operation_details(operation, host))
                }
            }))
        }
        }
    };
    view.render_page("API", Width::Wide, &content)
}

fn render_operation_details(operation: &Description, host: &str) -> Markup {
    html! {
        details id=(operation.name) {
            summary {
                code { (operation.method.name()) " " (operation.path) }
                br;
                span.soft { (with_inline_code(&operation.summary)) }
            }
            @for paragraph in operation.text.split("\n\n") { p { (with_inline_code(paragraph)) } }
            p { "Requires the privilege " code { (operation.privilege) } "." }
            @if !operation.fields.is_empty() {
                div.scroll tabindex="0" {
                    table {
                        thead { tr { th { "Field" } th { "In" } th { "Description" } } }
                        tbody { @for field in &operation.fields { (render_field_row(field)) } }
                    }
                }
            }
            pre.token { code { (example_curl_command(operation, host)) } }
        }
    }
}

fn render_field_row(field: &Field) -> Markup {
    let place = match field.place {
        ParamLocation::Path => "the path",
        ParamLocation::Query => "the query",
        ParamLocation::Header(name) => name,
        ParamLocation::Body => "the body",
    };
    html! {
        tr {
            td { code { (field.name) } @if field.is_required { " (required)" } }
            td { (place) }
            td { (with_inline_code(&field.text)) }
        }
    }
}

/// Builds an example curl command for an operation, with placeholders in capitals.
fn example_curl_command(operation: &Description, host: &str) -> String {
    let mut path = operation.path.clone();
    let mut query = Vec::new();
    let mut body = Map::new();
    for field in &operation.fields {
        let example = field.schema["examples"].get(0);
        let value = example.cloned().unwrap_or_else(|| field.name.to_uppercase().into());
        match field.place {
            ParamLocation::Path => {
                let text = value.as_str().unwrap_or_default();
                path = path.replace(&format!("{{{}}}", field.name), text);
            }
            ParamLocation::Query if field.is_required => {
                query.push(format!("{}={}", field.name, value.as_str().unwrap_or_default()));
            }
            ParamLocation::Body if field.is_required || example.is_some() => {
                body.insert(field.name.clone(), value);
            }
            _ => {}
        }
    }
    let mut command = String::from("curl -H \"Authorization: Bearer $TOKEN\"");
    match operation.kind {
        Kind::Streamed => command += " -N",
        Kind::Raw => command += " -o FILE",
        _ => {}
    }
    if !operation.method.is_read_only() {
        command += &format!(" -X {}", operation.method.name());
    }
    if !body.is_empty() {
        command += &format!(" --json '{}'", Value::Object(body));
    }
    match query.is_empty() {
        true => format!("{command} https://{host}{path}"),
        false => format!("{command} 'https://{host}{path}?{}'", query.join("&")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn curl_examples_are_ready_to_paste() {
        let operations = Descriptions::new().operations;
        let of = |name: &str| {
            let operation = operations.iter().find(|operation| operation.name == name).unwrap();
            example_curl_command(operation, "pve-1:4748")
        };
        let token = "curl -H \"Authorization: Bearer $TOKEN\"";
        assert_eq!(
            of("SetFields"),
            format!(
                "{token} -X PATCH --json '{{\"set\":{{\"size\":3}}}}' \
                 https://pve-1:4748/api/v1/settings/storage/nas1"
            )
        );
        assert_eq!(
            of("CanUser"),
            format!(
                "{token} 'https://pve-1:4748/api/v1/access/users/USER/can?path=/settings/storage/nas1&\
                 right=settings.modify'"
            )
        );
        assert_eq!(of("GetStatus"), format!("{token} https://pve-1:4748/api/v1/status"));
    }
}
