//! Spawns type-erased tasks.
//!
//! tokio compiles about 200 functions for each type of future or closure that it spawns. Boxing
//! leaves one copy for each type of output, at the price of one allocation for each task.

use std::pin::Pin;

use tokio::task::JoinHandle;

/// Spawns a future, like [`tokio::spawn`].
#[track_caller]
pub fn spawn<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    let future: Pin<Box<dyn Future<Output = T> + Send>> = Box::pin(future);
    tokio::spawn(future)
}

/// Runs a closure on the blocking pool, like [`tokio::task::spawn_blocking`].
#[track_caller]
pub fn spawn_blocking<T: Send + 'static>(
    call: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    let call: Box<dyn FnOnce() -> T + Send> = Box::new(call);
    tokio::task::spawn_blocking(call)
}
