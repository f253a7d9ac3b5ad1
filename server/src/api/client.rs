//! Finds out which client sends a request.

use std::sync::Arc;

use varve_etcd_api::json::from_base64;
use varve_protocol::{AuthenticateRequest, Request, WireError};
use varve_types::{ApiError, Caller};

use crate::audit::Origin;
use crate::login::caller_without_password;
use crate::service::{Gate, Guarded, Service};

/// A client as its connection shows it.
pub struct Peer {
    pub address: String,
    /// The user in its certificate.
    pub certificate_user: Option<String>,
}

/// The words of a client about itself.
#[derive(Debug, PartialEq, Eq)]
pub enum Credentials {
    None,
    Token(String),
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

    async fn caller(
        self,
        service: &Service,
        certificate_user: Option<&str>,
    ) -> Result<Caller, WireError> {
        if !service.has_known_rights() && !matches!(self, Self::None) {
            // Without a leader, the gate decides.
            let _ = service.confirm_rights().await;
        }
        match self {
            // While nobody is checked, tokens mean nothing, as in etcd.
            _ if !service.node.auth().is_enabled() => Ok(caller_without_password(certificate_user)),
            Self::None => Ok(caller_without_password(certificate_user)),
            Self::Token(token) => service.user_of(&token).await,
            Self::Password(name, password) => service.user_with(&name, &password).await,
            Self::Malformed => Err(ApiError::InvalidAuthToken.into()),
        }
    }

    /// Returns the gate for the client. Without credentials, it is `user`. Fails if it is not who it
    /// says.
    pub async fn gate(
        self,
        service: &Arc<Service>,
        peer: &Peer,
        user: Option<&str>,
    ) -> Result<Gate, WireError> {
        let mut origin = Origin {
            user: String::new(),
            certificate: peer.certificate_user.clone().unwrap_or_default(),
            address: peer.address.clone(),
        };
        let name = match &self {
            Self::Password(name, _) => name.clone(),
            _ => String::new(),
        };
        match self.caller(service, user).await {
            Ok(caller) => {
                origin.user.clone_from(&caller.name);
                let service = Guarded::for_request(service, caller, &peer.address);
                Ok(Gate::new(service, origin))
            }
            Err(error) => {
                let login = Request::Authenticate(AuthenticateRequest {
                    name,
                    ..AuthenticateRequest::default()
                });
                let log = service.audit.as_ref();
                if let Some(failed) = log.and_then(|log| log.begin(&Arc::new(origin), &login)) {
                    failed.end(Some(&error));
                }
                Err(error)
            }
        }
    }
}
