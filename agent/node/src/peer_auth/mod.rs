//! Authentication and authorization of joiners and members, and the membership proofs that they
//! exchange. Invariant: no claim of a caller is trusted without proof. [`unattended`] covers the
//! opposite direction, in which a preconfigured host joins by itself.

mod duplicate_identity;
pub mod gate;
mod membership_proof;
mod rejection;
pub mod seed;
pub mod unattended;
