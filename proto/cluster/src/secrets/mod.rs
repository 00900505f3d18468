//! Secrets: values that are always stored encrypted ("sealed") and that only members can decrypt.
//!
//! A sealed value is a JSON object with the single key [`MARK`](peerage_types::sealing::MARK). It
//! keeps this form in the settings, their history, on the wire, in exports and in backups. It is
//! encrypted with the key of an *epoch*, whose record holds that key wrapped separately for each
//! member. A member rotates to a new epoch if every epoch that it knows was readable by a former or
//! unaccepted member. A removed node therefore cannot read later writes, and a member can always
//! write, even during a partition.
//!
//! A former member still knows the secrets that it could read. Those are listed until they are
//! replaced ([`exposed_secrets`]).

mod epoch;

#[cfg(test)]
mod tests;

pub use epoch::{
    Epochs, KeyWrapJob, Sealer, SecretExposure, Wrap, exposed_secrets, has_safe_key, has_secrets,
    is_epoch, missing_keys, prepare_wrap_jobs, repair_own_keys,
};
pub use peerage_crdt::epoch::DecryptError;
