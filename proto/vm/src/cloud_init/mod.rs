//! The cloud-init settings of a VM, and the disk that carries them.

mod boothook;
mod change;
mod cloud_config;
mod history;
mod network;
mod seed;
mod settings;
mod user_data;
mod validation;

pub(crate) use self::boothook::shell_quote;
pub use settings::CloudInit;
