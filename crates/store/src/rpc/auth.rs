//! The Auth service: users, roles and permissions.

use std::time::SystemTime;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use tonic::{Code, Request, Response, Status};

use super::caller::{TokenProvider, token_hash, with_caller};
use super::convert;
use super::errors::ApiError;
use super::member::{Member, ServedBy};
use super::metrics::Rpc;
use super::pb::etcdserverpb as pb;
use crate::store::auth::{Auth, AuthError};
use crate::store::types::{AuthChange, Caller, Command, KeyRange};

/// The number of random letters that precede the log index in a token.
const TOKEN_LETTERS: usize = 16;

/// The Auth service of a member.
#[derive(Clone)]
pub(crate) struct AuthService(pub(crate) Member);

type Header = Option<pb::ResponseHeader>;

impl AuthService {
    /// Proposes the change in a request and returns the response header.
    async fn change<T>(
        &self,
        rpc: Rpc,
        request: Request<T>,
        build_change: impl FnOnce(T) -> Result<AuthChange, ApiError>,
    ) -> Result<Header, Status> {
        let result = async {
            self.0.admit(request.metadata(), ServedBy::Voters)?;
            let caller = self.0.caller(&request).await?;
            let change = build_change(request.into_inner())?;
            self.0.propose(with_caller(caller, Command::Auth(change))).await?;
            Ok::<_, ApiError>(Some(self.0.current_header()))
        };
        let result = result.await;
        self.0.metrics.handled(rpc, result.as_ref().map_or_else(|error| error.0, |_| Code::Ok));
        Ok(result?)
    }

    /// Serves a read request after this member has applied all earlier changes, which `barrier`
    /// waits for.
    async fn read<T, A>(
        &self,
        rpc: Rpc,
        request: Request<T>,
        read: impl FnOnce(&Auth, Option<&Caller>, T) -> Result<A, AuthError>,
    ) -> Result<(Header, A), Status> {
        let response = async {
            self.0.admit(request.metadata(), ServedBy::Voters)?;
            self.0.barrier().await?;
            let caller = self.0.caller(&request).await?;
            let request = request.into_inner();
            let value = self.0.state.with_auth(|auth, _| read(auth, caller.as_ref(), request))?;
            Ok::<_, ApiError>((Some(self.0.current_header()), value))
        };
        let response = response.await;
        self.0.metrics.handled(rpc, response.as_ref().map_or_else(|error| error.0, |_| Code::Ok));
        Ok(response?)
    }

    /// Computes the bcrypt hash of a password on a blocking thread, since hashing is slow by
    /// design.
    async fn hash_password(&self, password: String) -> Result<String, Status> {
        let cost = self.0.login.bcrypt_cost;
        let hash = tokio::task::spawn_blocking(move || bcrypt::non_truncating_hash(password, cost));
        let hash = hash.await.map_err(|_| ApiError::STOPPED)?;
        hash.map_err(|error| Status::unknown(format!("bcrypt: {error}")))
    }

    /// Verifies a password and returns a token. The password never leaves this function.
    async fn login(&self, name: String, password: String) -> Result<String, ApiError> {
        self.0.barrier().await?;
        loop {
            let (hash, revision) = self.0.state.with_auth(|auth, _| auth.password_hash(&name))?;
            let candidate = password.clone();
            let check = move || bcrypt::non_truncating_verify(candidate, &hash).unwrap_or(false);
            let matches = tokio::task::spawn_blocking(check).await;
            if !matches.map_err(|_| ApiError::STOPPED)? {
                tracing::warn!(user = name, "login failed: wrong password");
                return Err(AuthError::Failed.into());
            }
            let token = match &self.0.tokens {
                TokenProvider::Simple => self.issue_simple_token(&name).await?,
                TokenProvider::Signed(jwt) => jwt.issue(&name, revision, SystemTime::now())?,
                TokenProvider::None => return Err(AuthError::Failed.into()),
            };
            // The password may have been changed while it was checked.
            if self.0.state.with_auth(|auth, _| auth.revision) == revision {
                return Ok(token);
            }
        }
    }

    /// Issues a simple token and replicates it to all members.
    async fn issue_simple_token(&self, user: &str) -> Result<String, ApiError> {
        let letters: String = (0..TOKEN_LETTERS).map(|_| random_letter()).collect();
        let login = AuthChange::Login { user: user.to_owned(), token: token_hash(&letters) };
        let applied = self.0.consensus.propose(Command::Auth(login)).await?;
        applied.outcome?;
        Ok(format!("{letters}.{}", applied.index))
    }
}

/// Decodes a base64 bcrypt hash computed by the client. An empty or invalid hash matches no
/// password (etcd `server/auth/store.go`, `selectPassword`).
fn decode_password_hash(base64: &str) -> Result<String, AuthError> {
    let hash = BASE64_STANDARD.decode(base64).map_err(|_| AuthError::NoPassword)?;
    Ok(String::from_utf8(hash).unwrap_or_default())
}

/// Returns a random letter for a token.
fn random_letter() -> char {
    const LETTERS: &[u8; 52] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
    LETTERS.get(rand::random_range(0..LETTERS.len())).map_or('a', |letter| char::from(*letter))
}

#[tonic::async_trait]
impl pb::auth_server::Auth for AuthService {
    async fn auth_enable(
        &self,
        request: Request<pb::AuthEnableRequest>,
    ) -> Result<Response<pb::AuthEnableResponse>, Status> {
        let header = self.change(Rpc::AuthEnable, request, |_| Ok(AuthChange::Enable)).await?;
        Ok(Response::new(pb::AuthEnableResponse { header }))
    }

    async fn auth_disable(
        &self,
        request: Request<pb::AuthDisableRequest>,
    ) -> Result<Response<pb::AuthDisableResponse>, Status> {
        let header = self.change(Rpc::AuthDisable, request, |_| Ok(AuthChange::Disable)).await?;
        Ok(Response::new(pb::AuthDisableResponse { header }))
    }

    async fn auth_status(
        &self,
        request: Request<pb::AuthStatusRequest>,
    ) -> Result<Response<pb::AuthStatusResponse>, Status> {
        let read = |auth: &Auth, caller: Option<&Caller>, _| {
            auth.permit_admin(caller)?;
            Ok((auth.enabled, auth.revision))
        };
        let (header, (enabled, auth_revision)) = self.read(Rpc::AuthStatus, request, read).await?;
        Ok(Response::new(pb::AuthStatusResponse { header, enabled, auth_revision }))
    }

    async fn authenticate(
        &self,
        request: Request<pb::AuthenticateRequest>,
    ) -> Result<Response<pb::AuthenticateResponse>, Status> {
        let response = async {
            self.0.admit(request.metadata(), ServedBy::Voters)?;
            let pb::AuthenticateRequest { name, password } = request.into_inner();
            let token = self.login(name, password).await?;
            let header = Some(self.0.current_header());
            Ok::<_, ApiError>(pb::AuthenticateResponse { header, token })
        };
        self.0.respond(Rpc::Authenticate, response.await)
    }

    async fn user_add(
        &self,
        mut request: Request<pb::AuthUserAddRequest>,
    ) -> Result<Response<pb::AuthUserAddResponse>, Status> {
        let plaintext = std::mem::take(&mut request.get_mut().password);
        let no_password = request.get_ref().options.is_some_and(|options| options.no_password);
        let password = if no_password { None } else { Some(self.hash_password(plaintext).await?) };
        let build_change =
            |user: pb::AuthUserAddRequest| Ok(AuthChange::UserAdd { name: user.name, password });
        let header = self.change(Rpc::UserAdd, request, build_change).await?;
        Ok(Response::new(pb::AuthUserAddResponse { header }))
    }

    async fn user_get(
        &self,
        request: Request<pb::AuthUserGetRequest>,
    ) -> Result<Response<pb::AuthUserGetResponse>, Status> {
        let read = |auth: &Auth, caller: Option<&Caller>, user: pb::AuthUserGetRequest| {
            if caller.is_none_or(|caller| caller.user != user.name) {
                auth.permit_admin(caller)?;
            }
            let user = auth.users.get(&user.name).ok_or(AuthError::UserNotFound)?;
            Ok(user.roles.iter().cloned().collect())
        };
        let (header, roles) = self.read(Rpc::UserGet, request, read).await?;
        Ok(Response::new(pb::AuthUserGetResponse { header, roles }))
    }

    async fn user_list(
        &self,
        request: Request<pb::AuthUserListRequest>,
    ) -> Result<Response<pb::AuthUserListResponse>, Status> {
        let read = |auth: &Auth, caller: Option<&Caller>, _| {
            auth.permit_admin(caller)?;
            Ok(auth.users.keys().cloned().collect())
        };
        let (header, users) = self.read(Rpc::UserList, request, read).await?;
        Ok(Response::new(pb::AuthUserListResponse { header, users }))
    }

    async fn user_delete(
        &self,
        request: Request<pb::AuthUserDeleteRequest>,
    ) -> Result<Response<pb::AuthUserDeleteResponse>, Status> {
        let build_change =
            |user: pb::AuthUserDeleteRequest| Ok(AuthChange::UserDelete { name: user.name });
        let header = self.change(Rpc::UserDelete, request, build_change).await?;
        Ok(Response::new(pb::AuthUserDeleteResponse { header }))
    }

    async fn user_change_password(
        &self,
        mut request: Request<pb::AuthUserChangePasswordRequest>,
    ) -> Result<Response<pb::AuthUserChangePasswordResponse>, Status> {
        let plaintext = std::mem::take(&mut request.get_mut().password);
        let hashed =
            if plaintext.is_empty() { None } else { Some(self.hash_password(plaintext).await?) };
        let build_change = |user: pb::AuthUserChangePasswordRequest| {
            let password =
                hashed.map_or_else(|| decode_password_hash(&user.hashed_password), Ok)?;
            Ok(AuthChange::UserPassword { name: user.name, password })
        };
        let header = self.change(Rpc::UserChangePassword, request, build_change).await?;
        Ok(Response::new(pb::AuthUserChangePasswordResponse { header }))
    }

    async fn user_grant_role(
        &self,
        request: Request<pb::AuthUserGrantRoleRequest>,
    ) -> Result<Response<pb::AuthUserGrantRoleResponse>, Status> {
        let build_change = |grant: pb::AuthUserGrantRoleRequest| {
            Ok(AuthChange::UserGrant { name: grant.user, role: grant.role })
        };
        let header = self.change(Rpc::UserGrantRole, request, build_change).await?;
        Ok(Response::new(pb::AuthUserGrantRoleResponse { header }))
    }

    async fn user_revoke_role(
        &self,
        request: Request<pb::AuthUserRevokeRoleRequest>,
    ) -> Result<Response<pb::AuthUserRevokeRoleResponse>, Status> {
        let build_change = |grant: pb::AuthUserRevokeRoleRequest| {
            Ok(AuthChange::UserRevoke { name: grant.name, role: grant.role })
        };
        let header = self.change(Rpc::UserRevokeRole, request, build_change).await?;
        Ok(Response::new(pb::AuthUserRevokeRoleResponse { header }))
    }

    async fn role_add(
        &self,
        request: Request<pb::AuthRoleAddRequest>,
    ) -> Result<Response<pb::AuthRoleAddResponse>, Status> {
        let build_change =
            |role: pb::AuthRoleAddRequest| Ok(AuthChange::RoleAdd { name: role.name });
        let header = self.change(Rpc::RoleAdd, request, build_change).await?;
        Ok(Response::new(pb::AuthRoleAddResponse { header }))
    }

    async fn role_get(
        &self,
        request: Request<pb::AuthRoleGetRequest>,
    ) -> Result<Response<pb::AuthRoleGetResponse>, Status> {
        let read = |auth: &Auth, caller: Option<&Caller>, role: pb::AuthRoleGetRequest| {
            let user = caller.and_then(|caller| auth.users.get(&caller.user));
            if user.is_none_or(|user| !user.roles.contains(&role.role)) {
                auth.permit_admin(caller)?;
            }
            let permissions = auth.roles.get(&role.role).ok_or(AuthError::RoleNotFound)?;
            Ok(permissions.iter().map(convert::permission_message).collect())
        };
        let (header, perm) = self.read(Rpc::RoleGet, request, read).await?;
        Ok(Response::new(pb::AuthRoleGetResponse { header, perm }))
    }

    async fn role_list(
        &self,
        request: Request<pb::AuthRoleListRequest>,
    ) -> Result<Response<pb::AuthRoleListResponse>, Status> {
        let read = |auth: &Auth, caller: Option<&Caller>, _| {
            auth.permit_admin(caller)?;
            Ok(auth.roles.keys().cloned().collect())
        };
        let (header, roles) = self.read(Rpc::RoleList, request, read).await?;
        Ok(Response::new(pb::AuthRoleListResponse { header, roles }))
    }

    async fn role_delete(
        &self,
        request: Request<pb::AuthRoleDeleteRequest>,
    ) -> Result<Response<pb::AuthRoleDeleteResponse>, Status> {
        let build_change =
            |role: pb::AuthRoleDeleteRequest| Ok(AuthChange::RoleDelete { name: role.role });
        let header = self.change(Rpc::RoleDelete, request, build_change).await?;
        Ok(Response::new(pb::AuthRoleDeleteResponse { header }))
    }

    async fn role_grant_permission(
        &self,
        request: Request<pb::AuthRoleGrantPermissionRequest>,
    ) -> Result<Response<pb::AuthRoleGrantPermissionResponse>, Status> {
        let build_change = |role: pb::AuthRoleGrantPermissionRequest| {
            let requested = role.perm.ok_or(ApiError::PERMISSION_NOT_GIVEN)?;
            let permission = convert::permission(requested).ok_or(AuthError::Management)?;
            Ok(AuthChange::RoleGrant { name: role.name, permission })
        };
        let header = self.change(Rpc::RoleGrantPermission, request, build_change).await?;
        Ok(Response::new(pb::AuthRoleGrantPermissionResponse { header }))
    }

    async fn role_revoke_permission(
        &self,
        request: Request<pb::AuthRoleRevokePermissionRequest>,
    ) -> Result<Response<pb::AuthRoleRevokePermissionResponse>, Status> {
        let build_change = |role: pb::AuthRoleRevokePermissionRequest| {
            let range = KeyRange { key: role.key, end: role.range_end };
            Ok(AuthChange::RoleRevoke { name: role.role, range })
        };
        let header = self.change(Rpc::RoleRevokePermission, request, build_change).await?;
        Ok(Response::new(pb::AuthRoleRevokePermissionResponse { header }))
    }
}
