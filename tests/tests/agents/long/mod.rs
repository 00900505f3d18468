//! Modules whose tests all take minutes or limit real time: `tests/run --long`.

mod detection;
mod rollouts;
mod upgrade;
