//! Keeps the password of a new VM in memory while its form is reviewed or corrected.
//!
//! The form contains a random token instead, so the user need not retype the password and it never
//! reaches a page or the browser's cache.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use maud::{Markup, html};
use peerage_base::task::spawn;
use tokio::task::AbortHandle;
use tokio::time::sleep;

use super::entries::{Entries, EntryError};
use crate::view::View;

/// The names of the fields for a typed password, and for the token of a kept one.
const PASSWORD: &str = "password";
const TOKEN: &str = "kept_password";

const LIFETIME: Duration = Duration::from_secs(30 * 60);

/// Maximum number of passwords that are kept, for all users and for one. A further one replaces the
/// oldest.
const PASSWORDS_MAX: usize = 256;
const PASSWORDS_PER_USER_MAX: usize = 8;

/// A longer password is not kept, because it is refused anyway.
const PASSWORD_BYTES_MAX: usize = 4096;

struct KeptPassword {
    token: String,
    user: String,
    password: String,
    since: Instant,
    /// The task that drops the password at the end of its lifetime.
    expiry: AbortHandle,
}

impl Drop for KeptPassword {
    fn drop(&mut self) {
        self.expiry.abort();
    }
}

/// The oldest is first.
static KEPT: Mutex<VecDeque<KeptPassword>> = Mutex::new(VecDeque::new());

/// Returns the passwords, after dropping those that have expired.
fn kept_passwords() -> MutexGuard<'static, VecDeque<KeptPassword>> {
    let mut kept = KEPT.lock().unwrap_or_else(PoisonError::into_inner);
    kept.retain(|entry| entry.since.elapsed() < LIFETIME);
    kept
}

fn user_of(view: &View) -> String {
    view.request_context.who.as_ref().map(ToString::to_string).unwrap_or_default()
}

impl Entries {
    /// Replaces a typed password with a token. It takes the place of one that was kept before.
    pub(crate) fn keep_password(&mut self, view: &View) {
        if self.raw(PASSWORD).is_empty() || self.raw(PASSWORD).len() > PASSWORD_BYTES_MAX {
            return;
        }
        self.forget_password(view);
        let password = self.0.remove(PASSWORD).unwrap_or_default();
        let token = format!("{:032x}", rand::random::<u128>());
        self.set(TOKEN, &token);

        let user = user_of(view);
        let mut kept = kept_passwords();
        if kept.iter().filter(|entry| entry.user == user).count() == PASSWORDS_PER_USER_MAX
            && let Some(oldest) = kept.iter().position(|entry| entry.user == user)
        {
            kept.remove(oldest);
        }
        if kept.len() == PASSWORDS_MAX {
            kept.pop_front();
        }
        let since = Instant::now();
        let expiry_task = spawn(async {
            sleep(LIFETIME).await;
            // Taking the lock drops the expired passwords.
            drop(kept_passwords());
        });
        let expiry = expiry_task.abort_handle();
        kept.push_back(KeptPassword { token, user, password, since, expiry });
    }

    /// Returns these entries with the password in place of its token. Fails if the password is no
    /// longer kept, since a VM without it might have no way to log in.
    pub(crate) fn with_password(&self, view: &View) -> Result<Self, EntryError> {
        let mut entries = self.clone();
        if self.raw(PASSWORD).is_empty() && !self.raw(TOKEN).is_empty() {
            let Some(password) = self.find_password(view) else {
                return Err(EntryError::at(PASSWORD, view.messages().vms.password_again));
            };
            entries.set(PASSWORD, password);
        }
        entries.0.remove(TOKEN);
        Ok(entries)
    }

    pub(crate) fn forget_password(&self, view: &View) {
        let user = user_of(view);
        kept_passwords().retain(|entry| entry.token != self.raw(TOKEN) || entry.user != user);
    }

    fn find_password(&self, view: &View) -> Option<String> {
        let user = user_of(view);
        let kept = kept_passwords();
        let found = kept.iter().find(|entry| entry.token == self.raw(TOKEN) && entry.user == user);
        found.map(|entry| entry.password.clone())
    }
}

/// Renders the checkbox that submits the token again, if a password is kept. If it is gone, this
/// says so, unless the field has an error.
pub(super) fn render_kept_password(view: &View, entries: &Entries, has_error: bool) -> Markup {
    html! {
        @if entries.find_password(view).is_some() {
            label.check {
                input type="checkbox" name=(TOKEN) value=(entries.raw(TOKEN)) checked;
                span { (view.messages().vms.keep_password) }
            }
        } @else if !entries.raw(TOKEN).is_empty() && !has_error {
            p.s.warn.wrap role="status" { (view.messages().vms.password_again) }
        }
    }
}
