//! Finds the addresses of a host in DNS.

use std::io;
use std::net::IpAddr;
use std::str::FromStr;

use domain::base::iana::{Class, Rcode, Rtype};
use domain::base::{Name, Question};
use domain::rdata::{A, Aaaa};
use domain::resolv::StubResolver;
use tokio::net::lookup_host;

use crate::srv::SrvLookup;

impl SrvLookup {
    /// Returns all addresses of a host, in ascending order. There are none if it does not exist.
    ///
    /// If no name server is set explicitly, this method falls back to the system's resolver, which
    /// also knows hosts outside DNS, such as those in `/etc/hosts`.
    ///
    /// # Errors
    /// Fails if a name server does not answer. The system's resolver would not distinguish this
    /// failure from a host that does not exist.
    pub async fn addresses(self, host: &str) -> io::Result<Vec<IpAddr>> {
        if let Ok(address) = host.parse() {
            return Ok(vec![address]);
        }
        let mut found = async { search(&self.resolver()?, host).await }.await;
        let is_known = found.as_ref().is_ok_and(|found| !found.is_empty());
        if !is_known
            && self.server.is_none()
            && let Ok(known) = lookup_host((host, 0)).await
        {
            found = Ok(known.map(|address| address.ip()).collect());
        }
        let mut found = found?;
        found.sort_unstable();
        found.dedup();
        Ok(found)
    }
}

/// Looks up a host in the search domains of `/etc/resolv.conf`, as the system does.
async fn search(resolver: &StubResolver, host: &str) -> io::Result<Vec<IpAddr>> {
    let options = resolver.options();
    let domains = options.search.as_slice().iter().map(ToString::to_string);
    let domains = domains.filter(|domain| !domain.trim_matches('.').is_empty());
    let mut names: Vec<_> = domains.map(|domain| format!("{host}.{domain}")).collect();
    if host.ends_with('.') {
        names.clear();
    }
    let dots = host.matches('.').count();
    let place = if dots < options.ndots { names.len() } else { 0 };
    names.insert(place, host.to_owned());
    let mut failure = None;
    for name in names {
        match query(resolver, &name).await {
            Ok(found) if !found.is_empty() => return Ok(found),
            Ok(_) => {}
            Err(error) => failure = Some(error),
        }
    }
    failure.map_or(Ok(Vec::new()), Err)
}

/// Queries both IPv4 and IPv6 addresses. Fails if one of the answers is missing.
async fn query(resolver: &StubResolver, name: &str) -> io::Result<Vec<IpAddr>> {
    let name = Name::<Vec<u8>>::from_str(name).map_err(io::Error::other)?;
    let question = |kind| Question::new(name.clone(), kind, Class::IN);
    let (a, aaaa) = tokio::join!(
        resolver.query(question(Rtype::A)),
        resolver.query(question(Rtype::AAAA))
    );
    let a = a?.into_message();
    let aaaa = aaaa?.into_message();
    for message in [&a, &aaaa] {
        let code = message.header().rcode();
        if code != Rcode::NOERROR && code != Rcode::NXDOMAIN {
            let why = format!("the name server answers {code} for {name}");
            return Err(io::Error::other(why));
        }
    }
    let mut found = Vec::new();
    for record in a.answer().map_err(io::Error::other)?.limit_to_in::<A>() {
        let record = record.map_err(io::Error::other)?;
        found.push(record.data().addr().into());
    }
    for record in aaaa
        .answer()
        .map_err(io::Error::other)?
        .limit_to_in::<Aaaa>()
    {
        let record = record.map_err(io::Error::other)?;
        found.push(record.data().addr().into());
    }
    Ok(found)
}
