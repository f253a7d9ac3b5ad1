//! Logging in, and requests about users and roles.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use varve_protocol::{
    AuthStatusResponse, AuthenticateRequest, AuthenticateResponse, Empty, NameRequest,
    NamesResponse, Request, RoleResponse, WireError, opcode,
};
use varve_types::{ApiError, AuthChange};

use crate::client::{Answer, Client, bare};
use crate::config::ClientConfig;
use crate::connection::NodeConnection;
use crate::error::ClientError;
use crate::reply::Joined;

impl Joined for AuthenticateResponse {}
impl Joined for AuthStatusResponse {}
impl Joined for NamesResponse {}
impl Joined for RoleResponse {}

/// A user and its password, or a token. Clones share the token of the last login, so one login is
/// enough for all connections of a client.
#[derive(Clone)]
pub struct Credentials {
    name: String,
    password: String,
    /// Empty before the first login. Locked during a login, and others wait for its token.
    token: Arc<Mutex<String>>,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "Credentials({:?})", self.name)
    }
}

impl Credentials {
    /// Creates credentials.
    pub fn new(name: impl Into<String>, password: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            password: password.into(),
            token: Arc::default(),
        }
    }

    /// Creates credentials from a token of [`Client::authenticate`], for requests in the name of the
    /// user who has it. They end with the token.
    pub fn from_token(token: impl Into<String>) -> Self {
        Self {
            name: String::new(),
            password: String::new(),
            token: Arc::new(Mutex::new(token.into())),
        }
    }

    /// Returns name and password. They are empty with a token.
    pub fn login(&self) -> (&str, &str) {
        (&self.name, &self.password)
    }

    /// Says on a new connection who uses it. The password is sent only if there is no token that
    /// the node accepts, because checking a password is expensive.
    pub(crate) async fn log_in(&self, connection: &NodeConnection) -> Result<(), ClientError> {
        let mut refused = String::new();
        loop {
            let mut token = self.token.lock().await;
            if *token == refused {
                let request = AuthenticateRequest {
                    name: self.name.clone(),
                    password: self.password.clone(),
                    token: String::new(),
                };
                *token = authenticate(connection, request).await?;
                return Ok(());
            }
            refused.clone_from(&token);
            drop(token);
            let request = AuthenticateRequest {
                token: refused.clone(),
                ..AuthenticateRequest::default()
            };
            match authenticate(connection, request).await {
                Err(ClientError::Server(error)) if is_expired(&error) && !self.name.is_empty() => {}
                done => return done.map(drop),
            }
        }
    }
}

/// Returns the token, or an empty one if the cluster checks no users.
async fn authenticate(
    connection: &NodeConnection,
    request: AuthenticateRequest,
) -> Result<String, ClientError> {
    match connection.call(&Request::Authenticate(request)).await {
        Ok(bodies) => {
            let answer: Answer<AuthenticateResponse> = connection.decode(&bodies)?;
            Ok(answer.body.token)
        }
        Err(failure) if failure.error.api() == Some(ApiError::AuthNotEnabled) => Ok(String::new()),
        Err(failure) => Err(failure.error),
    }
}

fn is_expired(error: &WireError) -> bool {
    matches!(
        error.api(),
        Some(ApiError::InvalidAuthToken | ApiError::AuthRevisionOld)
    )
}

/// Returns whether a reply says that the node does not know any more who uses the connection. It
/// has not executed the request.
pub(crate) fn is_logged_out(opcode: u8, error: &WireError) -> bool {
    match opcode {
        opcode::AUTHENTICATE => false,
        // An empty name may also be the one in the request.
        opcode::AUTH_CHANGE | opcode::USER_GET => is_expired(error),
        // Users were not checked yet when the connection was opened.
        _ => is_expired(error) || error.api() == Some(ApiError::UserNameEmpty),
    }
}

/// Returns whether the cluster refuses the client's password, so that another attempt is useless.
pub(crate) fn is_refused(error: &ClientError) -> bool {
    error.api() == Some(ApiError::AuthFailed)
}

impl Client {
    /// Logs a user in, and returns a token that any member accepts, also over HTTP. The client
    /// itself uses [`ClientConfig::credentials`].
    ///
    /// # Errors
    /// `AuthFailed` for a wrong name or password, `AuthNotEnabled`, and those
    /// [of every call](crate::ClientError#errors-of-every-call).
    pub async fn authenticate(
        &self,
        name: &str,
        password: &str,
    ) -> Result<Answer<AuthenticateResponse>, ClientError> {
        // A login concerns the whole connection, so it needs one of its own.
        let config = ClientConfig {
            credentials: None,
            sync_interval: Duration::ZERO,
            ..self.config().clone()
        };
        let request = Request::Authenticate(AuthenticateRequest {
            name: name.to_owned(),
            password: password.to_owned(),
            token: String::new(),
        });
        let other = Self::new(&self.endpoints(), config)?;
        other.call(&request).await
    }

    /// Returns whether the cluster checks users.
    ///
    /// # Errors
    /// Those [of every call](crate::ClientError#errors-of-every-call).
    pub async fn auth_status(&self) -> Result<Answer<AuthStatusResponse>, ClientError> {
        self.call(&Request::AuthStatus(Empty)).await
    }

    /// Changes users or roles.
    ///
    /// # Errors
    /// A refusal such as `UserExists`, `UserNotFound` or `RoleNotFound`, and those
    /// [of every call](crate::ClientError#errors-of-every-call).
    pub async fn change_auth(&self, change: AuthChange) -> Result<Answer<()>, ClientError> {
        self.call(&Request::AuthChange(change)).await.map(bare)
    }

    /// Lists the users.
    ///
    /// # Errors
    /// Those [of every call](crate::ClientError#errors-of-every-call).
    pub async fn users(&self) -> Result<Answer<NamesResponse>, ClientError> {
        self.call(&Request::UserList(Empty)).await
    }

    /// Lists the roles of a user.
    ///
    /// # Errors
    /// `UserNotFound`, and those [of every call](crate::ClientError#errors-of-every-call).
    pub async fn user_roles(&self, name: &str) -> Result<Answer<NamesResponse>, ClientError> {
        let name = name.to_owned();
        self.call(&Request::UserGet(NameRequest { name })).await
    }

    /// Lists the roles.
    ///
    /// # Errors
    /// Those [of every call](crate::ClientError#errors-of-every-call).
    pub async fn roles(&self) -> Result<Answer<NamesResponse>, ClientError> {
        self.call(&Request::RoleList(Empty)).await
    }

    /// Returns the permissions of a role.
    ///
    /// # Errors
    /// `RoleNotFound`, and those [of every call](crate::ClientError#errors-of-every-call).
    pub async fn role(&self, name: &str) -> Result<Answer<RoleResponse>, ClientError> {
        let name = name.to_owned();
        self.call(&Request::RoleGet(NameRequest { name })).await
    }
}
