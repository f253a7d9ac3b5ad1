//! `--enable-v2`, `--enable-grpc-gateway` and `--host-whitelist`.

use std::fs::read_to_string;

use super::Config;

/// The keyword in `--host-whitelist` that allows all local host names (see [`LocalNames`]).
pub(super) const LOCAL: &str = "local";

/// DNS domains that are closed to public registration. Host names under them count as `local` in
/// `--host-whitelist`.
const PRIVATE_DOMAINS: [&str; 11] = [
    // RFC 6761.
    "localhost",
    "test",
    // RFC 6762, and its appendix G: in use on private networks.
    "local",
    "intranet",
    "lan",
    "private",
    // RFC 8375.
    "home.arpa",
    // ICANN reserves it for private use (resolution 2024.07.29.06).
    "internal",
    // ICANN does not delegate these top-level domains (resolution 2018.02.04.12).
    "corp",
    "home",
    // Services of Kubernetes, without the domain of the cluster. Not reserved, but not delegated.
    "svc",
];

/// The parts of HTTP on the client port that can be switched off.
#[derive(Debug, Clone, Default)]
pub struct HttpAccess {
    /// Whether etcd's `/v2` API is served (`--enable-v2`).
    pub v2: bool,
    /// Whether etcd's JSON API under `/v3` is served (`--enable-grpc-gateway`).
    pub v3: bool,
    /// `--host-whitelist`: the host names that requests without TLS may address. `*` or an empty
    /// list allows all, and `local` stands for `local_names`.
    pub hosts: Vec<String>,
    /// The host names that `local` stands for in `--host-whitelist`. A remote web site cannot use them for
    /// DNS rebinding.
    pub local_names: LocalNames,
}

impl HttpAccess {
    /// Returns whether a request without TLS may address this host.
    pub(crate) fn allows_host(&self, host: &str) -> bool {
        let host = normal(host);
        let is_allowed = |known: &String| match known.as_str() {
            "*" => true,
            LOCAL if self.local_names.has(&host) => true,
            known => normal(known) == host,
        };
        self.hosts.is_empty() || self.hosts.iter().any(is_allowed)
    }

    /// Returns whether `--host-whitelist` contains the keyword `local`.
    pub(crate) fn allows_local_names(&self) -> bool {
        self.hosts.iter().any(|host| host == LOCAL)
    }
}

/// The host names that belong to this machine or its private network. An attacker's web page cannot
/// have one of these names, whatever its name server answers.
#[derive(Debug, Clone, Default)]
pub struct LocalNames {
    /// Host names that count as local: the machine's own, and those in the URLs that the node advertises or
    /// forms its cluster from.
    hosts: Vec<String>,
    /// Domains whose subdomains all count as local.
    domains: Vec<String>,
}

impl LocalNames {
    /// Collects the local host names from the configured URLs and from the operating system. The
    /// node also allows the names that other members advertise, which are not collected here.
    pub(super) fn of(config: &Config) -> Self {
        let urls = config.advertise_client_urls.iter();
        let urls = urls.chain(&config.advertise_peer_urls);
        let urls = urls.chain(&config.formation.host);
        let urls = urls.chain(&config.formation.urls);
        let own = read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
        let resolver = read_to_string("/etc/resolv.conf").unwrap_or_default();
        let searched = search_domains(&resolver).chain([config.discovery.srv.as_str()]);
        Self {
            hosts: urls
                .map(|url| url.host())
                .chain([own.trim()])
                .map(normal)
                .collect(),
            // Single-label search domains are dropped: anybody can register a name under a TLD.
            domains: searched
                .map(normal)
                .filter(|domain| domain.contains('.'))
                .collect(),
        }
    }

    /// Returns whether the normalized name `host` is a local name.
    fn has(&self, host: &str) -> bool {
        let mut domains = PRIVATE_DOMAINS
            .into_iter()
            .chain(self.domains.iter().map(String::as_str));
        let is_below = |domain| {
            let rest = host.strip_suffix(domain);
            rest.is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
        };
        is_address(host)
            || !host.contains('.')
            || self.hosts.iter().any(|known| known == host)
            || domains.any(is_below)
    }
}

/// Returns a name in lower case and without a trailing dot.
pub(crate) fn normal(host: &str) -> String {
    host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase()
}

/// Returns whether `host` is an IP address. No top-level domain is a number, so browsers treat a
/// name that ends in a number as an address.
fn is_address(host: &str) -> bool {
    let last = host.rsplit('.').next().unwrap_or_default();
    let is_number = !last.is_empty() && last.bytes().all(|byte| byte.is_ascii_digit());
    host.contains(':') || is_number
}

/// Returns the search domains of the system's resolver.
fn search_domains(resolver: &str) -> impl Iterator<Item = &str> {
    resolver.lines().flat_map(|line| {
        let mut words = line.split_whitespace();
        let has_domains = matches!(words.next(), Some("search" | "domain"));
        words.filter(move |_| has_domains)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn access(hosts: &[&str]) -> HttpAccess {
        HttpAccess {
            hosts: hosts.iter().map(|host| (*host).to_owned()).collect(),
            local_names: LocalNames {
                hosts: vec!["n1.example.com".to_owned()],
                domains: vec!["corp.example.org".to_owned()],
            },
            ..HttpAccess::default()
        }
    }

    #[test]
    fn a_host_whitelist_allows_only_its_hosts_unless_it_is_empty_or_a_wildcard() {
        assert!(access(&[]).allows_host("a.com") && access(&["*"]).allows_host("a.com"));
        let some = access(&["a", "localhost", "::1"]);
        assert!(some.allows_host("a") && some.allows_host("A.") && some.allows_host("::1"));
        for host in ["b", "", "127.0.0.1", "n1.example.com", "a.localhost"] {
            assert!(!some.allows_host(host), "{host}");
        }
        let both = access(&["local", "etcd.example.net"]);
        assert!(both.allows_host("etcd.example.net") && both.allows_host("localhost"));
        assert!(!both.allows_host("example.net"));
    }

    #[test]
    fn the_local_host_whitelist_allows_ips_and_private_names_but_no_other_public_domains() {
        let local = access(&[LOCAL]);
        for host in [
            "",
            "localhost",
            "LOCALHOST.",
            "a.localhost",
            "etcd-1",
            "varve_backend",
            "127.0.0.1",
            "8.8.8.8",
            "127.1",
            "::1",
            "fe80::1%eth0",
            "varve.default.svc",
            "varve.default.svc.cluster.local",
            "Node.Lan.",
            "nas.home.arpa",
            "ip-10-0-0-1.ec2.internal",
            "N1.example.com",
            "db.corp.example.org",
        ] {
            assert!(local.allows_host(host), "{host}");
        }
        for host in [
            "example.com",
            "n2.example.com",
            "evil-corp.example.org",
            "127.0.0.1.example.com",
            "localhost.example.com",
            "evillocal.com",
            "notlocalhost.net.",
            "home.example.arpa",
            "example.com..",
        ] {
            assert!(!local.allows_host(host), "{host}");
        }
    }

    #[test]
    fn search_domains_are_parsed_from_resolv_conf() {
        let text = "# search a\nnameserver 10.0.0.1\nsearch b.example  c.example.\ndomain d\n\noptions x\n";
        let found: Vec<_> = search_domains(text).collect();
        assert_eq!(found, ["b.example", "c.example.", "d"]);
    }
}
