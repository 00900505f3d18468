//! Decides what an adoption may change in a definition, and lists what it does change.
//!
//! The list comes from comparing the old XML with the new one, so it needs no knowledge of what a
//! spec can hold. A difference that no rule explains counts as one that the guest can see.

mod comparison;
mod obstacles;
mod pools;
mod rules;
mod settings;

pub use comparison::list_differences;
pub use obstacles::find_adoption_obstacles;
pub use pools::with_volume_paths;
