//! A registry in the v2 API: `DIRECTORY/_config/size`, and a key for each member.

use varve_client::display::addresses_without_passwords;
use varve_client::http::{HttpClient, Method};
use varve_client::{V2Client, V2Error, V2Request};

use super::{DiscoveryError, RegistryEntry, parse_size};
use crate::config::Discovery;

const KEYS: &str = "/v2/keys/";
const KEY_NOT_FOUND: i64 = 100;
const KEY_EXISTS: i64 = 105;

pub(super) struct V2Registry {
    client: V2Client,
    /// The `/v2` directory of the discovery service in which this cluster's members register.
    directory: String,
}

impl V2Registry {
    pub(super) fn new(flags: &Discovery) -> Result<Self, DiscoveryError> {
        let url = addresses_without_passwords(&flags.url);
        let (server, directory) = url.split_once(KEYS).ok_or(DiscoveryError::InvalidUrl)?;
        let directory = directory.trim_matches('/');
        if server.is_empty() || directory.is_empty() {
            return Err(DiscoveryError::InvalidUrl);
        }
        let mut http = HttpClient::new(flags.dial_timeout);
        if !flags.proxy.is_empty() {
            let proxy = addresses_without_passwords(&flags.proxy);
            let proxy = proxy.trim_start_matches("http://");
            http.proxy = Some(proxy.trim_end_matches('/').to_owned());
        }
        Ok(Self {
            client: V2Client::new(vec![server.to_owned()], http),
            directory: directory.to_owned(),
        })
    }
}

impl super::MemberRegistry for V2Registry {
    async fn size(&self) -> Result<usize, DiscoveryError> {
        let key = format!("{}/_config/size", self.directory);
        match self.client.get(&key, &[]).await {
            Ok(reply) => parse_size(&reply.node.value),
            Err(V2Error::Api(error)) if error.error_code == KEY_NOT_FOUND => {
                Err(DiscoveryError::NoSize)
            }
            Err(error) => Err(error.into()),
        }
    }

    async fn entries(&self) -> Result<(Vec<RegistryEntry>, u64), DiscoveryError> {
        let query = [("quorum", "true")];
        let reply = self.client.get(&self.directory, &query).await?;
        // The v2 API omits `_config` from the listing, because its name starts with an underscore.
        let mut nodes = reply.node.nodes.unwrap_or_default();
        nodes.sort_by_key(|node| node.created_index);
        let entries = nodes.into_iter().map(|node| RegistryEntry {
            id: node.key.rsplit('/').next().unwrap_or_default().to_owned(),
            urls: node.value,
        });
        Ok((entries.collect(), reply.index))
    }

    async fn add(&self, entry: &RegistryEntry) -> Result<(), DiscoveryError> {
        let request = V2Request {
            method: &Method::PUT,
            key: &format!("{}/{}", self.directory, entry.id),
            query: &[("prevExist", "false")],
            form: &[("value", &entry.urls)],
        };
        match self.client.key(&request).await {
            Ok(_) => Ok(()),
            Err(V2Error::Api(error)) if error.error_code == KEY_EXISTS => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    async fn changed(&self, after: u64) -> Result<(), DiscoveryError> {
        self.client.wait(&self.directory, after + 1, true).await?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;

    use super::super::MemberRegistry as _;
    use super::*;

    /// Starts a mock server that sends `replies` in order. Returns the URL of the cluster's
    /// directory.
    fn server(replies: &'static [(u16, &'static str)]) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        std::thread::spawn(move || {
            for (status, body) in replies {
                let (mut stream, _) = listener.accept().unwrap();
                let lines = BufReader::new(&stream).lines();
                lines
                    .take_while(|line| !line.as_ref().unwrap().is_empty())
                    .for_each(drop);
                let length = body.len();
                let head =
                    format!("HTTP/1.1 {status} X\r\nX-Etcd-Index: 7\r\nContent-Length: {length}");
                write!(stream, "{head}\r\n\r\n{body}").unwrap();
            }
        });
        format!("http://{address}/v2/keys/discovery/token/")
    }

    fn registry(url: &str) -> Result<V2Registry, DiscoveryError> {
        V2Registry::new(&Discovery {
            url: url.to_owned(),
            dial_timeout: std::time::Duration::from_secs(10),
            ..Discovery::default()
        })
    }

    #[tokio::test]
    async fn etcds_v2_discovery_responses_are_parsed() {
        let url = server(&[
            (
                404,
                r#"{"errorCode":100,"message":"Key not found","cause":"/discovery","index":1}"#,
            ),
            (200, r#"{"action":"get","node":{"key":"/x","value":"0"}}"#),
            (200, r#"{"action":"get","node":{"key":"/x","value":"3"}}"#),
            (
                200,
                r#"{"action":"get","node":{"dir":true,"nodes":[{"key":"/discovery/token/b","value":"n2=u2","createdIndex":6},{"key":"/discovery/token/a","value":"n1=u1","createdIndex":5}]}}"#,
            ),
            (
                412,
                r#"{"errorCode":105,"message":"Key already exists","cause":"/x","index":7}"#,
            ),
        ]);
        let registry = registry(&url).unwrap();
        assert!(matches!(registry.size().await, Err(DiscoveryError::NoSize)));
        assert!(matches!(
            registry.size().await,
            Err(DiscoveryError::BadSize)
        ));
        assert_eq!(registry.size().await.unwrap(), 3);
        let entry = |id: &str, urls: &str| RegistryEntry {
            id: id.to_owned(),
            urls: urls.to_owned(),
        };
        let (entries, index) = registry.entries().await.unwrap();
        assert_eq!(entries, [entry("a", "n1=u1"), entry("b", "n2=u2")]);
        assert_eq!(index, 7);
        registry.add(&entries[0]).await.unwrap();
    }

    #[test]
    fn a_discovery_url_without_a_host_or_a_cluster_directory_is_rejected() {
        for url in ["", "http://a:1", "http://a:1/v2/keys/", "/v2/keys/x"] {
            assert!(
                matches!(registry(url), Err(DiscoveryError::InvalidUrl)),
                "{url}"
            );
        }
    }
}
