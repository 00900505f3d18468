//! The cloud-init settings of a VM, and the disk that carries them.

mod seed;
mod settings;
mod validation;

pub use settings::CloudInit;
