//! The cluster and its members: joining, leaving, invitations and links.

mod acceptance;
mod clocks;
mod create_and_join;
mod cut_off;
mod fleet_of_ten;
mod hostile;
mod identity;
mod invitations;
mod joining_under_strain;
mod leaving;
mod links;
mod liveness;
mod member_floods;
mod missed_removals;
mod names;
pub(crate) mod overlay;
mod refusals;
mod restarts;
mod through_nodes;
