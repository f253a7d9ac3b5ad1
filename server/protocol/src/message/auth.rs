//! Messages about users and roles. The requests that change them are in `varve_types`.

use varve_types::Permission;
use varve_types::fields::messages;

messages! {
    /// Logs a user in on the connection, by password or by a token from an earlier reply.
    AuthenticateRequest: Default {
        /// The user's name. Empty when logging in with a token.
        name: String,
        /// The user's password.
        password: String,
        /// A token instead of name and password.
        token: String,
    }

    /// The reply to [`AuthenticateRequest`].
    AuthenticateResponse: Default {
        /// The auth token. It logs the user in on other connections, to any member and over HTTP.
        token: String,
    }

    /// Reports whether authentication is enabled.
    AuthStatusResponse: Copy, Default [
        /// Whether authentication is enabled.
        enabled,
    ] {
        /// The auth revision: a counter that starts at 1 and rises with each change of users or roles.
        revision: u64,
    }

    /// Names a user or a role.
    NameRequest: Default {
        /// The name of the user or role that the request is about.
        name: String,
    }

    /// The names of users or roles, in order.
    NamesResponse: Default {
        /// The names of the users or roles, sorted.
        names: Vec<String>,
    }

    /// The permissions of a role.
    RoleResponse: Default {
        /// The role's permissions, sorted by the start of their key ranges.
        permissions: Vec<Permission>,
    }
}
