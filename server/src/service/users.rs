//! Users and roles: logins, changes and questions.

use varve_protocol::{
    AuthStatusResponse, AuthenticateRequest, AuthenticateResponse, Empty, ErrorCode, NameRequest,
    NamesResponse, Request, RoleResponse, WireError,
};
use varve_raft::Auth;
use varve_types::{ApiError, AuthChange, Caller, Command, MAX_LONG_KEY_BYTES};

use super::{Answer, Credentials, Guarded, Service};
use crate::config::MAX_USER_BYTES;
use crate::login::{TokenRefusal, random_bytes};

/// Length of the key that signs tokens.
const SECRET_BYTES: usize = 32;

impl Service {
    /// Returns the user with this password.
    pub(crate) async fn user_with(&self, name: &str, password: &str) -> Result<Caller, WireError> {
        let caller = |auth: &Auth| {
            let since = auth.user(name).map_or(0, |user| user.since);
            let name = name.to_owned();
            Caller { name, since }
        };
        let auth = self.node.auth();
        let passwords = &self.login.passwords;
        if auth.is_enabled() && passwords.is_known(&caller(&auth), password) {
            return Ok(caller(&auth));
        }
        // The user may have got the password through another member.
        self.confirm_rights().await?;
        let auth = self.node.auth();
        if !auth.is_enabled() {
            return Err(ApiError::AuthNotEnabled.into());
        }
        let caller = caller(&auth);
        let hash = auth.user(name).map(|user| &*user.password);
        if passwords.verify(&caller, hash, password).await? {
            return Ok(caller);
        }
        Err(ApiError::AuthFailed.into())
    }

    /// Returns the user that a token names.
    pub(crate) async fn user_of(&self, token: &str) -> Result<Caller, WireError> {
        let find = || {
            let auth = self.node.auth();
            let caller = self.login.tokens.open(&auth, token)?;
            auth.identify(&caller).map_err(TokenRefusal::Invalid)?;
            Ok::<_, TokenRefusal>(caller)
        };
        if let Ok(caller) = find() {
            return Ok(caller);
        }
        // This member may lag behind the one that issued the token.
        self.confirm_rights().await?;
        let has_ended = || matches!(find(), Err(TokenRefusal::Ended(_)));
        if has_ended() {
            // Another member may have seen it later, or have issued it by a clock that is behind.
            self.learn_uses(|| !has_ended()).await;
        }
        Ok(find().map_err(|refusal| self.login.tokens.refuse(refusal))?)
    }

    /// Returns the user that a request names, and a token for it.
    pub(super) async fn authenticate(
        &self,
        request: &AuthenticateRequest,
    ) -> Result<(Caller, AuthenticateResponse), WireError> {
        let token = Credentials::Token(request.token.clone());
        token.await_enabling(self).await;
        let caller = match &*request.token {
            "" => self.user_with(&request.name, &request.password).await?,
            _ if !self.node.auth().is_enabled() => return Err(ApiError::AuthNotEnabled.into()),
            token => self.user_of(token).await?,
        };
        let token = match &*request.token {
            "" => self.login.tokens.issue(&self.node.auth(), &caller)?,
            token => token.to_owned(),
        };
        Ok((caller, AuthenticateResponse { token }))
    }
}

impl Guarded {
    /// Changes users or roles. The log gets hashes instead of passwords.
    pub(crate) async fn change_auth(&self, mut change: AuthChange) -> Answer<Empty> {
        match &mut change {
            AuthChange::Enable { secret } => {
                *secret = random_bytes(SECRET_BYTES).map_err(WireError::internal)?;
            }
            // Without a password, only a certificate proves who the user is.
            AuthChange::AddUser { password, .. } | AuthChange::ChangePassword { password, .. }
                if !password.is_empty() =>
            {
                *password = self.login.passwords.hash(password).await?;
            }
            _ => {}
        }
        self.write_auth(change).await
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
        let written = self.write(&Command::Auth(change)).await?;
        Ok((written.header, Empty))
    }

    /// Answers from users and roles, with every acknowledged change.
    async fn read_auth<T>(
        &self,
        request: Request<'_>,
        answer: impl FnOnce(&Auth) -> Result<T, ApiError>,
    ) -> Answer<T> {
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
