//! Resource usage in the web UI: current values, graphs, and the Disks page.

mod alerts;
mod chart;
mod disks;
mod graphs;
mod usage;

pub(crate) use alerts::acknowledge_alert;
pub(crate) use disks::show_disks;
pub(crate) use graphs::{
    render_cluster_graphs, render_guest_graphs, render_node_graphs, render_storage_graphs,
};
pub(crate) use usage::{ClusterUsage, load_host, render_host_panel};
