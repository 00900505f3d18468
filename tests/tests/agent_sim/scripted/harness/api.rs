//! Calls to the agents' API. Virtual time passes until the response arrives.

use std::sync::{Arc, mpsc};
use std::time::Duration;

use peerage_api::cluster::invites::CreateInvite;
use peerage_api::cluster::members::{ListMembers, Member};
use peerage_api::cluster::node::{CreateDataCenter, GetStatus, Join};
use peerage_api::settings::{GetDocument, SetFields};
use peerage_api::{ApiResult, ErrorCode, Operation};
use peerage_node::node::Node;
use peerage_server::api::{Agent, Reply, ReplyShape, Serve};
use serde_json::{Value, json};

use super::{Cluster, TIMEOUT};
use crate::host::root_caller;

impl Cluster {
    /// Runs a task in the runtime of a host's agent, and returns its result.
    #[track_caller]
    pub(crate) fn run_on<F>(
        &mut self,
        host: usize,
        task: impl FnOnce(Agent, Arc<Node>) -> F + Send + 'static,
    ) -> F::Output
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let (sender, receiver) = mpsc::channel();
        let job = move |agent, node| {
            let task = task(agent, node);
            tokio::spawn(async move { _ = sender.send(task.await) });
        };
        assert!(self.hosts[host].send_job(Box::new(job)), "the agent of h{host} is not running");
        let mut result = None;
        self.wait_until("the agent responds", TIMEOUT, |_| {
            result = receiver.try_recv().ok();
            result.is_some()
        });
        result.expect("the wait has ended")
    }

    /// Runs an operation as root.
    #[track_caller]
    pub(crate) fn call<O>(&mut self, host: usize, operation: O) -> ApiResult<Reply<O>>
    where
        O: Operation<Answer: ReplyShape> + Send + 'static,
        Agent: Serve<O>,
    {
        self.run_on(host, |agent, _| async move { agent.serve(&root_caller(), operation).await })
    }

    pub(super) fn create_cluster(&mut self, host: usize) {
        self.call(host, CreateDataCenter { name: "Simulated".into(), private: false })
            .expect("the cluster is created");
    }

    /// Joins `host` to the cluster with an invitation from `inviter`.
    #[track_caller]
    pub(crate) fn join(&mut self, host: usize, inviter: usize) {
        let token = self.call(inviter, CreateInvite::default()).expect("it invites").token;
        let join = Join { token, name: None, password: None, replace: false };
        self.call(host, join).expect("the host joins");
    }

    /// Returns the entry for `subject` in the member list of `observer`.
    #[track_caller]
    pub(crate) fn member(&mut self, observer: usize, subject: usize) -> Member {
        let name = self.hosts[subject].name();
        let members = self.call(observer, ListMembers {}).expect("it lists its members").all();
        members.into_iter().find(|member| member.name == name).expect("the member is listed")
    }

    /// Sets the fields of the JSON object `fields`, and waits for the local commit.
    #[track_caller]
    pub(crate) fn set_fields(&mut self, host: usize, path: &str, fields: &Value) {
        let set = serde_json::from_value(fields.clone()).expect("the fields are an object");
        let write = SetFields { path: path.into(), set, ..SetFields::default() };
        self.call(host, write).expect("the write is accepted");
    }

    /// Returns a document's fields, or null if the host does not have it.
    #[track_caller]
    pub(crate) fn fields(&mut self, host: usize, path: &str) -> Value {
        match self.call(host, GetDocument { path: path.into(), ..GetDocument::default() }) {
            Ok(document) => json!(document.make().fields),
            Err(error) if error.code == ErrorCode::NotFound => Value::Null,
            Err(error) => panic!("h{host} cannot read {path}: {error:?}"),
        }
    }

    /// Writes on `writer`, and asserts that all `readers` have the fields within `limit` of the
    /// start of the write. Returns the latency.
    #[track_caller]
    pub(crate) fn replicate(
        &mut self,
        writer: usize,
        readers: &[usize],
        path: &str,
        fields: &Value,
        limit: Duration,
    ) -> Duration {
        let start = self.now();
        self.set_fields(writer, path, fields);
        self.wait_until(&format!("{readers:?} read {path} from h{writer}"), limit, |cluster| {
            readers.iter().all(|reader| cluster.fields(*reader, path) == *fields)
        });
        let latency = self.now() - start;
        assert!(latency <= limit, "{path} took {latency:?} from h{writer} to {readers:?}");
        latency
    }

    /// Waits until all running agents have the same settings.
    #[track_caller]
    pub(crate) fn wait_converged(&mut self, limit: Duration) -> Duration {
        self.wait_until("the settings converge", limit, |cluster| {
            let hosts = cluster.running();
            let mut digest =
                |host| cluster.call(host, GetStatus {}).expect("it has a status").settings.digest;
            let first = digest(hosts[0]);
            !first.is_empty() && hosts[1..].iter().all(|host| digest(*host) == first)
        })
    }
}
