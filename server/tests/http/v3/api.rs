//! Paths, methods, headers, errors, and the OpenAPI description of the JSON API.

use serde_json::Value;

use crate::common::Cluster;
use crate::common::http::Answer;

use super::post;

#[test]
fn wrong_methods_get_405_and_unknown_paths_get_404() {
    let cluster = Cluster::start(1, &[]);
    let port = cluster.members[0].client_port;
    for (method, path, status, body) in [
        ("GET", "/v3/kv/range", 405, "Method Not Allowed\n"),
        ("PUT", "/v3/watch", 405, "Method Not Allowed\n"),
        ("POST", "/v3/kv/nope", 404, "Not Found\n"),
        ("POST", "/v3/kv/range/", 404, "Not Found\n"),
        ("POST", "/v3/", 404, "Not Found\n"),
        ("POST", "/v4/kv/range", 404, "404 page not found\n"),
        ("OPTIONS", "/v3/kv/range", 200, ""),
        ("OPTIONS", "/nope", 200, ""),
    ] {
        let reply = Answer::to(port, method, path, "");
        assert_eq!(
            (reply.status, reply.body().as_str()),
            (status, body),
            "{method} {path}"
        );
    }
}

#[test]
fn errors_say_what_is_wrong_in_a_request() {
    let cluster = Cluster::start(1, &[]);
    let member = &cluster.members[0];
    for (path, body, status, code, text) in [
        (
            "kv/range",
            r#"{"key":"!"}"#,
            400,
            3,
            "expected base64 at line 1 column 10",
        ),
        (
            "kv/range",
            r#"{"key":1}"#,
            400,
            3,
            "invalid value: integer `1`, expected base64",
        ),
        ("kv/range", "key=foo", 400, 3, "expected"),
        (
            "kv/range",
            r#"{"sort_target":99}"#,
            400,
            3,
            "expected a known name or number",
        ),
        (
            "watch",
            r#"{"create_request":[]}"#,
            500,
            2,
            "expected an object",
        ),
        (
            "lease/keepalive",
            r#"{"ID":"x"}"#,
            500,
            2,
            "expected an integer",
        ),
        (
            "auth/user/add",
            r#"{"name":"a","hashedPassword":"AAAA"}"#,
            400,
            3,
            "is not the base64 of a hash",
        ),
    ] {
        let (got, reply) = post(member, path, body);
        let reply: Value = serde_json::from_str(&reply).unwrap();
        assert_eq!(
            (got, &reply["code"]),
            (status, &code.into()),
            "{path} {body}"
        );
        assert!(reply["message"].as_str().unwrap().contains(text), "{reply}");
        assert_eq!(reply["error"], reply["message"]);
    }
}

#[test]
fn clients_see_the_emulated_etcd_version() {
    let cluster = Cluster::start(1, &[]);
    let (_, version) = cluster.members[0].get("/version");
    let version: Value = serde_json::from_str(&version).unwrap();
    assert_eq!(version["etcdserver"], "3.6.14");
    assert_eq!(version["etcdcluster"], "3.6.0");
    assert_eq!(version["storage"], "3.6.0");
    assert_eq!(version["varve"], env!("CARGO_PKG_VERSION"));
    let status = post(&cluster.members[0], "maintenance/status", "{}").1;
    let new = r#""storageVersion":"3.6.0","dbSizeQuota":"2147483648","downgradeInfo":{}}"#;
    assert!(status.contains(r#""version":"3.6.14""#), "{status}");
    assert!(status.ends_with(new), "{status}");
    let port = cluster.members[0].client_port;
    let snapshot = Answer::to(port, "POST", "/v3/maintenance/snapshot", "{}").body();
    assert!(snapshot.contains(r#""version":"3.6.0""#));
}

#[test]
fn a_node_that_emulates_etcd_3_5_omits_the_fields_of_3_6() {
    let cluster = Cluster::start(1, &["--emulated-etcd-version=3.5.24"]);
    let member = &cluster.members[0];
    let version = member.get("/version").1;
    assert!(version.starts_with(r#"{"etcdserver":"3.5.24","etcdcluster":"3.5.0","varve""#));
    let status = post(member, "maintenance/status", "{}").1;
    assert!(status.contains(r#""version":"3.5.24""#), "{status}");
    for field in ["storageVersion", "dbSizeQuota", "downgradeInfo"] {
        assert!(!status.contains(field), "{status}");
    }
    let snapshot = Answer::to(member.client_port, "POST", "/v3/maintenance/snapshot", "{}");
    assert!(!snapshot.body().contains(r#""version""#));
    let metrics = member.get("/metrics").1;
    assert!(metrics.contains(r#"etcd_server_version{server_version="3.5.24"} 1"#));
    assert!(metrics.contains(r#"etcd_cluster_version{cluster_version="3.5"} 1"#));
}

/// Every field of the transcripts must be in the OpenAPI description, with its type.
#[test]
fn the_openapi_description_matches_requests_and_replies() {
    let cluster = Cluster::start(1, &[]);
    let port = cluster.members[0].client_port;
    let description = Answer::to(port, "GET", "/v3/openapi.json", "").body();
    let description: Value = serde_json::from_str(&description).unwrap();
    let transcripts = [
        include_str!("ranges.txt"),
        include_str!("writes.txt"),
        include_str!("txns.txt"),
        include_str!("leases.txt"),
        include_str!("locks.txt"),
        include_str!("cluster.txt"),
        include_str!("auth.txt"),
    ];
    let mut checked = 0;
    for transcript in transcripts {
        let mut lines = transcript
            .lines()
            .filter(|line| !line.starts_with(['#', ' ']) && !line.starts_with("as "));
        while let (Some(request), Some(reply)) = (lines.next(), lines.next()) {
            let (path, body) = request.split_once(' ').unwrap_or((request, "{}"));
            let post = &description["paths"][format!("/v3/{path}")]["post"];
            let (status, reply) = reply.split_once(' ').unwrap_or((reply, "{}"));
            let schema = |of: &Value| of["content"]["application/json"]["schema"].clone();
            let replies = &post["responses"];
            let expected = match status {
                "200" => schema(&replies["200"]),
                _ => schema(&replies["default"]),
            };
            for (schema, text) in [(schema(&post["requestBody"]), body), (expected, reply)] {
                let text = super::readable(text, true);
                let value = serde_json::Deserializer::from_str(&text).into_iter().next();
                check(&description, &schema, &value.unwrap().unwrap(), request);
                checked += 1;
            }
        }
    }
    assert!(checked > 150, "{checked}");
}

/// Checks that the reply to a request has only fields that the OpenAPI description lists.
pub(super) fn check_reply(port: u16, path: &str, reply: &Value) {
    let description = Answer::to(port, "GET", "/v3/openapi.json", "").body();
    let description: Value = serde_json::from_str(&description).unwrap();
    let reply_of = &description["paths"][format!("/v3/{path}")]["post"]["responses"]["200"];
    let schema = &reply_of["content"]["application/json"]["schema"];
    assert!(schema.is_object(), "{path}");
    check(&description, schema, reply, path);
}

/// Checks that `value` has only fields that `schema` knows.
fn check(description: &Value, schema: &Value, value: &Value, request: &str) {
    if let Some(reference) = schema["$ref"].as_str() {
        let name = reference.rsplit('/').next().unwrap();
        // Skip response headers, because the transcripts reduce each to its revision.
        if name != "ResponseHeader" {
            let schema = &description["components"]["schemas"][name];
            check(description, schema, value, request);
        }
        return;
    }
    let kind = match value {
        Value::Object(_) => "object",
        Value::Array(_) => "array",
        Value::String(_) => "string",
        Value::Number(_) => "integer",
        Value::Bool(_) => "boolean",
        Value::Null => return,
    };
    // In requests, a number may be a string or a JSON number.
    let fits = match &schema["type"] {
        Value::Array(kinds) => kinds.iter().any(|it| it == kind),
        it => it == kind || (kind == "integer" && schema["enum"].is_array()),
    };
    assert!(fits, "{request}: {value} is no {schema}");
    for (name, field) in value.as_object().into_iter().flatten() {
        let property = description_of(&schema["properties"], name);
        assert!(property.is_object(), "{request}: {name} is not described");
        check(description, property, field, request);
    }
    for element in value.as_array().into_iter().flatten() {
        check(description, &schema["items"], element, request);
    }
}

/// Finds a field by its name, which may be in camel case.
fn description_of<'a>(properties: &'a Value, name: &str) -> &'a Value {
    let simple = |name: &str| name.replace('_', "").to_lowercase();
    let properties = properties.as_object().unwrap();
    let found = properties
        .iter()
        .find(|(known, _)| simple(known) == simple(name));
    found.map_or(&Value::Null, |(_, schema)| schema)
}
