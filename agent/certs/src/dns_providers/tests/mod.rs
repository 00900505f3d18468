//! Tests of the providers against stateful in-process mocks of their APIs.

mod conformance;
mod errors;
mod mock;
mod quirks;
mod record_apis;
mod rrset_apis;
mod signatures;
mod update_apis;
