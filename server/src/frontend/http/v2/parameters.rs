//! The parameters of requests to `/v2/keys`. They are checked in etcd's order, which decides the
//! error of a request with several mistakes.

use hyper::Method;

use super::error::{Code, V2Error};
use super::form::Form;
use super::plan::{V2Write, WriteKind};
use super::wait::Wait;

/// A parsed request.
#[derive(Debug)]
pub(super) enum Ask {
    Get {
        is_recursive: bool,
        /// Whether the read is served from this member's local, possibly stale state (`quorum=false`).
        is_local: bool,
    },
    Wait(Wait),
    Write {
        write: V2Write,
        /// Whether a successful reply has only the action's name, and omits the key and value
        /// (`noValueOnSuccess`).
        hides_value: bool,
    },
}

/// Parses a request for the v2 key or directory at `path`.
pub(super) fn parse(method: &Method, path: Vec<u8>, form: &Form) -> Result<Ask, V2Error> {
    let prev_index = index(form, "prevIndex")?;
    let wait_index = index(form, "waitIndex")?;
    let is_recursive = flag(form, "recursive")?;
    // `sorted` is only validated, because listings are always sorted.
    flag(form, "sorted")?;
    let is_wait = flag(form, "wait")?;
    let is_dir = flag(form, "dir")?;
    let is_quorum = flag(form, "quorum")?;
    let is_stream = flag(form, "stream")?;
    if is_wait && method != Method::GET {
        let cause = "\"wait\" can only be used with GET requests";
        return Err(V2Error::invalid(Code::BAD_FIELD, cause));
    }
    let prev_value = form.get("prevValue");
    if prev_value == Some(b"") {
        let cause = "\"prevValue\" cannot be empty";
        return Err(V2Error::invalid(Code::NO_PREV_VALUE, cause));
    }
    let hides_value = flag(form, "noValueOnSuccess")?;
    let ttl = ttl(form)?;
    let prev_exist = optional_flag(form, "prevExist")?;
    let is_refresh = refresh(form, ttl)?;
    let is_compared = prev_index != 0 || prev_value.is_some();
    let kind = match (method, prev_exist) {
        // With `quorum=true`, the parameter `wait` is ignored.
        (&Method::GET, _) if is_wait && !is_quorum => {
            return Ok(Ask::Wait(Wait {
                path,
                index: wait_index,
                is_recursive,
                is_stream,
            }));
        }
        (&Method::GET | &Method::HEAD, _) => {
            return Ok(Ask::Get {
                is_recursive,
                is_local: form.get("quorum").is_some() && !is_quorum,
            });
        }
        (&Method::POST, _) => WriteKind::CreateInOrder,
        (&Method::DELETE, _) if is_compared => WriteKind::CompareAndDelete,
        (&Method::DELETE, _) => WriteKind::Delete,
        (_, Some(false)) => WriteKind::Create,
        (_, _) if is_compared => WriteKind::CompareAndSwap,
        (_, Some(true)) => WriteKind::Update,
        (_, None) => WriteKind::Set,
    };
    let write = V2Write {
        kind,
        path,
        value: form.get("value").unwrap_or_default().to_vec(),
        is_dir,
        is_recursive,
        ttl,
        is_refresh,
        prev_value: prev_value.unwrap_or_default().to_vec(),
        prev_index,
    };
    let hides_value = hides_value && method != Method::DELETE;
    Ok(Ask::Write { write, hides_value })
}

fn index(form: &Form, name: &str) -> Result<i64, V2Error> {
    let index = form.number(name);
    let index = index.and_then(|index| i64::try_from(index).ok());
    let cause = || format!("invalid value for \"{name}\"");
    index.ok_or_else(|| V2Error::invalid(Code::BAD_INDEX, cause()))
}

fn flag(form: &Form, name: &str) -> Result<bool, V2Error> {
    let cause = || format!("invalid value for \"{name}\"");
    let flag = form.flag(name);
    flag.ok_or_else(|| V2Error::invalid(Code::BAD_FIELD, cause()))
}

/// Parses a flag for which a missing value does not mean false.
fn optional_flag(form: &Form, name: &str) -> Result<Option<bool>, V2Error> {
    let invalid = || V2Error::invalid(Code::BAD_FIELD, format!("invalid value for {name}"));
    let flag = form.get(name).map(|_| form.flag(name).ok_or_else(invalid));
    flag.transpose()
}

/// Returns the time to live. An empty value means none.
fn ttl(form: &Form) -> Result<Option<u64>, V2Error> {
    if form.get("ttl").is_none_or(<[u8]>::is_empty) {
        return Ok(None);
    }
    let cause = "invalid value for \"ttl\"";
    let ttl = form.number("ttl");
    ttl.map(Some)
        .ok_or_else(|| V2Error::invalid(Code::BAD_TTL, cause))
}

/// Returns whether only the time to live changes.
fn refresh(form: &Form, ttl: Option<u64>) -> Result<bool, V2Error> {
    let is_refresh = optional_flag(form, "refresh")?.unwrap_or_default();
    let has_value = form.get("value").is_some_and(|value| !value.is_empty());
    if is_refresh && has_value {
        let cause = "A value was provided on a refresh";
        return Err(V2Error::invalid(Code::REFRESH_WITH_VALUE, cause));
    }
    if is_refresh && ttl.is_none() {
        return Err(V2Error::invalid(
            Code::REFRESH_WITHOUT_TTL,
            "No TTL value set",
        ));
    }
    Ok(is_refresh)
}
