//! Reads a request, finds its route, and writes the response.

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::header::{CONTENT_TYPE, HeaderValue};
use axum::http::request::Parts;
use axum::http::{Method, StatusCode};
use axum::response::Response;
use hyper::ext::ReasonPhrase;
use peerage_base::task::spawn;
use peerage_server::api::Agent;
use peerage_server::http::{ClientLimits, with_security_layers};
use serde_json::json;

use crate::call::{Call, Data};
use crate::credentials::{authenticate, create_ticket};
use crate::error::{Error, Result};
use crate::params::Params;
use crate::routes::{Handler, find_route};
use crate::upload::upload;

const ROOT: &str = "/api2/json";

/// Maximum size of a body, and of one from a client that has not signed in.
const BODY_BYTES_MAX: usize = 256 * 1024;
const SIGN_IN_BYTES_MAX: usize = 16 * 1024;

const REASON_CHARS_MAX: usize = 600;

pub(crate) fn router(agent: Agent) -> Router {
    let router = Router::new().fallback(serve).with_state((agent, ClientLimits::default()));
    with_security_layers(router, &[]).expect("no origin is listed that could be invalid")
}

async fn serve(State((agent, limits)): State<(Agent, ClientLimits)>, request: Request) -> Response {
    let (request, body) = request.into_parts();
    let mut response = match respond(agent, &limits, &request, body).await {
        Ok(body) => Response::new(body),
        Err(error) => error_response(error),
    };
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("application/json;charset=UTF-8"));
    response
}

async fn respond(agent: Agent, limits: &ClientLimits, request: &Parts, body: Body) -> Result<Body> {
    let client = limits.client(request)?;
    let Some((route, of_path)) =
        request.uri.path().strip_prefix(ROOT).and_then(|path| find_route(&request.method, path))
    else {
        return Err(unknown_route(&request.method, request.uri.path()));
    };
    let content_type =
        request.headers.get(CONTENT_TYPE).and_then(|kind| kind.to_str().ok()).unwrap_or_default();
    let mut params = Params::default();
    params.add_form(request.uri.query().unwrap_or_default().as_bytes())?;

    let Data(data) = match route.handler {
        Handler::Ticket => {
            let (bytes, _permit) = client.read_body(body, SIGN_IN_BYTES_MAX).await?;
            add_body(&mut params, content_type, &bytes)?;
            create_ticket(&agent, params, &client.info).await?
        }
        Handler::Upload => {
            let caller = authenticate(&agent, request, &client.info)?;
            params.0.extend(of_path.0);
            upload(Call { agent, caller, params }, content_type, body).await?
        }
        Handler::Call(handle) => {
            let caller = authenticate(&agent, request, &client.info)?;
            let (bytes, _permit) = client.read_body(body, BODY_BYTES_MAX).await?;
            add_body(&mut params, content_type, &bytes)?;
            let params = route.combine(of_path, params)?;
            // A client that disconnects must not leave a request between two of its operations.
            let work = handle(Call { agent, caller, params });
            if request.method.is_safe() {
                work.await?
            } else {
                spawn(work).await.map_err(Error::failed)??
            }
        }
    };
    Ok(client.counted_body([r#"{"data":"#, &data, "}"].concat().into_bytes())?)
}

fn add_body(params: &mut Params, content_type: &str, body: &[u8]) -> Result<()> {
    if content_type.starts_with("application/json") && !body.is_empty() {
        params.add_json(body)
    } else {
        params.add_form(body)
    }
}

fn unknown_route(method: &Method, path: &str) -> Error {
    let path = path.trim_start_matches(ROOT);
    let message = format!(
        "Method '{method} {path:.200}' not implemented: peerage does not support it; see `peerage guide proxmox-api`"
    );
    Error::new(StatusCode::NOT_IMPLEMENTED, message)
}

/// Some clients read the message only in the reason phrase.
fn error_response(Error { status, message, parameter }: Error) -> Response {
    let printable =
        message.chars().map(|letter| if letter.is_ascii_graphic() { letter } else { ' ' });
    let reason: String = printable.take(REASON_CHARS_MAX).collect();
    let mut body = json!({"data": null, "message": message});
    if let Some((name, why)) = parameter {
        body["errors"] = json!({ name: why });
    }
    let mut response = Response::new(Body::from(body.to_string()));
    *response.status_mut() = status;
    response
        .extensions_mut()
        .insert(ReasonPhrase::try_from(reason).expect("it is printable ASCII"));
    response
}
