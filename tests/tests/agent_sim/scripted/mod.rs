//! Directed tests: each injects one kind of fault into a small cluster, checks that the fault took
//! effect, and asserts latency bounds in virtual time.
//!
//! Computation takes no virtual time. These tests therefore cover timeouts, queues and limits, but
//! not CPU or memory use.

mod detection;
mod failed_commits;
mod harness;
mod joins;
mod loss;
mod member_floods;
mod partitions;
mod relays;
mod rollouts;
mod unauthenticated_floods;
