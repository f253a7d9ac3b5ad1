//! Reads a node's `/health` and `/metrics`.

use std::collections::BTreeMap;

use tokio::net::TcpStream;
use varve_client::http::HttpClient;

use crate::error::Error;
use crate::tuning::HTTP_TIMEOUT;

/// Returns status and body of a GET.
pub async fn get(endpoint: &str, path: &str) -> Result<(u16, String), String> {
    let url = format!("http://{}{path}", authority(endpoint));
    let reply = tokio::time::timeout(HTTP_TIMEOUT, HttpClient::new(HTTP_TIMEOUT).wait(&url)).await;
    let reply =
        reply.map_err(|_| format!("GET {path}: no answer in {} s", HTTP_TIMEOUT.as_secs()))?;
    let reply = reply.map_err(|error| format!("GET {path}: {error}"))?;
    Ok((reply.status, String::from_utf8_lossy(&reply.body).into()))
}

/// The metrics of a node.
#[derive(Debug)]
pub struct Metrics {
    endpoint: String,
    samples: BTreeMap<String, f64>,
    page: String,
}

impl Metrics {
    /// Reads `/metrics`.
    pub async fn read(endpoint: &str) -> Result<Self, Error> {
        let page = get(endpoint, "/metrics").await;
        let (_, page) = page.map_err(|what| Error::failed(endpoint, what))?;
        Ok(Self::parse(endpoint, page))
    }

    /// Parses a page in Prometheus' text format.
    pub fn parse(endpoint: &str, page: String) -> Self {
        Self {
            endpoint: endpoint.to_owned(),
            samples: samples(&page),
            page,
        }
    }

    /// Returns the labels of each sample of a metric. Their values must not have quotes.
    pub fn labels(&self, name: &str) -> impl Iterator<Item = BTreeMap<&str, &str>> {
        self.page.lines().filter_map(move |line| {
            let (labels, _) = line
                .strip_prefix(name)?
                .strip_prefix('{')?
                .rsplit_once("\"}")?;
            let pairs = labels.split("\",").filter_map(|it| it.split_once("=\""));
            Some(pairs.collect())
        })
    }

    /// Returns a metric, or `None` if the node does not have it.
    pub fn find(&self, name: &str) -> Option<f64> {
        self.samples.get(name).copied()
    }

    /// Returns a metric. Fails if the node does not have it.
    pub fn get(&self, name: &str) -> Result<f64, Error> {
        let missing = || Error::failed(&self.endpoint, format!("/metrics has no {name}"));
        self.find(name).ok_or_else(missing)
    }
}

/// Returns the samples of a Prometheus page by name. Samples that differ only in their labels
/// are added up.
fn samples(page: &str) -> BTreeMap<String, f64> {
    let mut samples = BTreeMap::new();
    for line in page.lines().filter(|line| !line.starts_with('#')) {
        let Some((series, value)) = line.rsplit_once(' ') else {
            continue;
        };
        let name = series.split('{').next().unwrap_or(series);
        if let Ok(value) = value.trim().parse::<f64>() {
            *samples.entry(name.to_owned()).or_insert(0.0) += value;
        }
    }
    samples
}

/// Returns the `host:port` of an endpoint, which may be a URL.
pub fn authority(endpoint: &str) -> &str {
    let rest = endpoint
        .split_once("://")
        .map_or(endpoint, |(_, rest)| rest);
    rest.split('/').next().unwrap_or(rest)
}

/// Opens a TCP connection without Nagle's delay.
pub async fn dial(endpoint: &str) -> Result<TcpStream, String> {
    let stream = TcpStream::connect(authority(endpoint))
        .await
        .map_err(|error| format!("connect: {error}"))?;
    stream
        .set_nodelay(true)
        .map_err(|error| format!("set nodelay: {error}"))?;
    Ok(stream)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends a GET to a mock server that replies with `answer`. Returns the parsed status and body.
    async fn parse(answer: &'static str) -> Option<(u16, String)> {
        use std::io::{Read, Write};
        let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = server.local_addr().unwrap().to_string();
        std::thread::spawn(move || {
            let (mut stream, _) = server.accept().unwrap();
            assert!(stream.read(&mut [0; 1024]).unwrap() > 0);
            stream.write_all(answer.as_bytes()).unwrap();
        });
        get(&endpoint, "/health").await.ok()
    }

    #[tokio::test]
    async fn an_http_response_yields_its_status_and_body_and_garbage_is_rejected() {
        let answer = "HTTP/1.0 200 OK\r\nA: b\r\n\r\n{\"health\":\"true\"}";
        assert_eq!(
            parse(answer).await,
            Some((200, "{\"health\":\"true\"}".into()))
        );
        assert_eq!(parse("garbage").await, None);
    }

    #[test]
    fn prometheus_samples_are_parsed_and_summed_over_their_labels() {
        let page = "# HELP x y\nx_count 3\nx_sum 0.5\nk{a=\"1 2\"} 1\nk{a=\"3\"} 2\nbad\n";
        let samples = samples(page);
        assert_eq!(samples["x_count"], 3.0);
        assert_eq!(samples["k"], 3.0);
        assert_eq!(samples.len(), 3);
    }

    #[test]
    fn the_labels_of_a_metric_are_parsed_for_each_sample() {
        let page = "k{a=\"1,2\",b=\"\"} 1\nk2{a=\"3\"} 1\nk{a=\"4\"} 2\n";
        let metrics = Metrics::parse("", page.to_owned());
        let expected = [[("a", "1,2"), ("b", "")].into(), [("a", "4")].into()];
        assert_eq!(Vec::from_iter(metrics.labels("k")), expected);
    }

    #[test]
    fn an_endpoint_is_accepted_as_an_address_or_as_a_url() {
        for endpoint in [
            "127.0.0.1:2379",
            "http://127.0.0.1:2379",
            "http://127.0.0.1:2379/",
        ] {
            assert_eq!(authority(endpoint), "127.0.0.1:2379");
        }
    }
}
