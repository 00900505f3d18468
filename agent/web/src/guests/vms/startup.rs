//! The row and the form for a VM's place in the start order of its host.

use maud::{Markup, html};
use peerage_api::guests::vms::{Startup, VmDetails};

use super::widgets::Widgets;
use super::widgets::entries::{Entries, EntryError};
use crate::view::View;

pub(super) fn render_value(view: &View, startup: &Startup) -> Markup {
    let labels = &view.messages().vm_changes;
    let mut parts = vec![match startup.order {
        Some(order) => format!("{} {order}", labels.order),
        None => labels.any_order.to_owned(),
    }];
    parts.extend(startup.up.map(labels.then_waits));
    parts.extend(startup.down.map(labels.forced_after));
    html! { (parts.join(view.messages().forms.separator)) }
}

pub(super) fn prefill(vm: &VmDetails, entries: &mut Entries) {
    let Startup { order, up, down } = vm.startup;
    for (name, value) in
        [("order", order), ("up", up.map(u32::from)), ("down", down.map(u32::from))]
    {
        entries.set(name, value.map(|number| number.to_string()).unwrap_or_default());
    }
}

pub(super) fn render_fields(widgets: &Widgets<'_>) -> Markup {
    let labels = &widgets.view.messages().vm_changes;
    html! {
        (widgets.field("onboot", widgets.view.messages().vms.onboot).checkbox())
        (widgets.field("order", labels.order).help(labels.order_help).input())
        (widgets.field("up", labels.up).placeholder("0").input())
        (widgets.field("down", labels.down).help(labels.down_help).input())
    }
}

pub(super) fn parse(view: &View, entries: &Entries) -> Result<Startup, EntryError> {
    let labels = &view.messages().vm_changes;
    let seconds =
        |name| entries.parse(name).map_err(|_| EntryError::at(name, labels.enter_seconds));
    Ok(Startup {
        order: entries.parse("order").map_err(|_| EntryError::at("order", labels.enter_number))?,
        up: seconds("up")?,
        down: seconds("down")?,
    })
}
