//! Users, roles and permissions. They are replicated like keys and checked when a command is
//! applied.
//!
//! This module has no I/O and no clock: passwords arrive hashed, and the caller expires tokens. The
//! rules are those of etcd's `server/auth/store.go`.

mod change;
mod permit;
mod ranges;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use self::change::{AuthChange, Caller};
use super::types::{KeyRange, StoreError};

/// The name of the superuser and of its role.
const ROOT: &str = "root";

/// An authentication or authorization failure. Each variant maps to an etcd error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum AuthError {
    /// The user `root` does not exist.
    #[error("root user does not exist")]
    RootUserNotFound,
    /// The user `root` does not have the role `root`.
    #[error("root user does not have root role")]
    RootRoleNotGranted,
    /// The user already exists.
    #[error("user name already exists")]
    UserExists,
    /// The user name is empty.
    #[error("user name is empty")]
    UserEmpty,
    /// No such user.
    #[error("user name not found")]
    UserNotFound,
    /// The role already exists.
    #[error("role name already exists")]
    RoleExists,
    /// No such role.
    #[error("role name not found")]
    RoleNotFound,
    /// The role name is empty.
    #[error("role name is empty")]
    RoleEmpty,
    /// The user does not exist or the password is wrong.
    #[error("authentication failed, invalid user ID or password")]
    Failed,
    /// The user has no password to log in with.
    #[error("authentication failed, password was given for no password user")]
    NoPassword,
    /// The user lacks the required permission.
    #[error("permission denied")]
    Denied,
    /// The user does not have the role.
    #[error("role is not granted to the user")]
    RoleNotGranted,
    /// The role does not have the permission.
    #[error("permission is not granted to the role")]
    PermissionNotGranted,
    /// The change would leave the cluster without root, or the range is invalid.
    #[error("invalid auth management")]
    Management,
    /// Authentication is disabled.
    #[error("authentication is not enabled")]
    NotEnabled,
    /// Users or roles were changed since the client logged in.
    #[error("revision of auth store is old")]
    OldRevision,
}

/// The kind of access that a permission grants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Access {
    /// Reading and watching.
    Read,
    /// Writing and deleting.
    Write,
    /// Reading and writing.
    ReadWrite,
}

/// The access that a role grants to a key range.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Permission {
    /// The kind of access.
    pub access: Access,
    /// The keys that the permission covers.
    pub range: KeyRange,
}

/// A user.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// The bcrypt hash of the password, or `None` if the user can authenticate only with a
    /// certificate.
    pub password: Option<String>,
    /// Granted roles.
    pub roles: BTreeSet<String>,
}

impl std::fmt::Debug for User {
    /// Omits the hash, which must not be logged.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("User").field("roles", &self.roles).finish_non_exhaustive()
    }
}

impl User {
    fn is_root(&self) -> bool {
        self.roles.contains(ROOT)
    }
}

/// The SHA-256 hash of a token issued at login.
pub type TokenHash = [u8; 32];

/// The replicated authentication state. Only the serialized fields are stored in checkpoints and
/// snapshots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Auth {
    /// Whether authentication is enabled.
    pub enabled: bool,
    /// The auth revision, incremented by each change.
    pub revision: u64,
    /// The users, by name.
    pub users: BTreeMap<String, User>,
    /// The permissions of each role, sorted by key.
    pub roles: BTreeMap<String, Vec<Permission>>,
    /// The user of each token. Tokens are short-lived and do not survive a restart.
    #[serde(skip)]
    tokens: BTreeMap<TokenHash, String>,
}

impl Default for Auth {
    /// Returns a state with no users and authentication disabled.
    fn default() -> Self {
        Self {
            enabled: false,
            revision: 1,
            users: BTreeMap::new(),
            roles: BTreeMap::new(),
            tokens: BTreeMap::new(),
        }
    }
}

/// The format version, stored as the first byte of an encoded [`Auth`].
const VERSION: u8 = 1;

impl Auth {
    /// Encodes the state for a checkpoint or snapshot.
    pub(crate) fn encode(&self) -> Option<Bytes> {
        let out = postcard::serialize_with_flavor(self, vec![VERSION]).ok()?;
        Some(Bytes::from(out))
    }

    /// Decodes the output of [`Self::encode`].
    pub(crate) fn decode(input: &[u8]) -> Option<Self> {
        let (version, rest) = input.split_first()?;
        if *version != VERSION {
            return None;
        }
        postcard::from_bytes_exact(rest).ok()
    }

    /// Applies a change and returns whether it modified anything.
    pub(crate) fn apply(&mut self, change: AuthChange) -> Result<bool, AuthError> {
        let changed = match change {
            AuthChange::Enable => return self.enable(),
            AuthChange::Login { user, token } => {
                self.login(user, token)?;
                return Ok(false);
            }
            AuthChange::Disable if !self.enabled => false,
            AuthChange::Disable => {
                self.enabled = false;
                self.tokens.clear();
                true
            }
            AuthChange::UserAdd { name, password } => self.user_add(name, password)?,
            AuthChange::UserDelete { name } => self.user_delete(&name)?,
            AuthChange::UserPassword { name, password } => self.user_password(&name, password)?,
            AuthChange::UserGrant { name, role } => self.user_grant(&name, role)?,
            AuthChange::UserRevoke { name, role } => self.user_revoke(&name, &role)?,
            AuthChange::RoleAdd { name } => self.role_add(name)?,
            AuthChange::RoleDelete { name } => self.role_delete(&name)?,
            AuthChange::RoleGrant { name, permission } => self.role_grant(&name, permission)?,
            AuthChange::RoleRevoke { name, range } => self.role_revoke(&name, &range)?,
        };
        self.revision += u64::from(changed);
        Ok(changed)
    }

    fn enable(&mut self) -> Result<bool, AuthError> {
        if self.enabled {
            return Ok(false);
        }
        let root = self.users.get(ROOT).ok_or(AuthError::RootUserNotFound)?;
        if !root.is_root() {
            return Err(AuthError::RootRoleNotGranted);
        }
        self.enabled = true;
        Ok(true)
    }

    /// Registers a token. The proposer has already verified the password.
    fn login(&mut self, user: String, token: TokenHash) -> Result<(), AuthError> {
        if !self.enabled {
            return Err(AuthError::NotEnabled);
        }
        let account = self.users.get(&user).ok_or(AuthError::Failed)?;
        if account.password.is_none() {
            return Err(AuthError::NoPassword);
        }
        self.tokens.insert(token, user);
        Ok(())
    }

    fn user_add(&mut self, name: String, password: Option<String>) -> Result<bool, AuthError> {
        if name.is_empty() {
            return Err(AuthError::UserEmpty);
        }
        if self.users.contains_key(&name) {
            return Err(AuthError::UserExists);
        }
        self.users.insert(name, User { password, roles: BTreeSet::new() });
        Ok(true)
    }

    fn user_delete(&mut self, name: &str) -> Result<bool, AuthError> {
        if self.enabled && name == ROOT {
            return Err(AuthError::Management);
        }
        self.users.remove(name).ok_or(AuthError::UserNotFound)?;
        self.invalidate_user_tokens(name);
        Ok(true)
    }

    fn user_password(&mut self, name: &str, password: String) -> Result<bool, AuthError> {
        let user = self.users.get_mut(name).ok_or(AuthError::UserNotFound)?;
        if user.password.is_some() {
            user.password = Some(password);
        }
        self.invalidate_user_tokens(name);
        Ok(true)
    }

    fn user_grant(&mut self, name: &str, role: String) -> Result<bool, AuthError> {
        let user = self.users.get_mut(name).ok_or(AuthError::UserNotFound)?;
        if role != ROOT && !self.roles.contains_key(&role) {
            return Err(AuthError::RoleNotFound);
        }
        Ok(user.roles.insert(role))
    }

    fn user_revoke(&mut self, name: &str, role: &str) -> Result<bool, AuthError> {
        if self.enabled && name == ROOT && role == ROOT {
            return Err(AuthError::Management);
        }
        let user = self.users.get_mut(name).ok_or(AuthError::UserNotFound)?;
        if user.roles.remove(role) { Ok(true) } else { Err(AuthError::RoleNotGranted) }
    }

    fn role_add(&mut self, name: String) -> Result<bool, AuthError> {
        if name.is_empty() {
            return Err(AuthError::RoleEmpty);
        }
        if self.roles.contains_key(&name) {
            return Err(AuthError::RoleExists);
        }
        self.roles.insert(name, Vec::new());
        Ok(true)
    }

    fn role_delete(&mut self, name: &str) -> Result<bool, AuthError> {
        if self.enabled && name == ROOT {
            return Err(AuthError::Management);
        }
        self.roles.remove(name).ok_or(AuthError::RoleNotFound)?;
        for user in self.users.values_mut() {
            user.roles.remove(name);
        }
        Ok(true)
    }

    fn role_grant(&mut self, name: &str, permission: Permission) -> Result<bool, AuthError> {
        if !ranges::is_valid(&permission.range) {
            return Err(AuthError::Management);
        }
        let permissions = self.roles.get_mut(name).ok_or(AuthError::RoleNotFound)?;
        let existing = permissions.iter_mut().find(|granted| granted.range == permission.range);
        if let Some(granted) = existing {
            granted.access = permission.access;
        } else {
            let key = &permission.range.key;
            let index = permissions.partition_point(|granted| granted.range.key <= *key);
            permissions.insert(index, permission);
        }
        Ok(true)
    }

    fn role_revoke(&mut self, name: &str, range: &KeyRange) -> Result<bool, AuthError> {
        let permissions = self.roles.get_mut(name).ok_or(AuthError::RoleNotFound)?;
        let previous_len = permissions.len();
        permissions.retain(|granted| granted.range != *range);
        if permissions.len() < previous_len {
            Ok(true)
        } else {
            Err(AuthError::PermissionNotGranted)
        }
    }

    fn invalidate_user_tokens(&mut self, name: &str) {
        self.tokens.retain(|_, user| user != name);
    }

    /// Returns the user that a token belongs to.
    pub(crate) fn token_user(&self, token: &TokenHash) -> Option<&str> {
        self.tokens.get(token).map(String::as_str)
    }

    /// Returns the hashes of all tokens.
    pub(crate) fn tokens(&self) -> impl Iterator<Item = &TokenHash> {
        self.tokens.keys()
    }

    /// Invalidates a token on this member.
    pub(crate) fn forget_token(&mut self, token: &TokenHash) {
        self.tokens.remove(token);
    }

    /// Returns a user's bcrypt password hash and the current auth revision.
    pub(crate) fn password_hash(&self, user: &str) -> Result<(String, u64), AuthError> {
        if !self.enabled {
            return Err(AuthError::NotEnabled);
        }
        let user = self.users.get(user).ok_or(AuthError::Failed)?;
        let hash = user.password.clone().ok_or(AuthError::NoPassword)?;
        Ok((hash, self.revision))
    }
}

impl From<AuthError> for StoreError {
    fn from(error: AuthError) -> Self {
        Self::Auth(error)
    }
}
