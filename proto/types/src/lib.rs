//! Basic types that every layer uses: ids, keys, clocks, addresses, the binary codec, encrypted
//! values, rate limits and backoff.

pub mod address;
pub mod backoff;
pub mod codec;
pub mod features;
pub mod hash;
pub mod id;
pub mod identity;
pub mod links;
pub mod log_throttle;
pub mod notice;
pub mod redact;
pub mod sealing;
pub mod size;
pub mod skew;
pub mod text;
pub mod time;
pub mod token_bucket;
pub mod values;
pub mod web_request;
