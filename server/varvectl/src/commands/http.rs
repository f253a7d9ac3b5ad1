//! HTTP requests, for features that the binary protocol lacks.

use varve_client::http::{HttpClient, HttpReply, Method, url_at};
use varve_client::{Credentials, url_list};
use varve_migrate::connection::{ConnectionFlags, url_of};

use crate::failure::{CtlResult, failed};
use crate::settings::Settings;

/// Sends a request to an endpoint, as the user of the command.
pub(super) async fn send(
    settings: &Settings,
    endpoint: &str,
    (method, path): (Method, &str),
    body: &str,
) -> CtlResult<HttpReply> {
    let config = settings.config()?;
    let base = url_of(endpoint, config.tls.is_some());
    let url = url_at(&url_list::plain(&base), path);
    let mut http = HttpClient::new(config.command_timeout);
    http.tls = config.tls;
    if settings.may_log_in_at(endpoint) {
        http = logged_in(http, &settings.connection, config.credentials.as_ref());
    }
    let reply = http.send(method, &url, "", body.to_owned()).await;
    reply.map_err(failed)
}

/// Makes `http` send the token of `connection`, or else the name and the password of `user`.
pub(crate) fn logged_in(
    http: HttpClient,
    connection: &ConnectionFlags,
    user: Option<&Credentials>,
) -> HttpClient {
    match (connection.token(), user.map(Credentials::login)) {
        (Some(token), _) => http.with_token(token),
        (None, Some((name, password))) => http.with_user(name, password),
        (None, None) => http,
    }
}
