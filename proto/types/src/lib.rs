//! Basic types that every layer uses: ids, keys, clocks, addresses, the binary codec, encrypted
//! values, rate limits and backoff.

pub mod address;
pub mod allowance;
pub mod backoff;
pub mod codec;
pub mod hash;
pub mod id;
pub mod identity;
pub mod links;
pub mod notice;
pub mod repeats;
pub mod sealing;
pub mod skew;
pub mod text;
pub mod time;
pub mod values;
pub mod web_request;
