//! Measures this host, spreads its figures and tasks to the other nodes, and reports nodes that
//! stay away.

pub mod overdue_nodes;
pub mod resources;
pub mod task_copies;
