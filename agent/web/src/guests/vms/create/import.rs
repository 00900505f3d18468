//! The form that imports the VM in an archive. The URL names the archive, the node, and the VM of an
//! OVA that has several.

use axum::extract::{Form, Path};
use axum::response::Response;
use maud::{Markup, html};
use peerage_access_proto::{Privilege, Resource};
use peerage_api::guests::archives::{InspectArchive, ListArchiveStorages, SourceVm};
use peerage_api::guests::import::{ImportOptions, ImportVm, NO_NETWORK, NetworkMapping, VmSource};
use peerage_api::guests::vms::{GetVmHost, VmHost};
use peerage_api::text::url_encoded;
use peerage_api::{ApiError, ApiResult, ErrorCode};

use super::import_review::render_review;
use crate::guests::vms::job::follow_job;
use crate::guests::vms::review::Step;
use crate::guests::vms::widgets::choices::Choices;
use crate::guests::vms::widgets::entries::{Entries, EntryError, with_rejection_status};
use crate::guests::vms::widgets::{Widgets, render_warning};
use crate::images::archives::{GUIDE_TOPIC, IMPORT_PATH, archives_url};
use crate::images::render_node_tabs;
use crate::page::render_field;
use crate::view::View;

pub(crate) const PATH: &str = "/storage/{storage}/archives/{name}/import";

/// The tag of a [`NetworkMapping`] that puts a card into no VLAN.
const NO_VLAN: u16 = 0;

pub(crate) fn render_import_button(view: &View) -> Markup {
    html! {
        @if view.is_allowed(Privilege::GuestCreate.on(Resource::Anywhere)) {
            a.btn #import-vm href=(IMPORT_PATH) { (view.messages().vm_import.import) }
        }
    }
}

/// A request for the form.
struct ImportPage {
    view: View,
    archive: InspectArchive,
    /// The node that reads the archive and gets the VM.
    node: String,
}

pub(crate) async fn show_form(view: View, Path(archive): Path<InspectArchive>) -> Response {
    let page = ImportPage::new(view, archive);
    match page.load().await {
        Ok((vm, host)) => {
            let mut entries = default_entries(&vm, &host);
            entries.set("drop", page.archive.drop.as_deref().unwrap_or_default());
            page.render_form(&vm, &host, &entries, None).await
        }
        Err(error) => page.render_unreadable(error).await,
    }
}

pub(crate) async fn review_or_import(
    view: View,
    Path(archive): Path<InspectArchive>,
    Form(entries): Form<Entries>,
) -> Response {
    let page = ImportPage::new(view, archive);
    let (vm, host) = match page.load().await {
        Ok(loaded) => loaded,
        Err(error) => return page.view.render_error_page(&error),
    };
    if entries.step() == Step::Edit {
        return page.render_form(&vm, &host, &entries, None).await;
    }
    match page.submit(&vm, &entries).await {
        Ok(next) => next,
        Err(error) => page.render_form(&vm, &host, &entries, Some(&error)).await,
    }
}

fn default_entries(vm: &SourceVm, host: &VmHost) -> Entries {
    let mut entries = Entries::default();
    entries.set("name", &vm.name);
    for nic in &vm.nets {
        if nic.disconnected {
            entries.set(&nic.name, NO_NETWORK);
        } else if host.networks.contains(&nic.network) {
            entries.set(&nic.name, &nic.network);
        }
        if let Some(tag) = nic.tag {
            entries.set(&tag_field(&nic.name), tag);
        }
    }
    entries
}

fn tag_field(card: &str) -> String {
    format!("{card}-tag")
}

impl ImportPage {
    fn new(view: View, archive: InspectArchive) -> Self {
        let node = view.query_value("node").unwrap_or_else(|| view.agent.id());
        let archive = InspectArchive {
            node: Some(node.clone()),
            member: view.query_value("member"),
            drop: view.query_value("drop"),
            ..archive
        };
        Self { view: view.without_live_updates(), archive, node }
    }

    async fn load(&self) -> ApiResult<(SourceVm, VmHost)> {
        let source = self.view.call(self.archive.clone()).await?;
        let request = GetVmHost { node: self.node.clone(), container: source.container };
        Ok((source, self.view.call(request).await?))
    }

    /// Returns the chosen VM of an OVA that has several, or else the first.
    fn member<'a>(&'a self, vm: &'a SourceVm) -> Option<&'a String> {
        self.archive.member.as_ref().or(vm.members.first())
    }

    async fn submit(&self, vm: &SourceVm, entries: &Entries) -> Result<Response, EntryError> {
        let InspectArchive { node, storage, name, .. } = self.archive.clone();
        let request = ImportVm {
            node,
            source: VmSource::Archive { storage, name },
            options: self.parse_options(vm, entries)?,
            consent: entries.is_on("consent"),
            dry_run: entries.step() == Step::Review,
        };
        let accepted = self.view.call(request).await?;
        Ok(match &accepted.task {
            Some(task) => follow_job(&self.view, task).await?,
            None => {
                self.render_page(&render_review(&self.view, entries, vm, &accepted), None).await
            }
        })
    }

    fn parse_options(&self, vm: &SourceVm, entries: &Entries) -> Result<ImportOptions, EntryError> {
        let messages = self.view.messages();
        let mut options = ImportOptions {
            name: Some(entries.require("name", messages.vms.enter_value)?),
            storage: entries.text("storage"),
            drop: entries.items("drop").map(str::to_owned).collect(),
            new_uuid: entries.is_on("new_uuid"),
            new_macs: entries.is_on("new_macs"),
            member: self.member(vm).cloned(),
            ..ImportOptions::default()
        };
        for card in vm.nets.iter().map(|nic| &nic.name).filter(|card| !options.drop.contains(card))
        {
            let to = entries.require(card, messages.vm_import.choose)?;
            let field = tag_field(card);
            let Ok(tag) = entries.parse(&field) else {
                return Err(EntryError::at(&field, messages.vm_import.vlan_help));
            };
            // A blank field means no VLAN. With `None`, the card would keep its former one.
            let tag = Some(tag.unwrap_or(NO_VLAN));
            options.nets.push(NetworkMapping { from: Some(card.clone()), to, tag });
        }
        for key in vm.devices.keys() {
            if let Some(name) = entries.parse(key)? {
                options.devices.insert(key.clone(), name);
            }
        }
        Ok(options)
    }

    async fn render_form(
        &self,
        vm: &SourceVm,
        host: &VmHost,
        entries: &Entries,
        error: Option<&EntryError>,
    ) -> Response {
        let view = &self.view;
        let messages = view.messages();
        let form_url = format!("{}?node={}", view.current_path(), url_encoded(&self.node, false));
        let cancel_url = archives_url(self.archive.storage.as_str());
        let form = Widgets::render_form(view, entries, error, |widgets| {
            html! {
                @if !vm.members.is_empty() {
                    nav.tabs #members aria-label=(messages.vm_import.members) {
                        @for member in &vm.members {
                            a href={ (form_url) "&member=" (url_encoded(member, false)) }
                                aria-current=[(self.member(vm) == Some(member)).then_some("page")]
                            { (member) }
                        }
                    }
                }
                @for (key, why) in &vm.obstacles {
                    @if !entries.items("drop").any(|dropped| dropped == key) {
                        (render_warning(&html! { b { (key) } br; (view.render_message(why)) }))
                    }
                }
                form.panel.form #import method="post" action=(view.current_url) {
                    (render_fields(widgets, vm, host))
                    div.foot {
                        button.btn.primary { (messages.settings.preview) }
                        a.btn href=(cancel_url) { (messages.shell.cancel) }
                        span.why { (messages.vms.reviewed_first) }
                    }
                }
            }
        });
        self.render_page(&form, error).await
    }

    /// Shows why the VM cannot be read. If its description is at fault, a part can be left out.
    async fn render_unreadable(&self, error: ApiError) -> Response {
        let view = &self.view;
        let labels = &view.messages().vm_import;
        let keys = html! { input #drop name="drop" value=[&self.archive.drop]; };
        let body = html! {
            (view.render_error(&error))
            @if error.code == ErrorCode::BadRequest {
                form.panel.form #unreadable method="get" action=(view.current_path()) {
                    input type="hidden" name="node" value=(self.node);
                    @if let Some(member) = &self.archive.member {
                        input type="hidden" name="member" value=(member);
                    }
                    div.body.fields { (render_field("drop", labels.drop, labels.drop_help, &keys)) }
                    div.foot { button.btn.primary { (labels.read_again) } }
                }
            }
        };
        self.render_page(&body, Some(&error.into())).await
    }

    /// Renders the page, with the other nodes that can read the archive.
    async fn render_page(&self, body: &Markup, error: Option<&EntryError>) -> Response {
        let Self { view, archive, node } = self;
        let title = view.messages().vm_import.import_vm;
        let storages = view.visible_items(ListArchiveStorages {}).await;
        let shared = storages
            .iter()
            .find(|storage| storage.id == archive.storage.as_str() && storage.shared);
        let content = html! {
            header.head { div {
                h1 { (title) }
                ul.facts {
                    li.break { (archive.storage.as_str()) "/" (archive.name) }
                    li { ((view.messages().vm_import.to_node)(node)) }
                }
            } }
            @if let Some(storage) = shared {
                (render_node_tabs(view, storage, view.current_path(), Some(node)))
            }
            div.stack.page-form { (body) }
        };
        with_rejection_status(error, view.page_with_sidebar(title, GUIDE_TOPIC, None, &content))
    }
}

fn render_fields(widgets: &Widgets<'_>, vm: &SourceVm, host: &VmHost) -> Markup {
    let messages = widgets.view.messages();
    let labels = &messages.vm_import;
    let storages = Choices::from_names(&host.storages);
    let networks =
        Choices::blank(labels.choose).names(&host.networks).option(NO_NETWORK, labels.leave_out);
    let device_names: Vec<String> = host.devices.iter().map(ToString::to_string).collect();
    let devices = Choices::blank(labels.leave_out).names(&device_names);
    html! {
        div.body.fields.two {
            (widgets.field("name", messages.vms.name).input())
            (widgets.field("storage", messages.vm_backups.storage).select(&storages))
            @for nic in &vm.nets {
                @let card = &nic.name;
                (widgets.field(card, &format!("{card} ({})", nic.network)).select(&networks))
                (widgets.field(&tag_field(card), &format!("VLAN ({card})")).help(labels.vlan_help).input())
            }
            @for (key, former) in &vm.devices {
                (widgets.field(key, &format!("{key} ({former})")).select(&devices))
            }
            div.wide { (widgets.field("drop", labels.drop).help(labels.drop_help).input()) }
            (widgets.field("new_uuid", labels.new_uuid).help(labels.second_copy).checkbox())
            (widgets.field("new_macs", labels.new_macs).help(labels.second_copy).checkbox())
        }
    }
}
