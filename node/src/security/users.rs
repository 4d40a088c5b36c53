//! Checks passwords and tokens.
//!
//! Unauthenticated clients must not be able to overload the node with slow hashes. So only one slow hash is computed at a
//! time, on a separate thread. Once a user's correct password is known, that user's logins need no slow hash.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{sync::Semaphore, time::sleep};
use wiber_broker::{
    platform::runtime,
    rights::{Rights, User},
};
use wiber_net::tls::Credentials;
use wiber_protocol::config::UserEntry;

/// If any password has a slow hash, a refusal takes at least this long.
const REFUSAL_TIME: Duration = Duration::from_millis(500);
/// Maximum number of tokens with a slow hash. A token does not name its user, so a first login may have to try all
/// these hashes. That must fit into the clients' timeout of two seconds.
const MAX_SLOW_TOKENS: usize = 3;

/// What a client has sent to log in.
pub(crate) enum Login {
    None,
    /// `None` if the name or the password was malformed.
    Password(Option<Credentials>),
    Token(String),
}

pub(super) struct Users {
    accounts: Vec<Arc<Account>>,
    turn: Arc<Semaphore>,
}

/// One of a user's passwords, with the user's rights. Reloading the configuration keeps this account if neither has
/// changed.
pub(super) struct Account {
    user: Arc<User>,
    entry: UserEntry,
    /// Caches a fast hash of the correct password. `wrong` caches a fast hash of the last wrong password. The hashes
    /// are compared in constant time.
    right: OnceLock<blake3::Hash>,
    wrong: Mutex<Option<blake3::Hash>>,
    /// Makes one user's login attempts run one at a time. So they delay other users by at most one slow password hash.
    turn: Semaphore,
}

impl Account {
    pub(super) fn rights(&self) -> Rights {
        Rights::Of(self.user.clone())
    }

    fn is_slow(&self) -> bool {
        !self.entry.password_hash.starts_with("sha256:")
    }

    /// Returns whether the password is correct, or `None` if finding out requires a slow hash.
    fn cached_password_check(&self, credentials: &Credentials) -> Option<bool> {
        if !self.is_slow() {
            return Some(credentials.has_hash(&self.entry.password_hash));
        }
        let hash = quick_hash(credentials);
        self.right
            .get()
            .map(|right| *right == hash)
            .or((*self.wrong.lock() == Some(hash)).then_some(false))
    }

    /// Computes the slow hash. Blocks.
    fn verify(&self, credentials: &Credentials) -> bool {
        let is_right = credentials.has_hash(&self.entry.password_hash);
        if is_right {
            self.right.get_or_init(|| quick_hash(credentials));
        } else {
            *self.wrong.lock() = Some(quick_hash(credentials));
        }
        is_right
    }
}

fn quick_hash(credentials: &Credentials) -> blake3::Hash {
    blake3::hash(credentials.password_hash().as_bytes())
}

impl Users {
    pub(super) fn new(entries: &[UserEntry], before: Option<&Self>) -> anyhow::Result<Self> {
        let account = |entry: UserEntry| {
            if let Some(kept) =
                before.and_then(|before| before.accounts.iter().find(|account| account.entry == entry))
            {
                return Ok(kept.clone());
            }
            Ok(Arc::new(Account {
                user: User::new(&entry)?.into(),
                entry,
                right: OnceLock::new(),
                wrong: Mutex::default(),
                turn: Semaphore::new(1),
            }))
        };
        let passwords = entries.iter().flat_map(|entry| {
            let hashes = [&entry.password_hash]
                .into_iter()
                .chain(&entry.next_password_hash);
            hashes.map(|hash| UserEntry {
                password_hash: hash.clone(),
                next_password_hash: None,
                ..entry.clone()
            })
        });
        let accounts = passwords.map(account).collect::<anyhow::Result<Vec<_>>>()?;
        let slow_tokens = accounts
            .iter()
            .filter(|account| account.entry.token && account.is_slow());
        let names: std::collections::BTreeSet<_> = slow_tokens.map(|account| &account.user.name).collect();
        anyhow::ensure!(
            names.len() <= MAX_SLOW_TOKENS,
            "at most {MAX_SLOW_TOKENS} users with `token: true` can have a password of your own choice; make the others with \
             `wiber certs --user NAME`, without --password-stdin"
        );
        Ok(Self {
            accounts,
            turn: before.map_or_else(|| Arc::new(Semaphore::new(1)), |before| before.turn.clone()),
        })
    }

    pub(super) fn find_account(&self, name: &str) -> Option<Arc<Account>> {
        self.accounts
            .iter()
            .find(|account| account.user.name == name)
            .cloned()
    }

    pub(super) fn has_account(&self, account: &Arc<Account>) -> bool {
        self.accounts.iter().any(|known| Arc::ptr_eq(known, account))
    }

    /// Returns the account that `login` matches, or `None` if the login is wrong.
    pub(super) async fn log_in(&self, login: &Login) -> Option<Arc<Account>> {
        let refusal = sleep(REFUSAL_TIME);
        let attempts = self.accounts.iter().filter_map(|account| match login {
            Login::Password(Some(credentials)) if credentials.user() == account.user.name => {
                Some((account, credentials.clone()))
            }
            Login::Token(token) if account.entry.token => {
                Some((account, Credentials::new(&account.user.name, token).ok()?))
            }
            _ => None,
        });
        let mut attempts: Vec<_> = attempts.collect();
        attempts.sort_by_cached_key(|(account, credentials)| {
            account.cached_password_check(credentials).is_none()
        });
        for (account, credentials) in attempts {
            if self.verify_password(account, credentials).await? {
                return Some(account.clone());
            }
        }
        if self.accounts.iter().any(|account| account.is_slow()) {
            refusal.await;
        }
        None
    }

    /// Returns whether `credentials` are correct for `account`. Returns `None` if the node stops.
    async fn verify_password(&self, account: &Arc<Account>, credentials: Credentials) -> Option<bool> {
        let _own_turn = account.turn.acquire().await.ok()?;
        if let Some(is_right) = account.cached_password_check(&credentials) {
            return Some(is_right);
        }
        let (account, turn) = (account.clone(), self.turn.clone().acquire_owned().await.ok()?);
        // Move the permit to the hashing thread, because the hashing continues even if the client disconnects.
        let (is_right, _) = runtime::blocking(move || (account.verify(&credentials), turn))
            .await
            .ok()?;
        Some(is_right)
    }
}
