//! Password hashing with argon2id (RFC 9106). Concurrency is limited, so that sign-ins cannot
//! exhaust the agent's memory or CPU. Passwords are normalized to NFC, because systems differ in
//! whether they send some letters as one character or two.

use std::sync::Arc;
use std::thread::available_parallelism;

use argon2::password_hash::phc::PasswordHash;
use argon2::{Algorithm, Argon2, Params, PasswordHasher, PasswordVerifier, Version};
use peerage_base::task::spawn_blocking;
use peerage_crdt::to_nfc;
use tokio::sync::Semaphore;

/// Memory cost of one hash, in KiB. 19 MiB with two passes is the first recommendation of the OWASP
/// Password Storage Cheat Sheet.
const MEMORY_KIB: u32 = 19 * 1024;
const PASSES: u32 = 2;

/// Maximum number of concurrent hashes. Each uses [`MEMORY_KIB`].
const CONCURRENT_HASHES_MAX: usize = 2;

/// Maximum number of queued sign-ins.
const WAITING_MAX: usize = 64;

/// The password hashing queue is full.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("too many sign-ins are in progress: try again in a moment")]
pub struct Overloaded;

/// A password hasher with a concurrency limit. Cheap to clone; clones share the limit.
#[derive(Debug, Clone)]
pub(super) struct PasswordHashPool {
    running: Arc<Semaphore>,
    queue_slots: Arc<Semaphore>,
}

impl PasswordHashPool {
    pub(super) fn new() -> Self {
        // Leave a CPU free for the agent if there are several.
        let processors = available_parallelism().map_or(1, usize::from);
        let at_once = (processors / 2).clamp(1, CONCURRENT_HASHES_MAX);
        Self {
            running: Arc::new(Semaphore::new(at_once)),
            queue_slots: Arc::new(Semaphore::new(WAITING_MAX)),
        }
    }

    /// Hashes a password into a PHC string.
    pub(super) async fn hash_password(&self, password: String) -> Result<String, Overloaded> {
        let salt: [u8; 16] = rand::random();
        self.run_with_concurrency_limit(move || {
            let hashed =
                argon2_hasher().hash_password_with_salt(to_nfc(&password).as_bytes(), &salt);
            hashed.expect("the salt and the parameters fit").to_string()
        })
        .await
    }

    /// Verifies a password against a hash. Without a hash it takes just as long and returns
    /// `false`, so timing does not reveal which users exist.
    pub(super) async fn verify_password(
        &self,
        password: String,
        hash: Option<String>,
    ) -> Result<bool, Overloaded> {
        self.run_with_concurrency_limit(move || match hash.as_deref().map(PasswordHash::new) {
            Some(Ok(hash)) => {
                argon2_hasher().verify_password(to_nfc(&password).as_bytes(), &hash).is_ok()
            }
            _ => {
                let _ = argon2_hasher().hash_password_with_salt(password.as_bytes(), &[0; 16]);
                false
            }
        })
        .await
    }

    async fn run_with_concurrency_limit<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Overloaded> {
        let queue_permit = self.queue_slots.clone().try_acquire_owned().map_err(|_| Overloaded)?;
        let run_permit = self.running.clone().acquire_owned().await.map_err(|_| Overloaded)?;
        // Hold the permits until the work ends, even if the caller is cancelled.
        let done = spawn_blocking(move || {
            let _held = (queue_permit, run_permit);
            lower_thread_priority();
            work()
        });
        done.await.map_err(|_| Overloaded)
    }
}

fn argon2_hasher() -> Argon2<'static> {
    let params = Params::new(MEMORY_KIB, PASSES, 1, None).expect("the parameters are in range");
    Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
}

/// Gives this thread the lowest CPU priority, so that the agent stays responsive. The priority is
/// not restored: other work on blocking threads is I/O-bound.
///
/// A debug build keeps its priority. Beside other tests, a hash would otherwise take so long that
/// rate limits refill and one-time codes expire.
fn lower_thread_priority() {
    const NICE_MAX: i32 = 19;
    if cfg!(debug_assertions) {
        return;
    }
    // Ignore a failure, which only makes the agent slower during a sign-in.
    let _ = rustix::process::setpriority_process(Some(rustix::thread::gettid()), NICE_MAX);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn hash_verifies_only_its_own_password() {
        let passwords = PasswordHashPool::new();
        let hash = passwords.hash_password("violet tram under cheese".into()).await.unwrap();
        assert!(hash.starts_with("$argon2id$v=19$m=19456,t=2,p=1$"), "{hash}");
        let verify = |password: &str, hash: Option<&String>| {
            passwords.verify_password(password.to_owned(), hash.cloned())
        };
        assert_eq!(verify("violet tram under cheese", Some(&hash)).await, Ok(true));
        assert_eq!(verify("violet tram under cheesy", Some(&hash)).await, Ok(false));
        assert_eq!(verify("violet tram under cheese", None).await, Ok(false));
        let hash = passwords.hash_password("caf\u{e9} under the tram".into()).await.unwrap();
        assert_eq!(verify("cafe\u{301} under the tram", Some(&hash)).await, Ok(true));
    }

    #[tokio::test]
    async fn requests_beyond_the_queue_limit_are_rejected() {
        let passwords = PasswordHashPool::new();
        let all = (0..WAITING_MAX + 8).map(|_| passwords.verify_password("x".into(), None));
        let all = futures_util::future::join_all(all).await;
        assert_eq!(all.iter().filter(|one| one.is_err()).count(), 8);
    }
}
