//! Authenticated client calls: logs in with the user's password and renews the token when it
//! expires.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body_util::{BodyExt as _, Full};
use k3sup_rs_core::secret::Secret;
use tokio::sync::Mutex;
use tonic::body::Body;
use tonic::transport::Channel;
use tonic::{Code, Status};
use tower::{Service, ServiceExt as _};

use super::errors::ApiError;
use super::pb::etcdserverpb::AuthenticateRequest;
use super::pb::etcdserverpb::auth_client::AuthClient;

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Client-streaming calls, which cannot be replayed when a token turns out to have expired.
const CLIENT_STREAMING_PATHS: [&str; 2] =
    ["/etcdserverpb.Watch/Watch", "/etcdserverpb.Lease/LeaseKeepAlive"];

/// The errors after which etcd's client retries with a new token.
const STALE_TOKEN_ERRORS: [ApiError; 3] =
    [ApiError::INVALID_AUTH_TOKEN, ApiError::AUTH_OLD_REVISION, ApiError::USER_EMPTY];

/// The user on whose behalf calls are made.
#[derive(Clone, Debug)]
pub struct User {
    /// The user name.
    pub name: String,
    /// The password.
    pub password: Secret,
}

/// A channel that authenticates its calls as a user, if one is set. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Session {
    channel: Channel,
    login: Option<Arc<CachedLogin>>,
}

impl Session {
    /// Creates a session that logs in on the first call.
    pub(super) fn new(channel: Channel, user: Option<User>) -> Self {
        let login = user.map(|user| Arc::new(CachedLogin { user, token: Mutex::new(None) }));
        Self { channel, login }
    }
}

/// The token issued by the cluster, or `None` if authentication is disabled.
type Token = Option<HeaderValue>;

/// A user and the most recently issued token.
#[derive(Debug)]
struct CachedLogin {
    user: User,
    token: Mutex<Option<Token>>,
}

impl CachedLogin {
    /// Returns the cached token, or logs in if there is none or it equals `stale`.
    async fn token(&self, channel: &Channel, stale: Option<&Token>) -> Result<Token, Status> {
        let mut token = self.token.lock().await;
        match &*token {
            Some(token) if stale.is_none_or(|stale| stale != token) => Ok(token.clone()),
            _ => {
                let new_token = self.authenticate(channel).await?;
                *token = Some(new_token.clone());
                Ok(new_token)
            }
        }
    }

    /// Requests a new token.
    async fn authenticate(&self, channel: &Channel) -> Result<Token, Status> {
        let request = AuthenticateRequest {
            name: self.user.name.clone(),
            password: self.user.password.expose().to_owned(),
        };
        match AuthClient::new(channel.clone()).authenticate(request).await {
            Ok(response) => {
                let mut token = HeaderValue::try_from(response.into_inner().token)
                    .map_err(|_| Status::internal("the cluster returned an invalid token"))?;
                token.set_sensitive(true);
                Ok(Some(token))
            }
            Err(status) if is_error(&status, ApiError::AUTH_NOT_ENABLED) => Ok(None),
            Err(status) => Err(status),
        }
    }

    /// Makes a call, and retries once if its token has expired.
    async fn call(
        self: Arc<Self>,
        mut channel: Channel,
        request: Request<Body>,
    ) -> Result<Response<Body>, BoxError> {
        let token = self.token(&channel, None).await?;
        if CLIENT_STREAMING_PATHS.contains(&request.uri().path()) {
            return Ok(channel.call(with_token(request, &token)).await?);
        }
        let (parts, body) = request.into_parts();
        let body: Bytes = body.collect().await?.to_bytes();
        let request = |token: &Token| {
            let body = Body::new(Full::new(body.clone()));
            with_token(Request::from_parts(parts.clone(), body), token)
        };
        let response = channel.call(request(&token)).await?;
        if !is_stale(response.headers()) {
            return Ok(response);
        }
        let token = self.token(&channel, Some(&token)).await?;
        Ok(channel.ready().await?.call(request(&token)).await?)
    }
}

/// Adds the token to a request, as etcd's clients do.
fn with_token(mut request: Request<Body>, token: &Token) -> Request<Body> {
    if let Some(token) = token {
        request.headers_mut().insert("token", token.clone());
    }
    request
}

/// Returns whether the response is an error that a new token may fix.
fn is_stale(headers: &HeaderMap) -> bool {
    let refusal = Status::from_header_map(headers).filter(|status| status.code() != Code::Ok);
    refusal
        .is_some_and(|status| STALE_TOKEN_ERRORS.into_iter().any(|error| is_error(&status, error)))
}

fn is_error(status: &Status, error: ApiError) -> bool {
    status.code() == error.0 && status.message() == error.text()
}

impl Service<Request<Body>> for Session {
    type Response = Response<Body>;
    type Error = BoxError;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, BoxError>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.channel.poll_ready(context).map_err(Into::into)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let Some(login) = self.login.clone() else {
            let response = self.channel.call(request);
            return Box::pin(async move { Ok(response.await?) });
        };
        // Use the channel on which `poll_ready` was called.
        let next = self.channel.clone();
        let channel = std::mem::replace(&mut self.channel, next);
        Box::pin(login.call(channel, request))
    }
}
