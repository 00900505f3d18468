//! The per-request context for rendering a page: caller, language and theme.

use std::sync::{Arc, OnceLock};

use axum::extract::rejection::ExtensionRejection;
use axum::extract::{Extension, FromRequestParts};
use axum::http::Method;
use axum::http::header::ACCEPT_LANGUAGE;
use axum::http::request::Parts;
use peerage_api::guests::Branch;
use peerage_api::members::Member;
use peerage_api::node::{GetStatus, Status};
use peerage_api::{Item, Listed, Operation};
use peerage_model::access::{Caller, Right, decide};
use peerage_server::api::{Agent, Answer, Form, List, Reply, Serve, Sight};
use peerage_server::http::{cookie_value, signed_in};
use peerage_services::access::Asking;
use tokio::sync::OnceCell;

use super::other_eyes;
use super::words::{Language, Words};

/// The cookies that store the user's preferences.
pub(super) const LANGUAGE: &str = "language";
pub(super) const THEME: &str = "theme";

/// The colour theme of the web UI.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Theme {
    Light,
    Dark,
}

impl Theme {
    /// Returns the name used in the cookie and in the stylesheet.
    pub(super) fn word(self) -> &'static str {
        match self {
            Self::Light => "light",
            Self::Dark => "dark",
        }
    }

    pub(super) fn of_word(word: &str) -> Option<Self> {
        [Self::Light, Self::Dark].into_iter().find(|theme| theme.word() == word)
    }
}

/// The context of a page request: the caller and their display preferences.
pub(super) struct View {
    pub(super) agent: Agent,
    pub(super) asking: Asking,
    /// The signed-in user, while they impersonate another one.
    pub(super) really: Option<Arc<Caller>>,
    pub(super) language: Language,
    /// `None` follows the system setting.
    pub(super) theme: Option<Theme>,
    /// The path and the query of the page.
    pub(super) here: String,
    /// Whether the page is the response to a form submission.
    pub(super) is_answer: bool,
    /// The revision of the displayed state, read before rendering.
    pub(super) edition: String,
    /// The guests for the sidebar tree. A page that has already loaded all guests stores them here.
    pub(super) branches: OnceLock<Vec<Branch>>,
    members: OnceLock<Vec<Member>>,
    status: OnceCell<Option<Status>>,
}

impl FromRequestParts<Agent> for View {
    type Rejection = ExtensionRejection;

    async fn from_request_parts(parts: &mut Parts, agent: &Agent) -> Result<Self, Self::Rejection> {
        let Extension(asking) = Extension::from_request_parts(parts, agent).await?;
        let chosen = cookie_value(&parts.headers, LANGUAGE).and_then(Language::of_tag);
        let accepted = parts.headers.get(ACCEPT_LANGUAGE).and_then(|value| value.to_str().ok());
        let (asking, really) = other_eyes::seen(asking, agent, &parts.headers);
        Ok(Self {
            edition: agent.edition(),
            agent: agent.clone(),
            asking,
            really,
            language: chosen.unwrap_or_else(|| Language::accepted(accepted.unwrap_or_default())),
            theme: cookie_value(&parts.headers, THEME).and_then(Theme::of_word),
            here: parts.uri.path_and_query().map_or("/", |here| here.as_str()).to_owned(),
            is_answer: parts.method != Method::GET,
            branches: OnceLock::new(),
            members: OnceLock::new(),
            status: OnceCell::new(),
        })
    }
}

impl View {
    /// Returns the message catalog for the user's language.
    pub(super) fn words(&self) -> &'static Words {
        self.language.words()
    }

    /// Calls an API operation with the permissions of the page's user.
    pub(super) async fn ask<O>(&self, operation: O) -> Answer<Reply<O>>
    where
        O: Operation<Answer: Form>,
        Agent: Serve<O>,
    {
        self.agent.admitted(&*self.caller_for(O::METHOD.only_looks())?, operation).await
    }

    /// Like [`ask`](Self::ask), but the future does not borrow the view and may complete after the
    /// page was sent.
    pub(super) fn asked<O>(&self, operation: O) -> impl Future<Output = Answer<Reply<O>>> + use<O>
    where
        O: Operation<Answer: Form>,
        Agent: Serve<O>,
    {
        let (agent, caller) = (self.agent.clone(), self.caller_for(O::METHOD.only_looks()));
        async move { agent.admitted(&*caller?, operation).await }
    }

    fn caller_for(&self, only_looks: bool) -> Answer<Arc<Caller>> {
        if self.is_answer && self.really.is_some() && !only_looks {
            return Err(other_eyes::only_looks());
        }
        signed_in(&self.asking)
    }

    /// Returns the filter that selects the items of a list or stream that the user may see.
    pub(super) fn sight(&self) -> Answer<Sight> {
        Ok(Sight::new(self.agent.sign_in().rights().policy(), signed_in(&self.asking)?))
    }

    /// Returns the items of a list that the user may see, or none if the request is denied.
    pub(super) async fn listed<O, T>(&self, operation: O) -> Vec<T>
    where
        T: Item + Send + 'static,
        O: Operation<Answer = Listed<T>>,
        Agent: Serve<O>,
    {
        let listed: Answer<List<T>> = self.ask(operation).await;
        let Ok((list, sight)) = listed.and_then(|list| Ok((list, self.sight()?))) else {
            return Vec::new();
        };
        let mut items = list.all();
        items.retain(|item| sight.shows(item));
        items
    }

    /// Returns why the user is denied `right`, or `None` if it is allowed.
    pub(super) fn why_not(&self, right: Right<'_>) -> Option<String> {
        let policy = self.agent.sign_in().rights().policy();
        let caller = self.asking.who.as_ref().ok()?;
        let decision = decide(&policy, caller, right);
        (!decision.allows()).then(|| decision.reason(&policy))
    }

    /// Returns the members that the user may see, in tree order: by name, with former members last.
    pub(super) fn members(&self) -> &[Member] {
        self.members.get_or_init(|| {
            let caller = self.asking.who.as_ref().ok();
            caller.and_then(|caller| self.agent.members_for(caller).ok()).unwrap_or_default()
        })
    }

    /// Returns the status of this node, or `None` if the user may not see it.
    pub(super) async fn status(&self) -> Option<&Status> {
        let ask = async || self.ask(GetStatus {}).await.ok();
        self.status.get_or_init(ask).await.as_ref()
    }

    /// Returns the members that have neither left nor been removed.
    pub(super) fn current(&self) -> impl Iterator<Item = &Member> + Clone {
        self.members().iter().filter(|member| !member.state.is_gone())
    }

    /// Returns the cluster name, or an empty string on a standalone node.
    pub(super) fn datacenter(&self) -> String {
        self.agent.names().1.unwrap_or_default()
    }
}
