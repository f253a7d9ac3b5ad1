//! Users and roles, and logins.

use varve_etcd_api::json::from_base64;
use varve_etcd_api::{
    AuthStatusResponse, AuthenticateRequest, AuthenticateResponse, EmptyRequest, EmptyResponse,
    NameRequest, RoleGetResponse, RoleGrantPermissionRequest, RoleListResponse, RoleRequest,
    RoleRevokePermissionRequest, UserAddRequest, UserChangePasswordRequest, UserGrantRoleRequest,
    UserListResponse, UserRevokeRoleRequest,
};
use varve_protocol::{self as protocol, Empty, NamesResponse, Request};
use varve_raft::Auth;
use varve_types::{ApiError, AuthChange, ResponseHeader};

use super::{Answer, Failure, code, header};
use crate::service::Gate;

/// Answers from users and roles, with every acknowledged change.
async fn read<M>(
    gate: &Gate,
    request: Request<'_>,
    answer: impl FnOnce(&ResponseHeader, &Auth) -> Result<M, ApiError>,
) -> Answer<M> {
    let service = gate.admit(&request).await?;
    let read = service.read(false, &|check| request.needs(check)).await?;
    let header = service.header(read.view.revision(), read.term);
    let auth = service.node.auth();
    drop(read);
    Ok(answer(&header, &auth)?.into())
}

fn names<'n>(names: impl Iterator<Item = &'n str>) -> NamesResponse {
    let names = names.map(str::to_owned).collect();
    NamesResponse { names }
}

pub async fn auth_status(gate: &Gate, _: EmptyRequest) -> Answer<AuthStatusResponse> {
    read(gate, Request::AuthStatus(Empty), |header, auth| {
        let body = protocol::AuthStatusResponse {
            enabled: auth.is_enabled(),
            revision: auth.revision(),
        };
        Ok(AuthStatusResponse::new(header, body))
    })
    .await
}

pub async fn list_users(gate: &Gate, _: EmptyRequest) -> Answer<UserListResponse> {
    read(gate, Request::UserList(Empty), |header, auth| {
        Ok(UserListResponse::new(header, names(auth.users())))
    })
    .await
}

pub async fn list_roles(gate: &Gate, _: EmptyRequest) -> Answer<RoleListResponse> {
    read(gate, Request::RoleList(Empty), |header, auth| {
        Ok(RoleListResponse::new(header, names(auth.roles())))
    })
    .await
}

pub async fn get_user(gate: &Gate, user: NameRequest) -> Answer<RoleListResponse> {
    let name = user.name.clone();
    let request = Request::UserGet(protocol::NameRequest { name });
    read(gate, request, |header, auth| {
        let user = auth.user(&user.name).ok_or(ApiError::UserNotFound)?;
        let roles = names(user.roles.iter().map(String::as_str));
        Ok(RoleListResponse::new(header, roles))
    })
    .await
}

pub async fn get_role(gate: &Gate, role: RoleRequest) -> Answer<RoleGetResponse> {
    let name = role.role.clone();
    let request = Request::RoleGet(protocol::NameRequest { name });
    read(gate, request, |header, auth| {
        let permissions = auth.role(&role.role).ok_or(ApiError::RoleNotFound)?;
        let permissions = permissions.clone();
        let body = protocol::RoleResponse { permissions };
        Ok(RoleGetResponse::new(header, body))
    })
    .await
}

pub async fn authenticate(gate: &Gate, login: AuthenticateRequest) -> Answer<AuthenticateResponse> {
    let request = protocol::AuthenticateRequest {
        name: login.name,
        password: login.password,
        token: String::new(),
    };
    let service = gate.admit(&Request::Authenticate(request.clone())).await?;
    let (_, reply) = service.service().authenticate(&request).await?;
    Ok(AuthenticateResponse::new(&header(service), reply).into())
}

async fn change(gate: &Gate, change: AuthChange) -> Answer<EmptyResponse> {
    let service = gate.admit(&Request::AuthChange(change.clone())).await?;
    let (header, reply) = service.change_auth(change).await?;
    Ok(EmptyResponse::new(&header, reply).into())
}

/// Makes a change whose password may be given by its hash in base64.
async fn change_password(
    gate: &Gate,
    (password, hash): (String, &str),
    with: impl Fn(String) -> AuthChange,
) -> Answer<EmptyResponse> {
    if hash.is_empty() || !password.is_empty() {
        return change(gate, with(password)).await;
    }
    let hash = from_base64(hash);
    let hash = hash.and_then(|hash| String::from_utf8(hash).ok());
    let hash = hash.filter(|hash| crate::login::is_hash(hash));
    let invalid = "hashedPassword is not the base64 of a hash that bcrypt computes in some seconds";
    let hash = hash.ok_or_else(|| Failure::new(code::INVALID_ARGUMENT, invalid))?;
    let needed = Request::AuthChange(with(String::new()));
    let service = gate.admit(&needed).await?;
    let (header, reply) = service.write_auth(with(hash)).await?;
    Ok(EmptyResponse::new(&header, reply).into())
}

pub async fn enable_auth(gate: &Gate, _: EmptyRequest) -> Answer<EmptyResponse> {
    let secret = Vec::new();
    change(gate, AuthChange::Enable { secret }).await
}

pub async fn disable_auth(gate: &Gate, _: EmptyRequest) -> Answer<EmptyResponse> {
    change(gate, AuthChange::Disable).await
}

pub async fn add_user(gate: &Gate, user: UserAddRequest) -> Answer<EmptyResponse> {
    let has_none = user.options.is_some_and(|options| options.no_password);
    let (password, hash) = match has_none {
        true => (String::new(), ""),
        false => (user.password, &*user.hashed_password),
    };
    change_password(gate, (password, hash), |password| {
        let name = user.name.clone();
        AuthChange::AddUser { name, password }
    })
    .await
}

pub async fn change_user_password(
    gate: &Gate,
    user: UserChangePasswordRequest,
) -> Answer<EmptyResponse> {
    let password = (user.password, &*user.hashed_password);
    change_password(gate, password, |password| {
        let name = user.name.clone();
        AuthChange::ChangePassword { name, password }
    })
    .await
}

pub async fn delete_user(gate: &Gate, user: NameRequest) -> Answer<EmptyResponse> {
    change(gate, AuthChange::DeleteUser { name: user.name }).await
}

pub async fn grant_role(gate: &Gate, grant: UserGrantRoleRequest) -> Answer<EmptyResponse> {
    let UserGrantRoleRequest { user, role } = grant;
    change(gate, AuthChange::GrantRole { user, role }).await
}

pub async fn revoke_role(gate: &Gate, revoke: UserRevokeRoleRequest) -> Answer<EmptyResponse> {
    let (user, role) = (revoke.name, revoke.role);
    change(gate, AuthChange::RevokeRole { user, role }).await
}

pub async fn add_role(gate: &Gate, role: NameRequest) -> Answer<EmptyResponse> {
    change(gate, AuthChange::AddRole { name: role.name }).await
}

pub async fn delete_role(gate: &Gate, role: RoleRequest) -> Answer<EmptyResponse> {
    change(gate, AuthChange::DeleteRole { name: role.role }).await
}

pub async fn grant_permission(
    gate: &Gate,
    grant: RoleGrantPermissionRequest,
) -> Answer<EmptyResponse> {
    let permission = grant.permission.ok_or(ApiError::PermissionNotGiven)?;
    let permission = permission.request().ok_or(ApiError::PermissionNotGiven)?;
    let role = grant.role;
    change(gate, AuthChange::GrantPermission { role, permission }).await
}

pub async fn revoke_permission(
    gate: &Gate,
    revoke: RoleRevokePermissionRequest,
) -> Answer<EmptyResponse> {
    let revoked = AuthChange::RevokePermission {
        role: revoke.role,
        key: revoke.key.into(),
        range_end: revoke.range_end.into(),
    };
    change(gate, revoked).await
}
