//! Notices on the VM backup pages that explain why no backup can be made yet.

use std::collections::BTreeSet;

use maud::{Markup, html};
use peerage_api::guests::backups::BackupCoverage;

use crate::guests::vms::widgets::render_warning;
use crate::menu::Page;
use crate::page::with_inline_code;
use crate::view::View;
use crate::widgets::setup::{Need, Survey};

/// Renders the first thing that backups lack: hosts that are set up, or else a storage. Only the
/// hosts with VMs matter, once there are any.
pub(super) async fn load_notice(view: &View, coverage: &BackupCoverage) -> Markup {
    let with_vms = BTreeSet::from_iter(coverage.vms.iter().map(|vm| vm.node_id.as_str()));
    let survey = Survey::ask(view, Need::Backups, |node| {
        with_vms.is_empty() || with_vms.contains(&*node.id)
    });
    if let Some(notice) = survey.await.render_notice(view) {
        return notice;
    }
    if view.can_read_setting("storage") && view.storages_for("backup").is_empty() {
        return render_no_storage_warning(view);
    }
    Markup::default()
}

pub(super) fn render_no_storage_warning(view: &View) -> Markup {
    render_warning(&html! {
        (with_inline_code(view.messages().setup.no_backup_storage))
        @if view.can_open(Page::Storage) {
            " " a href=(Page::Storage.path()) { (Page::Storage.label(view.language)) }
        }
    })
}
