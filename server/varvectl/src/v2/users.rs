//! `auth`, `user` and `role`.

use serde_json::{Value, json};
use varve_client::V2Client;
use varve_client::display::printable;
use varve_client::http::Method;

use super::cli::{AuthCommand, GrantArgs, KeyArgs, PathArgs, RoleCommand, UserCommand};
use super::members::{no_arguments, reported};
use super::session::V2Session;
use crate::failure::CtlResult;
use crate::output::{say, show, to_stdout};
use crate::password::ask;

pub(super) async fn auth(command: &AuthCommand, session: &V2Session) -> CtlResult {
    let (method, args, done) = match command {
        AuthCommand::Enable(args) => (Method::PUT, args, "Authentication Enabled\n"),
        AuthCommand::Disable(args) => (Method::DELETE, args, "Authentication Disabled\n"),
    };
    no_arguments(args)?;
    let client = session.client().await?;
    let changed = client.auth(&method, &["enable"], None);
    session.limited(changed).await?.map_err(reported)?;
    to_stdout(done.as_bytes())
}

/// The users or the roles of the cluster.
struct AuthEntries<'s> {
    session: &'s V2Session,
    client: V2Client,
    /// The collection's name in URL paths and JSON replies: `users` or `roles`.
    list: &'static str,
    /// The JSON field that holds an entry's name: `user` or `role`.
    field: &'static str,
    /// The word for an entry in printed messages: `User` or `Role`.
    title: &'static str,
}

impl<'s> AuthEntries<'s> {
    async fn users(session: &'s V2Session) -> CtlResult<Self> {
        Ok(Self {
            session,
            client: session.client().await?,
            list: "users",
            field: "user",
            title: "User",
        })
    }

    async fn roles(session: &'s V2Session) -> CtlResult<Self> {
        Ok(Self {
            session,
            client: session.client().await?,
            list: "roles",
            field: "role",
            title: "Role",
        })
    }

    async fn send(
        &self,
        method: &Method,
        name: Option<&str>,
        body: Option<&Value>,
    ) -> CtlResult<Value> {
        let path: Vec<_> = [self.list].into_iter().chain(name).collect();
        let sent = self.client.auth(method, &path, body);
        self.session.limited(sent).await?.map_err(reported)
    }

    async fn get(&self, name: &str) -> CtlResult<Value> {
        self.send(&Method::GET, Some(name), None).await
    }

    /// Changes a user or role, and returns its new state.
    async fn put(&self, name: &str, mut change: Value) -> CtlResult<Value> {
        change[self.field] = name.into();
        self.send(&Method::PUT, Some(name), Some(&change)).await
    }

    async fn list(&self) -> CtlResult {
        let reply = self.send(&Method::GET, None, None).await?;
        let lines: String = names(&reply[self.list], self.field)
            .map(|name| printable(name) + "\n")
            .collect();
        show(&lines)
    }

    /// Fails if a user or role with this name already exists.
    async fn check_new(&self, name: &str) -> CtlResult {
        let path = [self.list, name];
        let known = self.client.auth(&Method::GET, &path, None);
        if self.session.limited(known).await?.is_ok() {
            Err(reported(format!("{} {name} already exists", self.title)))
        } else {
            Ok(())
        }
    }

    async fn add(&self, name: &str, new: Value) -> CtlResult {
        self.put(name, new).await?;
        self.say(name, "created")
    }

    async fn remove(&self, name: &str) -> CtlResult {
        self.send(&Method::DELETE, Some(name), None).await?;
        self.say(name, "removed")
    }

    fn say(&self, name: &str, done: &str) -> CtlResult {
        say!("{} {name} {done}", self.title)
    }
}

/// Returns the names in a JSON array whose elements are names, or objects with the name in `field`.
fn names<'v>(list: &'v Value, field: &'v str) -> impl Iterator<Item = &'v str> {
    let list = list.as_array().map_or(&[][..], Vec::as_slice);
    list.iter()
        .filter_map(move |one| one.as_str().or_else(|| one[field].as_str()))
}

fn one<'a>(args: &'a KeyArgs, missing: &str) -> CtlResult<&'a str> {
    match args.args.as_slice() {
        [name] if !name.is_empty() => Ok(name),
        _ => Err(reported(missing)),
    }
}

pub(super) async fn user(command: &UserCommand, session: &V2Session) -> CtlResult {
    let name = |args| one(args, "Please provide a username");
    match command {
        UserCommand::List(args) => {
            no_arguments(args)?;
            AuthEntries::users(session).await?.list().await
        }
        UserCommand::Add(args) => {
            let user = name(args)?;
            let (name, password) = match user.split_once(':') {
                Some((name, password)) => (name, Some(password.to_owned())),
                None => (user, None),
            };
            if name.is_empty() {
                return Err(reported("Please provide a username"));
            }
            let users = AuthEntries::users(session).await?;
            users.check_new(name).await?;
            let password = password.map_or_else(|| ask("New password: "), Ok)?;
            users.add(name, json!({ "password": password })).await
        }
        UserCommand::Get(args) => {
            let user = AuthEntries::users(session).await?.get(name(args)?).await?;
            let roles: Vec<_> = names(&user["roles"], "role").collect();
            let name = user["user"].as_str();
            let roles = roles.join(" ");
            let name = name.unwrap_or_default();
            say!("User: {name}\nRoles: {roles}")
        }
        UserCommand::Remove(args) => {
            let name = name(args)?;
            AuthEntries::users(session).await?.remove(name).await
        }
        UserCommand::Passwd(args) => {
            let name = name(args)?;
            let users = AuthEntries::users(session).await?;
            users.get(name).await?;
            let password = ask("New password: ")?;
            users.put(name, json!({ "password": password })).await?;
            to_stdout(b"Password updated\n")
        }
        UserCommand::Grant(args) => change_roles(args, "grant", session).await,
        UserCommand::Revoke(args) => change_roles(args, "revoke", session).await,
    }
}

async fn change_roles(args: &GrantArgs, change: &str, session: &V2Session) -> CtlResult {
    if args.roles.is_empty() {
        return Err(reported("No roles specified; please use `--roles`"));
    }
    let name = one(&args.user, "Please provide a username")?;
    let users = AuthEntries::users(session).await?;
    users.put(name, json!({ change: args.roles })).await?;
    users.say(name, "updated")
}

pub(super) async fn role(command: &RoleCommand, session: &V2Session) -> CtlResult {
    let name = |args| one(args, "Please provide a role name");
    match command {
        RoleCommand::List(args) => {
            no_arguments(args)?;
            AuthEntries::roles(session).await?.list().await
        }
        RoleCommand::Add(args) => {
            let name = name(args)?;
            let roles = AuthEntries::roles(session).await?;
            roles.check_new(name).await?;
            roles.add(name, json!({})).await
        }
        RoleCommand::Get(args) => {
            let role = AuthEntries::roles(session).await?.get(name(args)?).await?;
            let mut text = format!("Role: {}\n", role["role"].as_str().unwrap_or_default());
            for (heading, access) in [("KV Read:\n", "read"), ("KV Write:\n", "write")] {
                text += heading;
                for path in names(&role["permissions"]["kv"][access], "") {
                    text += &format!("\t{}\n", printable(path));
                }
            }
            show(&text)
        }
        RoleCommand::Remove(args) => {
            let name = name(args)?;
            AuthEntries::roles(session).await?.remove(name).await
        }
        RoleCommand::Grant(args) => change_paths(args, "grant", session).await,
        RoleCommand::Revoke(args) => change_paths(args, "revoke", session).await,
    }
}

async fn change_paths(args: &PathArgs, change: &str, session: &V2Session) -> CtlResult {
    if args.path.is_empty() {
        return Err(reported("No path specified; please use `--path`"));
    }
    let path = canonical(&args.path);
    if path != args.path {
        let message = format!("Not canonical path; please use `--path={path}`");
        return Err(reported(message));
    }
    let (read, write) = match (args.read, args.write, args.readwrite) {
        (true, false, false) => (true, false),
        (false, true, false) => (false, true),
        (false, false, true) => (true, true),
        _ => {
            return Err(reported(
                "Please specify exactly one of --read, --write or --readwrite",
            ));
        }
    };
    let name = one(&args.role, "Please provide a role name")?;
    let roles = AuthEntries::roles(session).await?;
    let paths = |is_on: bool| is_on.then_some(&args.path).into_iter().collect::<Vec<_>>();
    let kv = json!({ "kv": { "read": paths(read), "write": paths(write) } });
    roles.put(name, json!({ change: kv })).await?;
    roles.say(name, "updated")
}

/// Returns the path with a slash in front, without empty parts and dots.
fn canonical(path: &str) -> String {
    let mut parts = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    let end = if path.ends_with('/') && !parts.is_empty() {
        "/"
    } else {
        ""
    };
    format!("/{}{end}", parts.join("/"))
}
