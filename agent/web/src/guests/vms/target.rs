//! The extractor that loads the VM named in a page's URL, and the parts that such pages share.

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use peerage_access_proto::Privilege;
use peerage_api::guests::Guest;
use peerage_api::guests::vms::{GetVm, GetVmHost, VmDetails, VmHost};
use peerage_api::{ApiError, ApiResult, ErrorCause, ErrorCode};
use peerage_server::api::Agent;

use super::widgets::render_warning;
use crate::guests::guest_view::GuestView;
use crate::page::with_error_status;
use crate::state::guest_url;
use crate::view::View;

/// A request for a page of a managed VM. If the VM cannot be loaded, the extractor responds with a
/// page that says why. A guest of another engine is redirected to its own page.
pub(super) struct VmView {
    /// The signed-in user's context, which calls the API and renders pages.
    pub(super) view: View,
    /// What is known of any VM or container, such as its name and node.
    pub(super) guest: Guest,
    /// The hardware and options of the VM.
    pub(super) vm: VmDetails,
}

impl FromRequestParts<Agent> for VmView {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, agent: &Agent) -> Result<Self, Response> {
        let GuestView { view, guest } = GuestView::from_request_parts(parts, agent).await?;

        // The key of a guest that has these pages is its UUID.
        let uuid = match guest.key.parse() {
            Ok(uuid) if guest.is_manageable() => uuid,
            _ => return Err(Redirect::to(&guest_url(&guest)).into_response()),
        };
        match view.call(GetVm { node: guest.node_id.clone(), uuid }).await {
            Ok(vm) => Ok(Self { view, guest, vm }),
            Err(error) => Err(render_unavailable(&view, &guest, &error, error.cause)),
        }
    }
}

/// Renders a guest's page with an error in place of its content. For a VM that peerage does not
/// manage, the page says how to adopt the VM.
pub(super) fn render_unavailable(
    view: &View,
    guest: &Guest,
    error: &ApiError,
    cause: Option<ErrorCause>,
) -> Response {
    let labels = &view.messages().vms;
    let is_unmanaged = cause == Some(ErrorCause::UnmanagedVm);
    let content = html! {
        div.stack {
            @if is_unmanaged {
                section.panel #unmanaged { div.nil {
                    h2 { (labels.unmanaged) }
                    p { ((labels.adopt_how)(&guest.node)) }
                    code.break #adopt-command { "peerage guest adopt " (guest.key) }
                    (view.render_copy_button("adopt-command"))
                } }
            } @else { (view.render_error(error)) }
        }
    };
    let page = view.render_guest_layout(guest, &content);

    // It is normal that a VM is unmanaged, or that its host refuses to manage VMs. Merely viewing
    // such a page therefore gets no HTTP error status, but submitting a form does.
    let is_expected = is_unmanaged || error.code == ErrorCode::Refused;
    if is_expected && !view.is_form_response {
        return page;
    }
    with_error_status(Some(error), page)
}

impl VmView {
    pub(super) fn without_live_updates(self) -> Self {
        Self { view: self.view.without_live_updates(), ..self }
    }

    pub(super) fn hardware_url(&self) -> String {
        format!("{}/hardware", guest_url(&self.guest))
    }

    /// Asks the VM's node what it offers to VMs, such as storages and networks.
    pub(super) async fn fetch_host(&self) -> ApiResult<VmHost> {
        self.view.call(GetVmHost::new(self.guest.node_id.clone(), self.vm.id.kind())).await
    }

    /// Returns `form` if the user has the privilege on this VM, and otherwise a notice that
    /// explains the denial.
    pub(super) fn if_permitted(&self, privilege: Privilege, form: Markup) -> Markup {
        self.view.render_denied_notice(privilege.on(self.guest.resource())).unwrap_or(form)
    }

    pub(super) fn warning_if_running(&self) -> Markup {
        let text = html! {
            (self.view.messages().vms.stop_first) " "
            a href=(guest_url(&self.guest)) { (self.vm.name) }
        };
        html! { @if self.vm.running { (render_warning(&text)) } }
    }

    /// Renders a page of the VM.
    pub(super) fn render_page(&self, title: &str, content: &Markup) -> Response {
        let beside_title = Markup::default();
        self.render_page_with_header(title, &beside_title, content)
    }

    /// Renders a page of the VM with more in its header, such as buttons.
    pub(super) fn render_page_with_header(
        &self,
        title: &str,
        beside_title: &Markup,
        content: &Markup,
    ) -> Response {
        let content = html! {
            header.head { div { h2.break { (title) } } (beside_title) }
            (content)
        };
        self.view.render_guest_layout(&self.guest, &content)
    }
}
