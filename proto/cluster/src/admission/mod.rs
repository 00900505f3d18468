//! Admission of a node that presents Join Information ([`crate::invitation`]): the join protocol's
//! frames ([`exchange`]), request validation ([`verdict`]) and rejection reasons ([`refusal`]).
//! Validation is a pure function of the request and the member's state.

pub mod check;
pub mod exchange;
#[cfg(test)]
mod golden;
pub mod refusal;
pub mod verdict;
