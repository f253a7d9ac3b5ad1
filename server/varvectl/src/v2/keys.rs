//! Commands that read or write keys once.

use varve_client::http::Method;
use varve_client::{V2Node, V2Request, V2Response};

use super::cli::{DirectoryArgs, ListArgs, OldCommand, UpdateArgs};
use super::errors::{bad_args, server_error};
use super::session::{V2Format, V2Session};
use crate::failure::{CtlError, CtlResult, bail};
use crate::output::{note, show};

/// Parameters of a request. An empty string stands for an absent parameter.
type Parameters<'a> = Vec<(&'a str, String)>;

pub(super) async fn run(command: &OldCommand, session: &V2Session) -> CtlResult {
    match command {
        OldCommand::Set(args) => {
            let query = vec![
                ("prevValue", args.swap_with_value.clone()),
                ("prevIndex", number(args.swap_with_index)),
            ];
            write_value(&args.rest, &Method::PUT, query, session).await
        }
        OldCommand::Mk(args) if args.in_order => {
            write_value(&args.rest, &Method::POST, Vec::new(), session).await
        }
        OldCommand::Mk(args) => {
            write_value(&args.rest, &Method::PUT, exists("false"), session).await
        }
        OldCommand::Update(args) => write_value(args, &Method::PUT, exists("true"), session).await,
        OldCommand::Mkdir(args) => write_directory(args, "false", session).await,
        OldCommand::Setdir(args) => write_directory(args, "", session).await,
        OldCommand::Updatedir(args) => write_directory(args, "true", session).await,
        OldCommand::Rm(args) => {
            let query = vec![
                ("prevValue", args.with_value.clone()),
                ("prevIndex", number(args.with_index)),
                ("dir", flag(args.dir)),
                ("recursive", flag(args.recursive)),
            ];
            remove(first(&args.args)?, query, session).await
        }
        OldCommand::Rmdir(args) => {
            remove(first(&args.args)?, vec![("dir", flag(true))], session).await
        }
        OldCommand::Get(args) => {
            let query = read_query(args.sort, args.quorum, false);
            let reply = send(&Method::GET, first(&args.args)?, &query, &[], session).await?;
            if reply.node.dir {
                note!("{}: is a directory", reply.node.key);
                return Err(CtlError::silent(1));
            }
            session.print(&reply)
        }
        OldCommand::Ls(args) => list(args, session).await,
        other => bail!("{other:?} is no command for keys"),
    }
}

fn first(args: &[String]) -> CtlResult<&str> {
    let key = args.first().ok_or_else(|| bad_args("key required"))?;
    Ok(key)
}

fn exists(text: &str) -> Parameters<'static> {
    vec![("prevExist", text.to_owned())]
}

fn flag(is_set: bool) -> String {
    if is_set { "true" } else { "" }.to_owned()
}

fn number(number: u64) -> String {
    match number {
        0 => String::new(),
        number => number.to_string(),
    }
}

fn read_query(sort: bool, quorum: bool, recursive: bool) -> Parameters<'static> {
    vec![
        ("quorum", quorum.to_string()),
        ("recursive", recursive.to_string()),
        ("sorted", sort.to_string()),
    ]
}

async fn write_value(
    args: &UpdateArgs,
    method: &Method,
    query: Parameters<'_>,
    session: &V2Session,
) -> CtlResult {
    let key = first(&args.args)?;
    let value = match args.args.get(1) {
        Some(value) => value.clone(),
        None => {
            let value = crate::stdin::value()?.and_then(|value| String::from_utf8(value).ok());
            value.ok_or_else(|| bad_args("value required"))?
        }
    };
    let form = [("ttl", number(args.ttl)), ("value", value)];
    let reply = send(method, key, &query, &form, session).await?;
    session.print(&reply)
}

async fn write_directory(args: &DirectoryArgs, exists: &str, session: &V2Session) -> CtlResult {
    let key = first(&args.args)?;
    let query = vec![("dir", flag(true)), ("prevExist", exists.to_owned())];
    let form = [("ttl", number(args.ttl))];
    let reply = send(&Method::PUT, key, &query, &form, session).await?;
    match session.output {
        V2Format::Simple => Ok(()),
        _ => session.print(&reply),
    }
}

async fn remove(key: &str, query: Parameters<'_>, session: &V2Session) -> CtlResult {
    let reply = send(&Method::DELETE, key, &query, &[], session).await?;
    match session.output {
        V2Format::Simple if reply.node.dir => Ok(()),
        _ => session.print(&reply),
    }
}

async fn list(args: &ListArgs, session: &V2Session) -> CtlResult {
    let key = args.get.args.first().map_or("/", String::as_str);
    let query = read_query(args.get.sort, args.get.quorum, args.recursive);
    let reply = send(&Method::GET, key, &query, &[], session).await?;
    if session.output != V2Format::Simple {
        return session.print(&reply);
    }
    let mut text = String::new();
    if !reply.node.dir {
        text = format!("{}\n", reply.node.key);
    }
    add_names(&reply.node, args.p, &mut text);
    show(&text)
}

/// Adds a line for each node below `node`, parents first.
fn add_names(node: &V2Node, mark_directories: bool, text: &mut String) {
    for node in node.nodes.iter().flatten() {
        let is_marked = node.dir && mark_directories;
        *text += &format!("{}{}\n", node.key, if is_marked { "/" } else { "" });
        add_names(node, mark_directories, text);
    }
}

/// Returns the parameters to send. Empty ones are omitted, except for `value`.
fn given<'a>(parameters: &'a [(&str, String)]) -> Vec<(&'a str, &'a str)> {
    let all = parameters.iter().map(|(name, text)| (*name, text.as_str()));
    all.filter(|(name, text)| !text.is_empty() || *name == "value")
        .collect()
}

async fn send(
    method: &Method,
    key: &str,
    query: &[(&str, String)],
    form: &[(&str, String)],
    session: &V2Session,
) -> CtlResult<V2Response> {
    let client = session.client().await?;
    let request = V2Request {
        method,
        key,
        query: &given(query),
        form: &given(form),
    };
    let reply = session.limited(client.key(&request)).await?;
    reply.map_err(server_error)
}
