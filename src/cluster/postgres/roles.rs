//! What the sessions of one role learn from each other: its newest key, and whether they end soon.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bellwether_core::Moment;
use bellwether_postgres::password::{Keys, Salt};
use bytes::Bytes;
use parking_lot::Mutex;

use crate::Cluster;

/// A session is brief if it ends within this time.
const BRIEF: Duration = Duration::from_secs(1);
/// Limits the logins that a stranger's wrong passwords can cause.
const PASSWORD_TEST: Duration = Duration::from_secs(10);
/// Roles without a session that are remembered.
const MOST: usize = 1024;

#[derive(Default)]
pub(super) struct Roles(Mutex<BTreeMap<String, Arc<SharedRole>>>);

/// What repeats a login.
#[derive(Clone)]
pub enum LoginKey {
    /// It is valid for as long as the role has this salt.
    Scram(Salt, Keys),
    /// The digits of the verifier.
    Md5(String),
    /// The client's message.
    Cleartext(Bytes),
}

/// Shows no content.
impl std::fmt::Debug for LoginKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LoginKey")
    }
}

/// The key that the primary has accepted last. It is forgotten with the last session of its role.
#[derive(Debug)]
pub struct NewestKey(Arc<Mutex<LoginKey>>);

impl NewestKey {
    /// The key.
    #[must_use]
    pub fn get(&self) -> LoginKey {
        self.0.lock().clone()
    }
}

/// One role.
#[derive(Debug, Default)]
pub struct SharedRole {
    key: Mutex<Weak<Mutex<LoginKey>>>,
    habit: Mutex<Habit>,
    has_new_password: AtomicBool,
    next_password_test: Mutex<Moment>,
}

/// How the last sessions of a role have lived.
#[derive(Clone, Copy, Debug, Default)]
pub struct Habit {
    /// Brief sessions in a row.
    streak: u8,
    /// The last of them that had at most one read. From two on, reads save the primary more than their inspection costs.
    single: u8,
}

impl Habit {
    /// True if a session will probably end soon. `reads` are those so far, if it could use a replica.
    #[must_use]
    pub fn expects_end(self, age: Duration, reads: Option<u32>) -> bool {
        self.streak >= 2 && age < BRIEF && reads.is_none_or(|reads| self.single >= 2 && reads <= 1)
    }

    fn after(self, age: Duration, reads: u32) -> Self {
        match age < BRIEF {
            true => Self {
                streak: self.streak.saturating_add(1),
                single: if reads <= 1 {
                    self.single.saturating_add(1)
                } else {
                    0
                },
            },
            false => Self::default(),
        }
    }
}

impl SharedRole {
    /// Takes note of a key that the primary has just accepted.
    pub fn accepted(&self, key: &LoginKey) -> NewestKey {
        let mut known = self.key.lock();
        let shared = known
            .upgrade()
            .unwrap_or_else(|| Arc::new(Mutex::new(key.clone())));
        *shared.lock() = key.clone();
        *known = Arc::downgrade(&shared);
        self.has_new_password.store(false, Ordering::Relaxed);
        NewestKey(shared)
    }

    /// True if its newest key was [found](Cluster::check_login_keys) to be of no use.
    pub fn has_new_password(&self) -> bool {
        self.has_new_password.load(Ordering::Relaxed)
    }

    /// True if the caller may try the role's configured password at the server, which one may do every few seconds.
    pub fn take_password_test(&self, now: Moment) -> bool {
        let mut next = self.next_password_test.lock();
        let is_due = now >= *next;
        if is_due {
            *next = now.plus(PASSWORD_TEST);
        }
        is_due
    }

    /// What to expect of a new session.
    pub fn habit(&self) -> Habit {
        *self.habit.lock()
    }

    /// Takes note of a session that has ended.
    pub fn ended(&self, age: Duration, reads: u32) {
        let mut habit = self.habit.lock();
        *habit = habit.after(age, reads);
    }
}

impl Cluster {
    /// Asks the primary which roles have got a password that none of their sessions has. The caller limits the time.
    pub async fn check_login_keys(&self, now: Moment) {
        let Some(primary) = self.primary(now) else { return };
        let all = self.state.postgres.roles.0.lock().clone();
        for (name, role) in all {
            let key = role.key.lock().upgrade();
            if let Some(key) = key
                && let Ok(stored) = self.postgres_verifier(primary, &name).await
            {
                let stored = stored.unwrap_or_default();
                let is_new = match &*key.lock() {
                    LoginKey::Scram(salt, _) => Salt::of_verifier(&stored).as_ref() != Some(salt),
                    LoginKey::Md5(digits) => stored.strip_prefix("md5") != Some(digits),
                    LoginKey::Cleartext(_) => false,
                };
                role.has_new_password.store(is_new, Ordering::Relaxed);
            }
        }
    }

    /// A role that has logged in.
    #[must_use]
    pub fn postgres_role(&self, name: &str) -> Arc<SharedRole> {
        let mut all = self.state.postgres.roles.0.lock();
        if let Some(known) = all.get(name) {
            return Arc::clone(known);
        }
        if all.len() % MOST == MOST - 1 {
            all.retain(|_, role| Arc::strong_count(role) > 1);
        }
        Arc::clone(all.entry(name.to_owned()).or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_is_expected_to_end_like_those_before_it() {
        let (soon, late) = (BRIEF / 10, BRIEF * 2);
        let one = Habit::default().after(soon, 1);
        assert!(!one.expects_end(soon, Some(0)));
        let two = one.after(soon, 0);
        assert!(
            two.expects_end(soon, Some(1)),
            "nothing is prepared after its only read"
        );
        assert!(!two.expects_end(soon, Some(2)) && !two.expects_end(late, Some(0)));
        let busy = two.after(soon, 2).after(soon, 1);
        assert!(!busy.expects_end(soon, Some(0)) && busy.expects_end(soon, None));
        assert!(!two.after(late, 1).expects_end(soon, None));
    }
}
