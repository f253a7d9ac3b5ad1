//! Requests about users and roles: logins, changes and queries.

use varve_protocol::{
    AuthStatusResponse, AuthenticateRequest, AuthenticateResponse, Empty, ErrorCode, NameRequest,
    NamesResponse, Request, RoleResponse, WireError,
};
use varve_raft::{Auth, ROOT};
use varve_types::{ApiError, AuthChange, Caller, Command, MAX_LONG_KEY_BYTES, Rule, opcode};

use super::{Answer, Credentials, Guarded, Service};
use crate::config::MAX_USER_BYTES;
use crate::login::random_bytes;

impl Service {
    /// Returns the user that a request names, and a token for it.
    pub(super) async fn authenticate(
        &self,
        request: &AuthenticateRequest,
    ) -> Result<(Caller, AuthenticateResponse), WireError> {
        let token = Credentials::Token(request.token.clone());
        token.await_enabling(self).await;
        let (caller, token) = match &*request.token {
            "" => {
                let caller = self.user_with(&request.name, &request.password).await?;
                let auth = self.node.auth();
                (self.login.tokens).issue(self.token_scope(&auth, true), &caller)?
            }
            _ if !self.node.auth().is_enabled() => return Err(ApiError::AuthNotEnabled.into()),
            token => (self.user_of(token).await?, token.to_owned()),
        };
        Ok((caller, AuthenticateResponse { token }))
    }
}

impl Guarded {
    /// Changes users or roles. The Raft log receives hashes instead of passwords.
    pub(crate) async fn change_auth(&self, mut change: AuthChange) -> Answer<Empty> {
        match &mut change {
            AuthChange::Enable { secret } => *secret = new_token_key()?,
            // An empty password is not hashed. Such a user can authenticate only by certificate.
            AuthChange::AddUser { password, .. } | AuthChange::ChangePassword { password, .. }
                if !password.is_empty() =>
            {
                *password = self.login.passwords.hash(password).await?;
            }
            _ => {}
        }
        self.write_auth(change).await
    }

    /// Enables authentication, and lets anonymous requests to `/v2` run as the user `guest`.
    pub(crate) async fn enable_auth_with_guests(&self) -> Answer<Empty> {
        self.await_first_agreement().await?;
        let key = new_token_key()?;
        let enable = Command::Auth(AuthChange::Enable {
            secret: key.clone(),
        });
        let version = self.node.members().cluster_version();
        let allow = (opcode::ALLOW_GUESTS, &key[..]);
        let allow = version.has(Rule::ExplicitGuests).then_some(allow);
        let written = self.write_before(&enable, allow).await?;
        Ok((written.header, Empty))
    }

    /// Changes users or roles. A password is given by its hash.
    pub(crate) async fn write_auth(&self, change: AuthChange) -> Answer<Empty> {
        if let AuthChange::AddUser { name, .. } | AuthChange::AddRole { name } = &change
            && name.len() > MAX_USER_BYTES
        {
            let text = format!("the name has more than {MAX_USER_BYTES} bytes");
            return Err(WireError::new(ErrorCode::MalformedBody, text));
        }
        if let AuthChange::GrantPermission { permission, .. } = &change
            && permission.key.len().max(permission.range_end.len()) > MAX_LONG_KEY_BYTES
        {
            return Err(super::too_long("key", MAX_LONG_KEY_BYTES));
        }
        self.await_first_agreement().await?;
        let ends_tokens =
            matches!(&change, AuthChange::ChangePassword { name, .. } if name == ROOT);
        let change = Command::Auth(change);
        let written = if ends_tokens {
            let key = new_token_key()?;
            self.write_before(&change, Some((opcode::TOKEN_KEY, &key)))
                .await?
        } else {
            self.write(&change).await?
        };
        Ok((written.header, Empty))
    }

    /// Answers a query about users and roles from a state that includes every acknowledged change.
    async fn read_auth<T>(
        &self,
        request: Request<'_>,
        answer: impl FnOnce(&Auth) -> Result<T, ApiError>,
    ) -> Answer<T> {
        // A role can hold the cluster version, and its reader must not see the version of the founding.
        self.await_first_agreement().await?;
        (self.read_short(&request, |_| Ok(answer(&self.node.auth())?))).await
    }

    /// Returns a list of names. Fails if it is too long for a reply.
    fn names<'n>(&self, names: impl Iterator<Item = &'n str>) -> Result<NamesResponse, ApiError> {
        let names: Vec<_> = names.collect();
        if names.iter().map(|name| name.len()).sum::<usize>() > self.memory.reply_bytes {
            return Err(ApiError::RequestTooLarge);
        }
        let names = names.into_iter().map(str::to_owned).collect();
        Ok(NamesResponse { names })
    }

    pub(crate) async fn auth_status(&self) -> Answer<AuthStatusResponse> {
        self.read_auth(Request::AuthStatus(Empty), |auth| {
            let enabled = auth.is_enabled();
            let revision = auth.revision();
            Ok(AuthStatusResponse { enabled, revision })
        })
        .await
    }

    pub(crate) async fn users(&self) -> Answer<NamesResponse> {
        (self.read_auth(Request::UserList(Empty), |auth| self.names(auth.users()))).await
    }

    pub(crate) async fn roles(&self) -> Answer<NamesResponse> {
        (self.read_auth(Request::RoleList(Empty), |auth| self.names(auth.roles()))).await
    }

    /// Returns the roles of a user.
    pub(crate) async fn user(&self, user: &NameRequest) -> Answer<NamesResponse> {
        self.read_auth(Request::UserGet(user.clone()), |auth| {
            let user = auth.user(&user.name).ok_or(ApiError::UserNotFound)?;
            self.names(user.roles.iter().map(String::as_str))
        })
        .await
    }

    /// Returns the permissions of a role.
    pub(crate) async fn role(&self, role: &NameRequest) -> Answer<RoleResponse> {
        self.read_auth(Request::RoleGet(role.clone()), |auth| {
            let permissions = auth.role(&role.name).ok_or(ApiError::RoleNotFound)?.clone();
            Ok(RoleResponse { permissions })
        })
        .await
    }
}

fn new_token_key() -> Result<Vec<u8>, WireError> {
    random_bytes(Auth::KEY_BYTES).map_err(|error| WireError::internal(error.to_string()))
}
