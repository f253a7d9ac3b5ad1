//! Plain HTTP endpoints, served over HTTP/2.

use bytes::Bytes;
use h2::RecvStream;
use http::{Request, Response};

use crate::client::{Grpc, node};

pub(crate) async fn fetch(grpc: &Grpc, request: &str, body: &str) -> Response<RecvStream> {
    let (method, url) = request.split_once(' ').unwrap();
    let request = Request::builder().method(method).uri(url).body(());
    let mut send = grpc.send.clone();
    let (head, mut upload) = send.send_request(request.unwrap(), false).unwrap();
    // The node may have answered already.
    let _ = upload.send_data(Bytes::from(body.to_owned()), true);
    head.await.unwrap()
}

pub(crate) async fn text(reply: Response<RecvStream>) -> String {
    let mut body = reply.into_body();
    let mut all = Vec::new();
    while let Some(data) = body.data().await.transpose().unwrap() {
        body.flow_control().release_capacity(data.len()).unwrap();
        all.extend(data);
    }
    String::from_utf8(all).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn one_connection_serves_grpc_and_http() {
    let (_cluster, grpc) = node(&[]).await;
    let health = text(fetch(&grpc, "GET http://localhost/health", "").await).await;
    assert!(health.contains("\"health\":\"true\""), "{health}");
    let key = r#"{"create_request":{"key":"YQ=="}}"#;
    let mut watch = fetch(&grpc, "POST http://localhost/v3/watch", key)
        .await
        .into_body();
    watch.data().await.unwrap().unwrap();
    grpc.put("a", "1").await.unwrap();
    let event = watch.data().await.unwrap().unwrap();
    assert!(String::from_utf8_lossy(&event).contains("\"value\":\"MQ==\""));
    // The value exceeds the HTTP/2 flow-control windows in both directions.
    let value = "AAAA".repeat(400_000);
    let put = format!(r#"{{"key":"Yg==","value":"{value}"}}"#);
    let reply = fetch(&grpc, "POST http://localhost/v3/kv/put", &put).await;
    assert_eq!(reply.status(), 200);
    let range = fetch(
        &grpc,
        "POST http://localhost/v3/kv/range",
        r#"{"key":"Yg=="}"#,
    );
    assert!(text(range.await).await.contains(&value));
    let foreign = fetch(&grpc, "POST http://evil.example.com/v3/kv/range", "{}");
    assert_eq!(foreign.await.status(), 421);
    let head = fetch(&grpc, "HEAD http://localhost/v2/machines", "").await;
    assert_eq!((head.status().as_u16(), &*text(head).await), (200, ""));
}
