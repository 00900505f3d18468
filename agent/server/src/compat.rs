//! The released forms of functions and methods. See `docs/compatibility.md`.

use peerage_api::guests::Branch;
use peerage_api::{Item, Operation};
use peerage_model::access::compat::{Right, decide};
use peerage_model::access::{Caller, Policy};
use tokio::sync::watch::Receiver;

use crate::api::{
    Agent, ApiResult, ChangeWatcher, Lazy, List, MetricsSnapshot, Reply, ReplyShape, Serve, Target,
    VisibilityFilter, require_allowed,
};
use crate::http::Socket;

/// Checks that the caller has a privilege.
///
/// # Errors
/// [`peerage_api::ErrorCode::Forbidden`], naming the missing privilege and how to get it.
pub fn authorize(policy: &Policy, caller: &Caller, right: Right<'_>) -> ApiResult<()> {
    require_allowed(decide(policy, caller, right))
}

#[doc(hidden)]
impl Agent {
    #[deprecated = "renamed to `serve_authorized`"]
    pub async fn admitted<O>(&self, caller: &Caller, request: O) -> ApiResult<Reply<O>>
    where
        O: Operation<Answer: ReplyShape>,
        Self: Serve<O>,
    {
        self.serve_authorized::<O>(caller, request).await
    }

    #[deprecated = "renamed to `state_revision`"]
    pub fn edition(&self) -> String {
        self.state_revision()
    }

    #[deprecated = "renamed to `metrics`"]
    pub async fn figures(&self) -> ApiResult<MetricsSnapshot> {
        self.metrics().await
    }

    #[deprecated = "renamed to `resolve_target`"]
    pub fn named(&self, node: &str) -> ApiResult<Target> {
        self.resolve_target(node)
    }

    #[deprecated = "renamed to `watch_changes`"]
    pub fn news(&self) -> ChangeWatcher {
        self.watch_changes()
    }

    #[deprecated = "renamed to `cached_tree`"]
    pub fn tree_now(&self, caller: &Caller, target: &peerage_api::target::Target) -> Vec<Branch> {
        self.cached_tree(caller, target)
    }
}

#[doc(hidden)]
impl<T> Lazy<T> {
    #[deprecated = "renamed to `from_value`"]
    pub fn made(value: T) -> Self
    where
        T: Send + 'static,
    {
        Self::from_value(value)
    }
}

#[doc(hidden)]
impl<T> List<T> {
    #[deprecated = "renamed to `from_vec`"]
    pub fn made(items: Vec<T>) -> Self
    where
        T: Send + 'static,
    {
        Self::from_vec(items)
    }
}

#[doc(hidden)]
impl VisibilityFilter {
    #[deprecated = "renamed to `is_visible`"]
    pub fn shows(&self, item: &impl Item) -> bool {
        self.is_visible(item)
    }
}

#[doc(hidden)]
impl Socket {
    #[deprecated = "renamed to `watch_fd_exhaustion`"]
    pub fn refused(&self) -> Receiver<bool> {
        self.watch_fd_exhaustion()
    }
}
