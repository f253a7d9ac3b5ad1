//! Finds out which client sends a request.

use std::sync::Arc;

use varve_etcd_api::json::from_base64;
use varve_protocol::{AuthenticateRequest, Request, WireError};
use varve_types::{ApiError, Caller};

use super::peer::Peer;
use super::{Gate, Guarded, Service};
use crate::audit::Origin;
use crate::login::is_sealed_by;

/// The words of a client about itself.
#[derive(Debug, PartialEq, Eq)]
pub enum Credentials {
    /// It says nothing.
    None,
    /// A token from a login.
    Token(String),
    /// Name and password.
    Password(String, String),
    /// Neither.
    Malformed,
}

impl Credentials {
    /// Reads a token, with or without `Bearer` in front, or name and password in the form `Basic`.
    pub fn parse(value: &[u8]) -> Self {
        let Ok(value) = str::from_utf8(value) else {
            return Self::Malformed;
        };
        match value.split_once(' ') {
            Some((kind, token)) if kind.eq_ignore_ascii_case("bearer") => {
                Self::Token(token.trim().to_owned())
            }
            Some((kind, login)) if kind.eq_ignore_ascii_case("basic") => {
                let login = from_base64(login.trim());
                let login = login.and_then(|login| String::from_utf8(login).ok());
                match login.as_deref().and_then(|login| login.split_once(':')) {
                    Some((name, password)) => Self::Password(name.to_owned(), password.to_owned()),
                    None => Self::Malformed,
                }
            }
            _ => Self::Token(value.to_owned()),
        }
    }

    /// They may be from a member that is ahead. So if this one checks nobody, waits until it knows each
    /// acknowledged `auth enable`. Without a leader, it goes by the state that it has.
    pub(super) async fn await_enabling(&self, service: &Service) {
        let auth = service.node.auth();
        let may_be_ahead = match self {
            _ if auth.is_enabled() => false,
            // Each `auth enable` makes a new key, so a token under the known one is left over.
            Self::Token(token) => !token.is_empty() && !is_sealed_by(&auth, token),
            Self::Password(..) => true,
            Self::None | Self::Malformed => false,
        };
        if may_be_ahead && service.node.status().leader != 0 {
            let _ = service.confirm_rights().await;
        }
    }

    /// Returns the user that they name, or `None` if they do not count. Fails if the client is not who
    /// it says, and records that as a failed login.
    pub(super) async fn caller(&self, service: &Guarded) -> Result<Option<Caller>, WireError> {
        if *self == Self::None {
            return Ok(None);
        }
        if !service.is_ready() {
            // Without a leader, the gate decides.
            let _ = service.confirm_rights().await;
        }
        let (name, caller) = match self {
            // While nobody is checked, tokens mean nothing, as in etcd.
            _ if !service.node.auth().is_enabled() => return Ok(None),
            Self::Token(token) => ("", service.user_of(token).await),
            Self::Password(name, password) => (&**name, service.user_with(name, password).await),
            _ => ("", Err(ApiError::InvalidAuthToken.into())),
        };
        if let (Err(error), Some(log)) = (&caller, &service.audit) {
            let login = Request::Authenticate(AuthenticateRequest {
                name: name.to_owned(),
                ..AuthenticateRequest::default()
            });
            let mut origin = Origin::clone(service.origin());
            origin.user.clear();
            if let Some(failed) = log.begin(&Arc::new(origin), &login) {
                failed.end(Some(error));
            }
        }
        caller.map(Some)
    }

    /// Returns the gate for the client. Without credentials, it is `user`. Fails if it is not who it
    /// says.
    pub async fn gate(
        self,
        service: &Arc<Service>,
        peer: &Peer,
        user: Option<&str>,
    ) -> Result<Gate, WireError> {
        Gate::open(&Guarded::for_peer(service, peer), None, self, user).await
    }
}
