//! A network namespace for each member, connected by a bridge. Needs root.

use std::net::Ipv4Addr;

use crate::shell;

/// Priority of the routing rules that drop packets. They come before the rule for local delivery.
const DROP_PRIORITY: u32 = 50;
const LOCAL_PRIORITY: u32 = 100;

/// The namespaces, their links, and the bridge. Removed when dropped.
pub(super) struct Namespaces {
    /// The prefix of the names of all namespaces and network interfaces.
    prefix: String,
    /// The first three octets of every IP address.
    subnet: [u8; 3],
    count: usize,
}

impl Namespaces {
    pub(super) async fn new(count: usize) -> Result<Self, String> {
        let id = std::process::id();
        let namespaces = Self {
            prefix: format!("vt{id}"),
            // Few machines use this address range.
            subnet: [10, 200 + (id / 250 % 50) as u8, (id % 250) as u8],
            count,
        };
        // If the setup fails halfway, `Drop` removes the parts that were created.
        namespaces.build().await?;
        Ok(namespaces)
    }

    async fn build(&self) -> Result<(), String> {
        let bridge = format!("{}b", self.prefix);
        let host = self.bridge_address();
        shell::run(&format!("ip link add {bridge} type bridge"), &[]).await?;
        shell::run(&format!("ip addr add {host}/24 dev {bridge}"), &[]).await?;
        shell::run(&format!("ip link set {bridge} up"), &[]).await?;
        for member in 0..self.count {
            let name = self.namespace(member);
            let link = self.link(member);
            let address = self.address(member);
            for line in [
                format!("ip netns add {name}"),
                format!("ip link add {link} type veth peer name eth0 netns {name}"),
                format!("ip link set {link} master {bridge} up"),
                format!("ip -n {name} addr add {address}/24 dev eth0"),
                format!("ip -n {name} link set eth0 up"),
                format!("ip -n {name} link set lo up"),
                // Disable early demux, so that the kernel consults the routing rules for each
                // packet.
                format!(
                    "ip netns exec {name} sysctl -qw net.ipv4.tcp_early_demux=0 \
                     net.ipv4.ip_early_demux=0"
                ),
                // Give local delivery a lower priority than the rules that drop packets.
                format!("ip -n {name} rule add pref {LOCAL_PRIORITY} lookup local"),
                format!("ip -n {name} rule del pref 0"),
            ] {
                shell::run(&line, &[]).await?;
            }
        }
        Ok(())
    }

    /// Returns the address at which all members reach this process.
    pub(super) fn bridge_address(&self) -> Ipv4Addr {
        self.host(254)
    }

    fn namespace(&self, member: usize) -> String {
        format!("{}n{}", self.prefix, member + 1)
    }

    fn link(&self, member: usize) -> String {
        format!("{}v{}", self.prefix, member + 1)
    }

    pub(super) fn address(&self, member: usize) -> Ipv4Addr {
        self.host(member as u8 + 1)
    }

    fn host(&self, number: u8) -> Ipv4Addr {
        let [first, second, third] = self.subnet;
        Ipv4Addr::new(first, second, third, number)
    }

    /// Returns the words that start a program in a member's namespace.
    pub(super) fn wrapper(&self, member: usize) -> Vec<String> {
        let words = ["ip", "netns", "exec", &self.namespace(member)];
        words.map(str::to_owned).to_vec()
    }

    /// Adds or deletes the rule with which `to` drops the packets of `from`.
    pub(super) async fn set_cut(&self, from: usize, to: usize, is_cut: bool) -> Result<(), String> {
        let verb = if is_cut { "add" } else { "del" };
        let name = self.namespace(to);
        let address = self.address(from);
        shell::run(
            &format!(
                "ip -n {name} rule {verb} from {address} iif eth0 blackhole pref {DROP_PRIORITY}"
            ),
            &[],
        )
        .await
    }

    pub(super) async fn set_link(&self, member: usize, is_up: bool) -> Result<(), String> {
        let direction = if is_up { "up" } else { "down" };
        let link = self.link(member);
        shell::run(&format!("ip link set {link} {direction}"), &[]).await
    }
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        for member in 0..self.count {
            // Deleting a namespace deletes its link. After a failed start there may be a link
            // without a namespace.
            shell::run_blocking(&format!("ip netns del {}", self.namespace(member)), &[]);
            shell::run_blocking(&format!("ip link del {}", self.link(member)), &[]);
        }
        shell::run_blocking(&format!("ip link del {}b", self.prefix), &[]);
    }
}
