//! The layout that the list of all backups, the Restore form and the form of a job share.

use axum::response::Response;
use maud::{Markup, html};
use peerage_api::ApiResult;
use peerage_api::guests::vms::VmId;
use peerage_api::guests::{GetGuest, Guest, ListGuests};

use super::list_url;
use crate::guests::vms::widgets::entries::{EntryError, with_rejection_status};
use crate::menu::Page;
use crate::state::guest_url;
use crate::view::View;

/// Returns the VM of a backup, if exactly one node has it now and the user may see it.
pub(super) async fn find_vm(view: &View, uuid: &VmId) -> ApiResult<Option<Guest>> {
    let mut vms = view.call(ListGuests::of_manageable_engines()).await?.all();
    // Only an outdated entry of the list has an age.
    vms.retain(|vm| vm.is_manageable() && vm.key == uuid.as_str() && vm.age_s.is_none());
    Ok(if vms.len() == 1 { vms.pop() } else { None })
}

/// The layout of a restore form. It has the header and tabs of the backup's VM, if that exists.
pub(super) struct RestorePage {
    vm: Option<Guest>,
    /// The list from which the user has come.
    pub(super) cancel_url: String,
}

impl RestorePage {
    pub(super) async fn load(view: &View, node: &str, uuid: &VmId) -> Self {
        if let Ok(Some(Guest { node_id, engine, key, .. })) = find_vm(view, uuid).await
            && let Ok(detail) = view.load_guest(GetGuest { node: node_id, engine, key }).await
        {
            let cancel_url = format!("{}/backups", guest_url(&detail.guest));
            return Self { vm: Some(detail.guest), cancel_url };
        }
        Self { vm: None, cancel_url: list_url::url(node, uuid.as_str()) }
    }

    pub(super) fn render(
        &self,
        view: &View,
        title: &str,
        form: &Markup,
        error: Option<&EntryError>,
    ) -> Response {
        let Some(vm) = &self.vm else { return render_page(view, title, form, error) };
        let content = html! { header.head { div { h2 { (title) } } } div.stack { (form) } };
        let page = view.render_guest_layout(vm, &content);
        with_rejection_status(error, page)
    }
}

/// Renders a page below Data Center > Backup.
pub(super) fn render_page(
    view: &View,
    title: &str,
    panels: &Markup,
    error: Option<&EntryError>,
) -> Response {
    let content = html! {
        header.head {
            div {
                h1.break { (title) }
                ul.facts {
                    li { a href=(Page::Backup.path()) { (Page::Backup.label(view.language)) } }
                }
            }
        }
        div.stack { (panels) }
    };
    with_rejection_status(error, view.page_with_sidebar(title, "vm-backups", None, &content))
}
