//! Authentication and authorization of joiners and members, and the membership proofs that they
//! exchange. Invariant: no claim of a caller is trusted without proof. [`unattended`] covers the
//! opposite direction, in which a preconfigured host joins by itself.

mod evidence;
pub mod gate;
mod refused;
pub mod seed;
mod twins;
pub mod unattended;
