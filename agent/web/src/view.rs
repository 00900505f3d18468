//! The per-request context for rendering a page: caller, language and theme.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use axum::extract::rejection::ExtensionRejection;
use axum::extract::{Extension, FromRequestParts, Query};
use axum::http::Method;
use axum::http::header::ACCEPT_LANGUAGE;
use axum::http::request::Parts;
use peerage_access::RequestContext;
use peerage_access_proto::{Caller, Privilege, RealmType, Requirement, Resource, decide};
use peerage_api::access::{Grant, ListGrants, ListUsers, User};
use peerage_api::cluster::members::Member;
use peerage_api::cluster::node::{GetStatus, Status};
use peerage_api::guests::vms::{StorageUse, VmStorage};
use peerage_api::guests::{Branch, GetGuest, Guest, GuestDetail, Kind};
use peerage_api::monitor::events::Event;
use peerage_api::monitor::jobs::FollowTask;
use peerage_api::monitor::tasks::Task;
use peerage_api::settings::{Document, Fields, ListDocuments, SetFields};
use peerage_api::target::Target;
use peerage_api::text::url_encoded;
use peerage_api::{ApiError, ApiResult, ErrorCode, Listed, Operation, Restricted};
use peerage_server::api::{
    Agent, FeedEvent, Lazy, List, NodeOutline, Reply, ReplyShape, Serve, VisibilityFilter,
};
use peerage_server::http::{cookie_value, require_caller};
use peerage_types::notice::NoticeTopic;

use super::i18n::{Language, MessageCatalog};
use super::impersonate;

/// The names of the cookies that store the user's language and theme.
pub(super) const LANGUAGE: &str = "language";
pub(super) const THEME: &str = "theme";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Theme {
    Light,
    Dark,
}

impl Theme {
    /// Returns the name used in the cookie and in the stylesheet.
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Light => "light",
            Self::Dark => "dark",
        }
    }

    pub(super) fn parse(word: &str) -> Option<Self> {
        [Self::Light, Self::Dark].into_iter().find(|theme| theme.as_str() == word)
    }
}

/// What the header of a guest's page needs besides the guest.
pub(super) struct GuestContext {
    /// The path of the guest's Summary.
    pub(super) url: String,
    pub(super) kind: Kind,
    /// What each power action does to the guest, by the action's name.
    pub(super) effects: BTreeMap<String, String>,
    /// The guest's task that the URL's parameter `task` names.
    pub(super) task: Option<Task>,
}

/// The context of a page request: the caller and their display preferences.
pub(super) struct View {
    pub(super) agent: Agent,
    pub(super) request_context: RequestContext,
    /// The user who actually signed in. Set only while that user is impersonating another user.
    pub(super) impersonator: Option<Arc<Caller>>,
    pub(super) language: Language,
    /// The fields of the `options` setting that the web UI uses, whether or not the user may read it.
    pub(super) options: Arc<Fields>,
    /// The theme that the user chose, or `None` to follow the browser's light or dark setting.
    pub(super) theme: Option<Theme>,
    /// The path and the query of the page.
    pub(super) current_url: String,
    /// Whether the page is the response to a form submission.
    pub(super) is_form_response: bool,
    /// Whether the page's script has requested it, as a live update.
    pub(super) is_refresh: bool,
    /// Whether the page has opted out of live updates.
    pub(super) is_still: bool,
    /// The revision of the agent's state, read before the page is rendered.
    pub(super) revision: String,
    /// The nodes and guests to show in the sidebar tree. A page that has already loaded all guests
    /// caches them here.
    pub(super) branches: OnceLock<Vec<Branch>>,
    /// For a response to a form that updates live: the page from which the script takes updates.
    pub(super) refresh_url: OnceLock<String>,
    /// Set by [`load_guest`](Self::load_guest).
    pub(super) guest_context: OnceLock<GuestContext>,
    /// The documents of the storages that the user may see.
    storages: Vec<Document>,
    members: OnceLock<Vec<Member>>,
    known_guests: OnceLock<Vec<Branch>>,
    permitted_nodes: OnceLock<Vec<NodeOutline>>,
    status: Option<Status>,
}

impl FromRequestParts<Agent> for View {
    type Rejection = ExtensionRejection;

    async fn from_request_parts(parts: &mut Parts, agent: &Agent) -> Result<Self, Self::Rejection> {
        let Extension(request_context) = Extension::from_request_parts(parts, agent).await?;
        let chosen = cookie_value(&parts.headers, LANGUAGE).and_then(Language::from_tag);
        let accepted = parts.headers.get(ACCEPT_LANGUAGE).and_then(|value| value.to_str().ok());
        let (request_context, impersonator) =
            impersonate::effective_caller(request_context, agent, &parts.headers);
        let revision = agent.state_revision();
        let options = agent.ui_options().await;
        let language = chosen
            .or_else(|| Language::from_option(options.get("language")?.as_str()?))
            .unwrap_or_else(|| Language::from_accept_language(accepted.unwrap_or_default()));
        let mut view = Self {
            revision,
            agent: agent.clone(),
            request_context,
            impersonator,
            language,
            options,
            theme: cookie_value(&parts.headers, THEME).and_then(Theme::parse),
            current_url: parts.uri.path_and_query().map_or("/", |here| here.as_str()).to_owned(),
            is_form_response: parts.method != Method::GET,
            is_refresh: parts.headers.contains_key("x-refresh"),
            is_still: false,
            branches: OnceLock::new(),
            guest_context: OnceLock::new(),
            storages: Vec::new(),
            members: OnceLock::new(),
            known_guests: OnceLock::new(),
            refresh_url: OnceLock::new(),
            permitted_nodes: OnceLock::new(),
            status: None,
        };
        view.status = view.call(GetStatus {}).await.ok();
        view.storages = view.visible_documents("storage/").await;
        Ok(view)
    }
}

impl View {
    /// Turns live updates off, for a form whose choices are expensive to list. A page that follows a
    /// task keeps them.
    pub(super) fn without_live_updates(self) -> Self {
        Self { is_still: self.query_value("task").is_none(), ..self }
    }

    /// Fetches the guest of a page, and what its header shows.
    pub(super) async fn load_guest(&self, request: GetGuest) -> ApiResult<GuestDetail> {
        // Read the task first, so that nothing on the page is older than the task's state.
        let subject = format!("guest/{}/{}", request.engine, request.key);
        let task = self.followed_task().await;
        let task = task.filter(|details| details.record.subject == subject);

        let detail = self.call(request).await?;
        let Guest { node_id, engine, key, .. } = &detail.guest;
        let url = format!("/guests/{node_id}/{engine}/{}", url_encoded(key, false));
        self.guest_context.get_or_init(|| GuestContext {
            url,
            kind: detail.guest.kind,
            effects: detail.effects.clone(),
            task,
        });
        Ok(detail)
    }

    /// Fetches the task that the URL's parameter `task` names.
    pub(super) async fn followed_task(&self) -> Option<Task> {
        self.call(FollowTask::after(&self.query_value("task")?, 0)).await.ok()
    }

    /// Returns the ID and the fields of each storage that the user may see.
    pub(super) fn storages(&self) -> impl Iterator<Item = (&str, &Fields)> {
        let storages = self.storages.iter();
        storages
            .filter_map(|storage| Some((storage.path.strip_prefix("storage/")?, &storage.fields)))
    }

    /// Returns the IDs of the enabled storages that have a content type, such as `backup`.
    pub(super) fn storages_for(&self, content_type: &str) -> Vec<String> {
        let mut ids = Vec::new();
        for (id, fields) in self.storages() {
            let content = fields.get("content").and_then(serde_json::Value::as_array);
            let is_disabled = fields.get("disable") == Some(&true.into());
            if !is_disabled && content.is_some_and(|types| types.contains(&content_type.into())) {
                ids.push(id.to_owned());
            }
        }
        ids
    }

    /// Returns the IDs of the enabled storages that can hold containers.
    pub(super) fn storages_for_containers(&self) -> Vec<String> {
        let mut ids = Vec::new();
        for (id, fields) in self.storages() {
            let fields = serde_json::Value::from_iter(fields.clone());
            let storage = VmStorage::from_fields(id, &fields);
            if fields["disable"] != true && storage.check_use(StorageUse::Containers).is_ok() {
                ids.push(id.to_owned());
            }
        }
        ids
    }

    /// Returns the user as whom the page is rendered, if anyone is signed in.
    pub(super) fn caller(&self) -> Option<&Arc<Caller>> {
        self.request_context.who.as_ref().ok()
    }

    /// Returns the type of the realm through which the user signs in.
    pub(super) fn own_realm_type(&self) -> Option<RealmType> {
        let user = self.caller()?.user()?;
        Some(self.agent.sign_in().rights().policy().access.realms().of_user(&user.id)?.kind)
    }

    /// Returns the message catalog for the user's language.
    pub(super) fn messages(&self) -> &'static MessageCatalog {
        self.language.messages()
    }

    /// Calls an API operation with the permissions of the page's user.
    pub(super) async fn call<O>(&self, operation: O) -> ApiResult<Reply<O>>
    where
        O: Operation<Answer: ReplyShape>,
        Agent: Serve<O>,
    {
        self.agent.serve_form(&*self.authorized_caller(O::METHOD.is_read_only())?, operation).await
    }

    /// Checks whether a write would be accepted, without making it.
    pub(super) async fn validate_write(&self, request: SetFields) -> ApiResult<()> {
        let read_only = false;
        self.agent.validate_write(&*self.authorized_caller(read_only)?, request).await
    }

    /// Returns the caller of an operation. A form cannot write during impersonation.
    pub(super) fn authorized_caller(&self, read_only: bool) -> ApiResult<Arc<Caller>> {
        if self.is_form_response && self.impersonator.is_some() && !read_only {
            return Err(impersonate::read_only_error());
        }
        require_caller(&self.request_context)
    }

    /// Returns the filter that selects the items of a list or stream that the user may see.
    pub(super) fn visibility_filter(&self) -> ApiResult<VisibilityFilter> {
        Ok(VisibilityFilter::new(
            self.agent.sign_in().rights().policy(),
            require_caller(&self.request_context)?,
        ))
    }

    /// Returns the items of a list that the user may see, or none if the request is denied.
    pub(super) async fn visible_items<O, T>(&self, operation: O) -> Vec<T>
    where
        T: Restricted + Send + 'static,
        O: Operation<Answer = Listed<T>>,
        Agent: Serve<O>,
    {
        self.try_visible_items(operation).await.unwrap_or_default()
    }

    /// Returns the documents whose paths start with `prefix` and that the user may see.
    pub(super) async fn visible_documents(&self, prefix: &str) -> Vec<Document> {
        let request = ListDocuments { prefix: prefix.to_owned(), ..ListDocuments::default() };
        self.visible_items(request).await
    }

    /// Returns the users that the user may see.
    pub(super) async fn visible_users(&self) -> Vec<User> {
        self.visible_items(ListUsers {}).await.into_iter().map(|listed| listed.user).collect()
    }

    /// Returns the grants that the user may see.
    pub(super) async fn visible_grants(&self) -> Vec<Grant> {
        self.visible_items(ListGrants {}).await.into_iter().map(|listed| listed.grant).collect()
    }

    /// Returns the items of a list that the user may see.
    pub(super) async fn try_visible_items<O, T>(&self, operation: O) -> ApiResult<Vec<T>>
    where
        T: Restricted + Send + 'static,
        O: Operation<Answer = Listed<T>>,
        Agent: Serve<O>,
    {
        let list: List<T> = self.call(operation).await?;
        let filter = self.visibility_filter()?;
        let mut items = list.all();
        items.retain(|item| filter.is_visible(item));
        Ok(items)
    }

    /// Returns the items of a list that the user may see, building each only when it is reached.
    pub(super) async fn iter_visible<O, T>(
        &self,
        operation: O,
    ) -> ApiResult<impl Iterator<Item = T> + use<O, T>>
    where
        T: Restricted + Send + 'static,
        O: Operation<Answer = Listed<T>>,
        Agent: Serve<O>,
    {
        let list: List<T> = self.call(operation).await?;
        let filter = self.visibility_filter()?;
        Ok(list.into_iter().map(Lazy::make).filter(move |item| filter.is_visible(item)))
    }

    /// Returns why the user is denied `requirement`, or `None` if it is allowed or nobody is
    /// signed in.
    pub(super) fn denial_reason(&self, requirement: Requirement<'_>) -> Option<String> {
        let policy = self.agent.sign_in().rights().policy();
        let caller = self.caller()?;
        let decision = decide(&policy, caller, requirement);
        (!decision.allows()).then(|| decision.reason(&policy))
    }

    /// Returns whether there is no reason to deny `requirement` to the user.
    pub(super) fn is_allowed(&self, requirement: Requirement<'_>) -> bool {
        self.denial_reason(requirement).is_none()
    }

    /// Returns whether the user may read the document or section at `path`.
    pub(super) fn can_read_setting(&self, path: &str) -> bool {
        self.is_allowed(Privilege::SettingsAudit.on(Resource::Setting(path)))
    }

    /// Returns whether the user may change the document or section at `path`.
    pub(super) fn can_modify_setting(&self, path: &str) -> bool {
        self.is_allowed(Privilege::SettingsModify.on(Resource::Setting(path)))
    }

    /// Returns the cluster members that the user may see, sorted by name, with former members last.
    pub(super) fn members(&self) -> &[Member] {
        self.members.get_or_init(|| {
            let caller = self.caller();
            caller.and_then(|caller| self.agent.members_for(caller).ok()).unwrap_or_default()
        })
    }

    /// Returns the cached guests that the user may see. It never waits for other nodes.
    pub(super) fn known_guests(&self) -> impl Iterator<Item = &Guest> {
        let branches = self.known_guests.get_or_init(|| match self.caller() {
            Some(caller) => self.agent.cached_tree(caller, &Target::default()),
            None => Vec::new(),
        });
        branches.iter().flat_map(|branch| &branch.guests)
    }

    /// Returns the names of the visible members that have a notice of this topic.
    pub(super) fn members_with_notice(&self, topic: NoticeTopic) -> Vec<String> {
        // Every page asks, so the members are listed again only if one has a notice of that kind.
        let mut notices = self.current_members().flat_map(|member| &member.notices);
        if !notices.any(|notice| notice.kind == topic.kind()) {
            return Vec::new();
        }
        let Ok(caller) = &self.request_context.who else { return Vec::new() };
        let mut members = self.agent.members_for(caller).unwrap_or_default();
        members.retain(|details| details.notice(topic).is_some());
        members.into_iter().map(|details| details.name).collect()
    }

    /// Returns up to `count` of the latest events that match, or `None` if the user may not see any.
    pub(super) fn latest_events(
        &self,
        count: usize,
        matches: impl Fn(&FeedEvent) -> bool,
    ) -> Option<Vec<Event>> {
        self.agent.latest_events(self.caller()?, count, matches).ok()
    }

    /// Returns the status of this node when the request arrived, or `None` if the user may not see it.
    pub(super) fn status(&self) -> Option<&Status> {
        self.status.as_ref()
    }

    /// Returns the nodes on which the user has any privilege, sorted by name.
    pub(super) fn permitted_nodes(&self) -> &[NodeOutline] {
        self.permitted_nodes.get_or_init(|| {
            let caller = self.request_context.who.as_ref();
            caller.map(|caller| self.agent.permitted_nodes(caller)).unwrap_or_default()
        })
    }

    /// Looks up a member by name or ID.
    pub(super) fn find_member(&self, name: &str) -> ApiResult<&Member> {
        let mut members = self.members().iter();
        let member =
            members.find(|member| member.id == name || member.name.eq_ignore_ascii_case(name));
        member.ok_or_else(|| unknown_node_error(name))
    }

    /// Looks up a node on which the user has any privilege, by name or ID.
    pub(super) fn find_node(&self, name: &str) -> ApiResult<&NodeOutline> {
        let mut nodes = self.permitted_nodes().iter();
        let node = nodes.find(|node| node.id == name || node.name.eq_ignore_ascii_case(name));
        node.ok_or_else(|| unknown_node_error(name))
    }

    /// Returns the value of a parameter in the page's query string.
    pub(super) fn query_value(&self, name: &str) -> Option<String> {
        self.query_pairs().into_iter().find(|(key, _)| key == name).map(|(_, value)| value)
    }

    /// Returns the page's URL without the parameters in `removed`, and with `added` if it is given.
    pub(super) fn url_with(&self, removed: &[&str], added: Option<(&str, &str)>) -> String {
        let mut pairs = self.query_pairs();
        pairs.retain(|(name, _)| !removed.contains(&name.as_str()));
        pairs.extend(added.map(|(name, value)| (name.to_owned(), value.to_owned())));
        let pairs = pairs.iter().map(|(name, value)| {
            format!("{}={}", url_encoded(name, false), url_encoded(value, false))
        });
        format!("{}?{}", self.current_path(), Vec::from_iter(pairs).join("&"))
    }

    /// Returns the page's URL with the parameter `name` set to `number`.
    pub(super) fn url_with_number(&self, name: &str, number: usize) -> String {
        self.url_with(&[name], Some((name, &number.to_string())))
    }

    /// Returns the page's URL without its query string.
    pub(super) fn current_path(&self) -> &str {
        self.current_url.split('?').next().unwrap_or_default()
    }

    fn query_pairs(&self) -> Vec<(String, String)> {
        let query = self.current_url.parse().ok().and_then(|uri| Query::try_from_uri(&uri).ok());
        query.map(|Query(pairs)| pairs).unwrap_or_default()
    }

    /// Returns the members that have neither left nor been removed.
    pub(super) fn current_members(&self) -> impl Iterator<Item = &Member> + Clone {
        self.members().iter().filter(|member| !member.state.is_gone())
    }

    /// Returns the cluster name, or an empty string on a standalone node.
    pub(super) fn cluster_name(&self) -> String {
        let (_, datacenter) = self.agent.names();
        datacenter.unwrap_or_default()
    }
}

fn unknown_node_error(name: &str) -> ApiError {
    ApiError::new(
        ErrorCode::NotFound,
        format!("the node {name:?} does not exist, or you have no permission to view it"),
    )
    .hint("the Cluster page lists the nodes")
}
