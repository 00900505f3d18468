//! Records the API operations that change something in the task log.
//!
//! Only the names of a request's fields are recorded, and the few values that identify its target.
//! All other values count as secret, and are masked where an error quotes them.

use std::collections::HashSet;
use std::io::Cursor;
use std::time::Duration;

use futures_util::future::BoxFuture;
use peerage_access_proto::{
    Caller, Policy, Privilege, PrivilegeArea, Requirement, Resource, decide,
};
use peerage_api::{ApiError, ApiResult, ErrorCode, Operation, TaskSpec};
use peerage_monitor_proto::tasks::{TaskRecord, TaskStatus};
use peerage_node::tasks::RunningTask;
use peerage_types::id::NodeId;
use serde::Serialize;
use serde_json::Value;

use crate::api::rights::authorize_operation;
use crate::api::{Agent, Reply, ReplyShape, Serve};

/// The fields that name what an operation on users and permissions applies to.
const ACCESS_TARGETS: [&str; 10] =
    ["realm", "to", "user", "group", "role", "path", "name", "token", "id", "storage"];

/// The fields of a larger request are not looked at.
const REQUEST_BYTES_MAX: usize = 16 * 1024;

/// Listing a task as running costs a synced write, so only one that takes this long is listed.
const LISTING_DELAY: Duration = Duration::from_millis(250);

/// The errors that mean that a form's entry was wrong.
const REFUSED_ENTRY: [ErrorCode; 4] =
    [ErrorCode::BadRequest, ErrorCode::Refused, ErrorCode::NeedsForce, ErrorCode::NotFound];

/// Shorter parts of a value are not masked, since they would match parts of ordinary words.
const MASKED_CHARS_MIN: usize = 4;

/// The fields whose values are not masked in an error.
const UNMASKED_FIELDS: [&str; 5] = ["path", "node", "name", "user", "realm"];

/// A longer target is taken for a whole API token, unless it is a path.
const TARGET_NAME_BYTES_MAX: usize = 40;

/// A request whose task has begun.
struct RecordedRequest {
    task: RunningTask,
    fields: Value,
    is_rate_limited: bool,
}

impl Agent {
    /// Runs an operation that has been authorized, and records it.
    ///
    /// # Errors
    /// Any error of the operation.
    pub(crate) fn serve_and_record<'a, O>(
        &'a self,
        caller: &'a Caller,
        request: O,
    ) -> BoxFuture<'a, ApiResult<Reply<O>>>
    where
        O: Operation<Answer: ReplyShape>,
        Self: Serve<O>,
    {
        self.serve_and_record_unless(caller, request, &[])
    }

    /// Authorizes and runs an operation for a web form. A refused entry is not recorded: the form
    /// shows the error, and nothing has happened.
    ///
    /// # Errors
    /// Any error of the authorization or of the operation.
    pub async fn serve_form<O>(&self, caller: &Caller, request: O) -> ApiResult<Reply<O>>
    where
        O: Operation<Answer: ReplyShape>,
        Self: Serve<O>,
    {
        authorize_operation(&self.sign_in.rights().policy(), caller, &request)?;
        self.serve_and_record_unless(caller, request, &REFUSED_ENTRY).await
    }

    /// This is compiled for each operation, so all that does not depend on its type is in
    /// [`run_and_record`]. The future is boxed so that callers do not depend on the handler's type.
    fn serve_and_record_unless<'a, O>(
        &'a self,
        caller: &'a Caller,
        request: O,
        unrecorded: &'static [ErrorCode],
    ) -> BoxFuture<'a, ApiResult<Reply<O>>>
    where
        O: Operation<Answer: ReplyShape>,
        Self: Serve<O>,
    {
        Box::pin(async move {
            let recorded = match request.task() {
                Some(spec) if !request.is_dry_run() => {
                    let fields = small_fields(&request);
                    Some(self.begin_task(spec, caller, request.requirement(), fields))
                }
                _ => None,
            };
            let mut reply = None;
            let handler = async {
                reply = Some(self.serve(caller, request).await?);
                Ok(())
            };
            run_and_record(Box::pin(handler), recorded, unrecorded).await?;
            Ok(reply.expect("a handler that has succeeded has replied"))
        })
    }

    fn begin_task(
        &self,
        spec: TaskSpec<'_>,
        caller: &Caller,
        requirement: Requirement<'_>,
        fields: Value,
    ) -> RecordedRequest {
        let record = self.describe_task(spec, caller, requirement, &fields);
        let task = self.node.tasks().begin_unlisted(record.by(&self.caller_label(caller)));
        RecordedRequest { task, fields, is_rate_limited: spec.is_rate_limited }
    }

    fn describe_task(
        &self,
        spec: TaskSpec<'_>,
        caller: &Caller,
        requirement: Requirement<'_>,
        fields: &Value,
    ) -> TaskRecord {
        let own_name = self.node.name();
        let own_id = self.node.id();
        let policy = self.sign_in.rights().policy();
        // The target is what the list shows. The subject decides who may see the task.
        let (target, subject) = match (requirement.privilege.area(), requirement.on) {
            (PrivilegeArea::Access, resource) => {
                let mut names = Vec::new();
                for field in ACCESS_TARGETS {
                    let Some(text) = fields[field].as_str().map(without_token_secret) else {
                        continue;
                    };
                    names.push(find_name(&policy, field, text).unwrap_or_else(|| text.to_owned()));
                }
                let is_about_caller = names.is_empty() && resource == Resource::Own;
                let target = if is_about_caller { own_name } else { names.join(" ") };
                // Any user may manage their own credentials, as often as they like.
                let is_self_service = requirement.privilege == Privilege::AccessKeys
                    && !decide(&policy, caller, Privilege::AccessKeys.on(Resource::Access))
                        .allows();
                let subject = if is_self_service { "access/own" } else { "access" };
                (target, subject.to_owned())
            }
            (_, Resource::Setting(path)) => (path.to_owned(), format!("settings/{path}")),
            (_, Resource::Cert(name)) => (name.to_owned(), format!("certs/{name}")),
            (PrivilegeArea::Cert, _) => {
                (fields["name"].as_str().unwrap_or_default().to_owned(), "certs".to_owned())
            }
            (PrivilegeArea::Settings, _) => (String::new(), "settings".to_owned()),
            (_, Resource::Node(name)) => node_task(self.name_and_id(name)),
            (_, Resource::ThisNode) => node_task((own_name, own_id)),
            (_, Resource::Guest { node: name, engine, key }) => {
                let (name, id) = self.name_and_id(name);
                let subject = if id == own_id {
                    format!("guest/{engine}/{key}")
                } else {
                    format!("guest-on/{id}/{engine}/{key}")
                };
                let lists = self.guests.cached_guests(&[id]);
                let mut guests = lists.get(&id).into_iter().flat_map(|list| &list.inventory.guests);
                let guest =
                    guests.find(|guest| guest.key() == key && guest.engine.as_str() == engine);
                (format!("{name}/{}", guest.map_or(key, |guest| guest.name.as_str())), subject)
            }
            _ => (own_name, "cluster".to_owned()),
        };
        let subject = spec.subject.map_or(subject, str::to_owned);
        let pool = match (requirement.privilege.area(), spec.target) {
            (PrivilegeArea::Pool, Some(pool)) => find_name(&policy, "pool", pool),
            _ => None,
        };
        TaskRecord::new(spec.action, pool.as_deref().or(spec.target).unwrap_or(&target), subject)
    }

    /// A node is recorded by its name at that time, and its ID decides who sees the task.
    fn name_and_id(&self, name: &str) -> (String, NodeId) {
        let roster = self.node.membership().map(|membership| membership.roster());
        let member = roster.and_then(|roster| {
            roster.resolve(name).ok().map(|member| (member.name.clone(), member.id))
        });
        member.unwrap_or_else(|| (name.to_owned(), self.node.id()))
    }
}

/// Returns the name of what a field of a request refers to. Pages send IDs, which nobody could look
/// up once the object is removed.
fn find_name(policy: &Policy, field: &str, text: &str) -> Option<String> {
    let access = &policy.access;
    Some(match field {
        "user" => access.account_named(text)?.name.shown.clone(),
        "group" => access.name_of_group(&access.group_named(text)?.id),
        "role" => access.name_of_role(&access.role_named(text)?),
        "token" => access.name_of_token(&access.token_named(text)?.id),
        "pool" => access.pools().name_of(&access.pools().named(text)?.id),
        "to" => {
            let (kind, id) = text.split_once(':')?;
            format!("{kind}:{}", find_name(policy, kind, id)?)
        }
        "id" => {
            let grant = access.grant_named(text)?;
            let to = access.name_of_grantee(&grant.to, |node| policy.roster.name_of(node));
            let place = access.format_resource_path(&grant.place, &policy.roster);
            [to, access.name_of_role(&grant.role), place].join(" ")
        }
        _ => return None,
    })
}

/// Returns the target and the subject of a task on a node.
fn node_task((name, id): (String, NodeId)) -> (String, String) {
    (name, format!("node/{id}"))
}

/// Runs a handler, and ends the request's task with the result. The `unrecorded` errors discard it.
async fn run_and_record(
    handler: BoxFuture<'_, ApiResult<()>>,
    recorded: Option<RecordedRequest>,
    unrecorded: &[ErrorCode],
) -> ApiResult<()> {
    let Some(RecordedRequest { mut task, fields, is_rate_limited }) = recorded else {
        return handler.await;
    };
    let listing = async {
        tokio::time::sleep(LISTING_DELAY).await;
        task.list();
        std::future::pending().await
    };
    let result = tokio::select! {
        biased;
        result = handler => result,
        never = listing => never,
    };
    match &result {
        Ok(()) => task.end(TaskStatus::Ok, &changed_fields(&fields)),
        Err(error) if error.code == ErrorCode::Busy && is_rate_limited => task.discard(),
        Err(error) if unrecorded.contains(&error.code) => task.discard(),
        Err(error) => task.end(TaskStatus::Failed, &masked_error(error, &fields)),
    }
    result
}

/// Returns the fields of a request, or null if it is large.
fn small_fields(request: &impl Serialize) -> Value {
    let mut buffer = Cursor::new([0; REQUEST_BYTES_MAX]);
    if serde_json::to_writer(&mut buffer, request).is_err() {
        return Value::Null;
    }
    serde_json::from_slice(&buffer.get_ref()[..buffer.position() as usize]).unwrap_or_default()
}

/// A whole API token can be given where its name is expected.
fn without_token_secret(text: &str) -> &str {
    if text.len() > TARGET_NAME_BYTES_MAX && !text.starts_with('/') { "***" } else { text }
}

/// Names the fields that a write sets or unsets.
fn changed_fields(fields: &Value) -> String {
    let set = fields["set"].as_object().into_iter().flat_map(|set| set.keys().map(String::as_str));
    let names = Vec::from_iter(
        set.chain(fields["unset"].as_array().into_iter().flatten().filter_map(Value::as_str)),
    );
    if names.is_empty() { String::new() } else { format!("fields: {}", names.join(", ")) }
}

/// Returns an error's message without the values of the request. An error may quote a value in part
/// or escaped, so every run of characters that a value contains is masked.
fn masked_error(error: &ApiError, fields: &Value) -> String {
    let Some(fields) = fields.as_object() else {
        return "the request failed; its error is left out, because it may quote a secret"
            .to_owned();
    };
    let mut values = Vec::from_iter(
        fields
            .iter()
            .filter(|(name, _)| !UNMASKED_FIELDS.contains(&name.as_str()))
            .map(|(_, value)| value),
    );
    let mut secrets = Vec::new();
    while let Some(value) = values.pop() {
        match value {
            Value::Array(items) => values.extend(items),
            Value::Object(items) => values.extend(items.values()),
            // As it is, and as JSON and `Debug` escape it.
            Value::String(text) => {
                secrets.extend([text.clone(), value.to_string(), format!("{text:?}")])
            }
            Value::Number(number) => secrets.push(number.to_string()),
            _ => {}
        }
    }
    mask_fragments(&error.message, &secrets)
}

/// Replaces each run of at least [`MASKED_CHARS_MIN`] characters that is part of a secret.
fn mask_fragments(message: &str, secrets: &[String]) -> String {
    let mut fragments = HashSet::new();
    for secret in secrets {
        fragments
            .extend(Vec::from_iter(secret.chars()).array_windows::<MASKED_CHARS_MIN>().copied());
    }

    let chars = Vec::from_iter(message.chars());
    let mut masked = String::new();
    let mut masked_until = 0;
    for (at, character) in chars.iter().enumerate() {
        if chars[at..].first_chunk().is_some_and(|fragment| fragments.contains(fragment)) {
            if at >= masked_until {
                masked.push_str("***");
            }
            masked_until = at + MASKED_CHARS_MIN;
        } else if at >= masked_until {
            masked.push(*character);
        }
    }
    masked
}

#[cfg(test)]
mod tests {
    use peerage_api::{Recording, operations};
    use serde_json::json;

    use super::*;

    #[test]
    fn every_changing_operation_declares_a_task_or_that_it_has_none() {
        macro_rules! declarations {
            ($($operation:ty),*) => { [$((<$operation>::METHOD, <$operation>::PATH, <$operation>::TASK)),*] };
        }
        for (method, path, task) in operations!(declarations) {
            assert!(method.is_read_only() || task != Recording::Undeclared, "{method:?} {path}");
        }
    }

    #[test]
    fn error_loses_the_values_of_its_request() {
        let fields = json!({"path": "storage/nas", "set": {"password": "hunter2\nx", "pin": 123_456, "code": "xy", "key": "a\"bcdef"}});
        for (message, expected) in [
            ("storage/nas: hunter2 and 123456 are wrong", "storage/nas: *** and *** are wrong"),
            (r#"key cannot be "a\"bcd…: too long"#, "key cannot be ***…: too long"),
            ("password cannot be `hunte…`", "password cannot be `***…`"),
            ("unexpected 'bcdef' in key", "unexpected '***' in key"),
            (r#"code cannot be "xy""#, "code cannot be ***"),
            (r#"the type must be "nfs" or "dir""#, r#"the type must be "nfs" or "dir""#),
        ] {
            assert_eq!(
                masked_error(&ApiError::new(ErrorCode::BadRequest, message), &fields),
                expected
            );
        }
    }
}
