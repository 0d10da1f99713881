//! The types that describe callers and changes to users, roles and permissions.

use serde::{Deserialize, Serialize};

use super::{Permission, TokenHash};
use crate::store::types::KeyRange;

/// The authenticated user behind a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Caller {
    /// The user's name.
    pub user: String,
    /// The auth revision at which the user authenticated.
    pub revision: u64,
}

/// A change to users, roles or permissions. Passwords are bcrypt hashes, and tokens are SHA-256
/// hashes.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AuthChange {
    /// Enables authentication.
    Enable,
    /// Disables authentication.
    Disable,
    /// Issues a token to a user whose password was verified.
    Login {
        /// The user's name.
        user: String,
        /// The hash of the token.
        token: TokenHash,
    },
    /// Adds a user.
    UserAdd {
        /// The user's name.
        name: String,
        /// The password hash, if the user has a password.
        password: Option<String>,
    },
    /// Deletes a user.
    UserDelete {
        /// The user's name.
        name: String,
    },
    /// Changes a user's password.
    UserPassword {
        /// The user's name.
        name: String,
        /// The hash of the new password.
        password: String,
    },
    /// Grants a role to a user.
    UserGrant {
        /// The user's name.
        name: String,
        /// The role's name.
        role: String,
    },
    /// Revokes a role from a user.
    UserRevoke {
        /// The user's name.
        name: String,
        /// The role's name.
        role: String,
    },
    /// Adds a role.
    RoleAdd {
        /// The role's name.
        name: String,
    },
    /// Deletes a role.
    RoleDelete {
        /// The role's name.
        name: String,
    },
    /// Grants a permission to a role, replacing any permission for the same range.
    RoleGrant {
        /// The role's name.
        name: String,
        /// The permission.
        permission: Permission,
    },
    /// Revokes a role's permission for a range.
    RoleRevoke {
        /// The role's name.
        name: String,
        /// The range.
        range: KeyRange,
    },
}

impl std::fmt::Debug for AuthChange {
    /// Omits the hashes, which must not be logged.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let name = match self {
            Self::Enable => return f.write_str("Enable"),
            Self::Disable => return f.write_str("Disable"),
            Self::RoleGrant { name, permission } => {
                return write!(f, "RoleGrant({name:?}, {permission:?})");
            }
            Self::RoleRevoke { name, range } => {
                return write!(f, "RoleRevoke({name:?}, {range:?})");
            }
            Self::UserGrant { name, role } => return write!(f, "UserGrant({name:?}, {role:?})"),
            Self::UserRevoke { name, role } => return write!(f, "UserRevoke({name:?}, {role:?})"),
            Self::Login { user, .. } => return write!(f, "Login({user:?})"),
            Self::UserAdd { name, .. } => ("UserAdd", name),
            Self::UserDelete { name } => ("UserDelete", name),
            Self::UserPassword { name, .. } => ("UserPassword", name),
            Self::RoleAdd { name } => ("RoleAdd", name),
            Self::RoleDelete { name } => ("RoleDelete", name),
        };
        write!(f, "{}({:?})", name.0, name.1)
    }
}
