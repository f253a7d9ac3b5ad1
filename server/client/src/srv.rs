//! Finds the nodes of a cluster through SRV records in DNS.

use std::io;
use std::net::SocketAddr;
use std::str::FromStr;

use domain::base::iana::{Class, Rcode, Rtype};
use domain::base::{Name, Question};
use domain::rdata::Srv;
use domain::resolv::StubResolver;
use domain::resolv::stub::conf::{ResolvConf, ServerConf, Transport};

use crate::ClientError;

/// Why a lookup failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SrvError {
    /// The name is not a valid domain name.
    #[error("{name:?} is not a domain name: {why}")]
    Name {
        /// The text that is not a valid domain name.
        name: String,
        /// Why the domain name is invalid.
        why: String,
    },
    /// No name server answered.
    #[error("lookup {name}: {source}")]
    Query {
        /// The DNS name whose SRV records were looked up.
        name: String,
        /// The I/O error of the DNS query.
        source: io::Error,
    },
    /// The answer has no usable record.
    #[error("lookup {name}: {why}")]
    NotFound {
        /// The DNS name whose SRV records were looked up.
        name: String,
        /// Why the lookup found no records.
        why: String,
    },
}

/// The host and port in an SRV record.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct SrvTarget {
    /// The record's priority. Clients prefer the lowest.
    pub priority: u16,
    /// The host, without a dot at its end.
    pub host: String,
    /// The port.
    pub port: u16,
    /// The record's weight: its relative share of clients among records of the same priority.
    pub weight: u16,
}

/// Asks name servers for SRV records and addresses.
#[derive(Debug, Clone, Copy, Default)]
pub struct SrvLookup {
    /// The name server. `None` uses those of `/etc/resolv.conf`. Windows has no such file, so
    /// a lookup of SRV records needs a server there.
    pub server: Option<SocketAddr>,
}

impl SrvLookup {
    /// Returns the records `_SERVICE._tcp.DOMAIN`, those with the lowest priority first.
    ///
    /// # Errors
    /// [`SrvError`] if the name is invalid, no name server answers, or there is no such record.
    pub async fn targets(self, service: &str, domain: &str) -> Result<Vec<SrvTarget>, SrvError> {
        let name = format!("_{service}._tcp.{}", domain.trim_end_matches('.'));
        let parsed = Name::<Vec<u8>>::from_str(&name).map_err(|error| SrvError::Name {
            name: name.clone(),
            why: error.to_string(),
        })?;
        let question = Question::new(parsed, Rtype::SRV, Class::IN);
        let answer = async { self.resolver()?.query(question).await }.await;
        let answer = answer.map_err(|source| SrvError::Query {
            name: name.clone(),
            source,
        })?;
        let message = answer.into_message();
        let not_found = |why: String| SrvError::NotFound {
            name: name.clone(),
            why,
        };
        let code = message.header().rcode();
        if code != Rcode::NOERROR && code != Rcode::NXDOMAIN {
            return Err(not_found(format!("the name server answers {code}")));
        }
        let records = message
            .answer()
            .map_err(|error| not_found(error.to_string()))?;
        let mut targets = Vec::new();
        for record in records.limit_to_in::<Srv<_>>() {
            let record = record.map_err(|error| not_found(error.to_string()))?;
            let host = record.data().target().to_string();
            // The target `.` means that the service does not exist.
            if !host.trim_end_matches('.').is_empty() {
                targets.push(SrvTarget {
                    priority: record.data().priority(),
                    host: host.trim_end_matches('.').to_owned(),
                    port: record.data().port(),
                    weight: record.data().weight(),
                });
            }
        }
        if targets.is_empty() {
            return Err(not_found("no such host".to_owned()));
        }
        targets.sort_unstable();
        Ok(targets)
    }

    /// Returns the client endpoints of a cluster: those with TLS from the records
    /// `_etcd-client-ssl._tcp.DOMAIN`, then the others from `_etcd-client._tcp.DOMAIN`. A non-empty
    /// `service_name` becomes a suffix, as in `_etcd-client-ssl-NAME`.
    ///
    /// # Errors
    /// Those of [`SrvLookup::client_targets`], as [`ClientError::Srv`].
    pub async fn endpoints(
        self,
        domain: &str,
        service_name: &str,
    ) -> Result<Vec<String>, ClientError> {
        let targets = self.client_targets(domain, service_name).await?.into_iter();
        let urls = targets.map(|(scheme, one)| format!("{scheme}://{}:{}", one.host, one.port));
        Ok(urls.collect())
    }

    /// Returns the SRV records from which [`SrvLookup::endpoints`] builds its URLs, each with the
    /// scheme `https` or `http`.
    ///
    /// # Errors
    /// Those of [`SrvLookup::targets`]. Either kind of record suffices, but a failed query for the
    /// TLS records is always an error.
    pub async fn client_targets(
        self,
        domain: &str,
        service_name: &str,
    ) -> Result<Vec<(&'static str, SrvTarget)>, SrvError> {
        let service = |name| srv_service(name, service_name);
        let secure = service("etcd-client-ssl");
        let plain = service("etcd-client");
        let (secure, plain) =
            tokio::join!(self.targets(&secure, domain), self.targets(&plain, domain));
        // It suffices that either the TLS lookup or the plain-text lookup finds records.
        let plain = match secure {
            Ok(_) => plain.unwrap_or_default(),
            Err(SrvError::NotFound { .. }) => plain?,
            // Fail if the TLS lookup failed. Falling back to the endpoints without TLS would send
            // passwords in plain text.
            Err(error) => return Err(error),
        };
        let secure = secure.into_iter().flatten().map(|one| ("https", one));
        let plain = plain.into_iter().map(|one| ("http", one));
        Ok(secure.chain(plain).collect())
    }

    pub(crate) fn resolver(self) -> io::Result<StubResolver> {
        match self.server {
            None if cfg!(windows) => Err(io::Error::new(
                io::ErrorKind::Unsupported,
                "cannot read the name servers of Windows: set `SrvLookup::server`",
            )),
            None => Ok(StubResolver::new()),
            Some(server) => {
                let mut config = ResolvConf::new();
                config
                    .servers
                    .push(ServerConf::new(server, Transport::UdpTcp));
                config.finalize();
                Ok(StubResolver::from_conf(config))
            }
        }
    }
}

/// Returns the service's name in SRV records. `--discovery-srv-name` adds a suffix, so that
/// one domain can hold several clusters.
pub fn srv_service(service: &str, service_name: &str) -> String {
    match service_name {
        "" => service.to_owned(),
        name => format!("{service}-{name}"),
    }
}
