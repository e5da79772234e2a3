//! Redirection of the TCP connections of a machine or pod to the proxy, with a table of nftables.
//!
//! [`CaptureRules`] is formatted as one script, which nft applies in one transaction. `delete table inet
//! istio` removes all rules. Their order is that of `istio-iptables`: traffic of the proxy, which is
//! recognized by its user, is not redirected. An exception is its traffic to an address of this machine,
//! which is treated as inbound. Traffic of the proxy to the application comes from [`PASSTHROUGH_SOURCES`]
//! and is not redirected. The ports for probes and metrics are never redirected.
//!
//! The rules stay while the agent restarts. Connections are refused meanwhile, and never pass in clear text.
//! When the machine boots, the rules are installed before its network is up ([`CaptureRules::booting`]). A
//! second chain drops packets that should have been redirected and were not: those without a connection that
//! the kernel knows, such as the last ones to a proxy that was killed, and connections that begin while rules
//! are replaced.

mod loopback;

use std::collections::BTreeSet;
use std::fmt;
use std::iter;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV4};
use std::str::FromStr;

use crate::external_command::{CommandError, run, succeeds};

/// Default port at which the proxy accepts inbound traffic.
pub const INBOUND_PORT: u16 = 15006;

/// Local ports that are never redirected: those for probes and metrics (Istio, "Ports used by the sidecar").
const NEVER_REDIRECTED: [u16; 3] = [15020, 15021, 15090];

/// Local ports that are not redirected on machines: SSH, and further ones of the mesh.
pub(crate) const MACHINE_PORTS: [u16; 4] = [22, 15000, 15008, 15014];

/// Address that rules with [`CaptureRules::validation`] redirect to the same port of `127.0.0.1`. A process
/// without privileges can tell by it that the rules are installed.
pub(crate) const VALIDATION_ADDRESS: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(127, 0, 0, 7), 15002);

/// Source addresses with which the proxy and probes connect to the application. The IPv6 address must be
/// added to the loopback device.
pub(crate) const PASSTHROUGH_SOURCES: (Ipv4Addr, Ipv6Addr) =
    (Ipv4Addr::new(127, 0, 0, 6), Ipv6Addr::new(0, 0, 0, 0, 0, 0, 0, 6));

/// Remote ports that a machine needs before its agent starts, which waits for network and time: DNS over TCP
/// and TLS, and Network Time Security.
const NEEDED_TO_BOOT: [u16; 3] = [53, 853, 4460];

/// Metadata addresses of clouds. cloud-init uses them before any service starts. If they do not answer, it
/// sets the machine up again, with new SSH keys.
const CLOUD_METADATA: [&str; 2] =
    ["ip daddr { 100.100.100.200, 168.63.129.16, 169.254.0.0/16 }", "ip6 daddr { fd00:ec2::254, fe80::/10 }"];

/// Table that belongs to the agent alone.
const TABLE: &str = "table inet istio";

/// Block of addresses (CIDR).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AddressBlock {
    address: IpAddr,
    prefix: u8,
}

/// Error for a text that is not a block of addresses.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("not a block of addresses; write one like `10.0.0.0/8` or `fd00::/8`")]
pub struct InvalidAddressBlock;

impl FromStr for AddressBlock {
    type Err = InvalidAddressBlock;

    fn from_str(text: &str) -> Result<Self, InvalidAddressBlock> {
        let (address, prefix) = text.split_once('/').ok_or(InvalidAddressBlock)?;
        let address: IpAddr = address.parse().map_err(|_| InvalidAddressBlock)?;
        let prefix: u8 = prefix.parse().map_err(|_| InvalidAddressBlock)?;
        let max_prefix = if address.is_ipv4() { 32 } else { 128 };
        if prefix > max_prefix { Err(InvalidAddressBlock) } else { Ok(Self { address, prefix }) }
    }
}

impl fmt::Display for AddressBlock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let family = if self.address.is_ipv4() { "ip" } else { "ip6" };
        write!(f, "{family} daddr {}/{}", self.address, self.prefix)
    }
}

/// Name of a network interface. A `+` at its end stands for any suffix, as in iptables.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Interface(String);

/// Error for a text that is not the name of an interface.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("not the name of an interface; write one like `eth1` or `net+`")]
pub struct InvalidInterface;

impl FromStr for Interface {
    type Err = InvalidInterface;

    fn from_str(text: &str) -> Result<Self, InvalidInterface> {
        let name = text.strip_suffix('+').unwrap_or(text);
        let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
        let is_valid = is_plain && !name.is_empty() && text.len() <= 15;
        is_valid.then(|| Self(text.replace('+', "*"))).ok_or(InvalidInterface)
    }
}

/// Traffic to redirect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CaptureRules {
    /// User id of the proxy.
    pub user: u32,
    /// Port at which the proxy accepts traffic of applications.
    pub outbound_port: u16,
    /// Port at which the proxy accepts inbound traffic.
    pub inbound_port: u16,
    /// Port at which the agent answers DNS queries; if `None`, they are not redirected.
    pub dns: Option<u16>,
    /// Local ports that are redirected; all if `None`.
    pub include_inbound: Option<BTreeSet<u16>>,
    /// Local ports that are not redirected.
    pub exclude_inbound: BTreeSet<u16>,
    /// Remote ports that are not redirected.
    pub exclude_outbound: BTreeSet<u16>,
    /// Remote ports that are redirected also for addresses outside `include`.
    pub include_outbound: BTreeSet<u16>,
    /// Addresses to which traffic is redirected; all if `None`.
    pub include: Option<Vec<AddressBlock>>,
    /// Addresses to which traffic is not redirected.
    pub exclude: Vec<AddressBlock>,
    /// Interfaces whose traffic is not redirected.
    pub exclude_interfaces: Vec<Interface>,
    /// True if processes without privileges can check that the rules are installed.
    pub validation: bool,
    /// True for the time between the start of the network and that of the agent: DNS queries are not
    /// redirected to it, and traffic that the machine needs to boot is not redirected at all.
    pub booting: bool,
}

impl CaptureRules {
    /// Returns the nft script, which replaces earlier rules.
    #[must_use]
    pub fn text(&self) -> String {
        // The chains are kept and filled in one transaction. Deleting and creating the table would leave a
        // moment without rules.
        let table = |[inbound, outbound, strays]: [&[String]; 3]| {
            let chain = |name: &str, hook: &str, rules: &[String]| {
                let lines: String = rules.iter().map(|rule| format!("\t\t{rule}\n")).collect();
                format!("\tchain {name} {{\n\t\ttype {hook}; policy accept;\n{lines}\t}}\n")
            };
            format!(
                "{TABLE} {{\n{}{}{}}}\n",
                chain("inbound", "nat hook prerouting priority -100", inbound),
                chain("outbound", "nat hook output priority -100", outbound),
                chain("strays", "filter hook output priority 0", strays)
            )
        };
        let empty = table([&[], &[], &[]]);
        format!("{empty}flush {TABLE}\n{}", table([&self.inbound(), &self.outbound(), &self.strays()]))
    }

    fn inbound(&self) -> Vec<String> {
        let never: BTreeSet<u16> = self.exclude_inbound.iter().copied().chain(NEVER_REDIRECTED).collect();
        let mut rules: Vec<String> = self.excluded_interfaces("iifname").collect();
        rules.extend([
            "meta l4proto != tcp return".to_owned(),
            "fib daddr type != local return".to_owned(),
            format!("tcp dport {} return", set(&never)),
        ]);
        let selected = match &self.include_inbound {
            None => Some("meta l4proto tcp".to_owned()),
            Some(ports) => (!ports.is_empty()).then(|| format!("tcp dport {}", set(ports))),
        };
        rules.extend(selected.map(|selected| format!("{selected} redirect to :{}", self.inbound_port)));
        rules
    }

    fn excluded_interfaces(&self, key: &'static str) -> impl Iterator<Item = String> {
        self.exclude_interfaces.iter().map(move |Interface(name)| format!("{key} \"{name}\" return"))
    }

    fn outbound(&self) -> Vec<String> {
        let Self { user, inbound_port, outbound_port, .. } = self;
        // DNS queries of the agent itself go to other servers.
        let to_agent =
            |port, protocol: &str| format!("meta skuid != {user} {protocol} dport 53 redirect to :{port}");
        let dns = self.dns.filter(|_| !self.booting);
        let dns = dns.into_iter().flat_map(|port| ["udp", "tcp"].map(|protocol| to_agent(port, protocol)));
        let (v4, v6) = PASSTHROUGH_SOURCES;
        // nft requires the protocol match in the rule itself.
        let redirect = "meta l4proto tcp redirect to";
        let to_itself = [
            format!("oif lo ip saddr {v4} return"),
            format!("oif lo ip6 saddr {v6} return"),
            format!("oif lo meta skuid {user} ip daddr != 127.0.0.0/8 {redirect} :{inbound_port}"),
            format!("oif lo meta skuid {user} ip6 daddr != ::1 {redirect} :{inbound_port}"),
        ];
        let (address, port) = (VALIDATION_ADDRESS.ip(), VALIDATION_ADDRESS.port());
        let validation =
            self.validation.then(|| format!("ip daddr {address} tcp dport {port} redirect to :{port}"));
        let first = validation.into_iter().chain(self.excluded_interfaces("oifname"));
        let before = first.chain(dns).chain(self.not_captured()).chain(to_itself);
        before.chain(self.leaving(&format!("{redirect} :{outbound_port}"))).collect()
    }

    fn strays(&self) -> Vec<String> {
        // Packets of the kernel have no user. They tell peers that a connection is gone.
        let drop = format!("meta skuid != {} ct state invalid,new drop", self.user);
        let redirected = iter::once("ct status dnat return".to_owned());
        let spared = self.excluded_interfaces("oifname").chain(self.not_captured());
        spared.chain(redirected).chain(self.leaving(&drop)).collect()
    }

    fn not_captured(&self) -> impl Iterator<Item = String> + use<> {
        let excluded = &self.exclude_outbound;
        let ports = (!excluded.is_empty()).then(|| format!("tcp dport {} return", set(excluded)));
        iter::once("meta l4proto != tcp return".to_owned()).chain(ports)
    }

    /// Returns the rules that apply `action` to packets that applications send to other machines.
    fn leaving(&self, action: &str) -> Vec<String> {
        let mut rules = vec!["oif lo return".to_owned(), format!("meta skuid {} return", self.user)];
        rules.extend(self.exclude.iter().map(|block| format!("{block} return")));
        if self.booting {
            rules.push(format!("tcp dport {} return", set(&NEEDED_TO_BOOT.into())));
            rules.extend(CLOUD_METADATA.map(|addresses| format!("meta skuid 0 {addresses} return")));
        }
        if !self.include_outbound.is_empty() {
            rules.push(format!("tcp dport {} {action}", set(&self.include_outbound)));
        }
        match &self.include {
            None => rules.push(action.to_owned()),
            Some(blocks) => rules.extend(blocks.iter().map(|block| format!("{block} {action}"))),
        }
        rules
    }

    /// Installs the rules, replacing earlier ones. Those for a booting machine do not replace others. Blocks.
    ///
    /// # Errors
    ///
    /// nft is missing or refuses the script. The earlier rules stay.
    pub fn apply(&self) -> Result<(), CommandError> {
        if self.booting && succeeds("nft", &["list", "table", "inet", "istio"])? {
            return Ok(());
        }
        // This fails on machines without IPv6, which need no such address.
        if let Err(error) = loopback::add(PASSTHROUGH_SOURCES.1) {
            tracing::debug!(%error, "failed to add loopback address, IPv6 may be disabled");
        }
        run("nft", &["-f", "-"], &self.text())
    }

    /// Removes the rules, if there are any. Blocks.
    pub fn remove() -> Result<(), CommandError> {
        run("nft", &["-f", "-"], &format!("{TABLE}\ndelete {TABLE}\n"))?;
        if let Err(error) = loopback::remove(PASSTHROUGH_SOURCES.1) {
            tracing::debug!(%error, "failed to remove loopback address");
        }
        Ok(())
    }
}

fn set(ports: &BTreeSet<u16>) -> String {
    let ports: Vec<String> = ports.iter().map(ToString::to_string).collect();
    format!("{{ {} }}", ports.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan() -> CaptureRules {
        CaptureRules {
            user: 1337,
            outbound_port: 15001,
            inbound_port: INBOUND_PORT,
            dns: None,
            include_inbound: None,
            exclude_inbound: MACHINE_PORTS.into_iter().chain([2222]).collect(),
            exclude_outbound: BTreeSet::new(),
            include_outbound: BTreeSet::new(),
            include: None,
            exclude_interfaces: Vec::new(),
            validation: false,
            exclude: vec!["169.254.169.254/32".parse().unwrap()],
            booting: false,
        }
    }

    #[test]
    fn the_rules_are_one_script() {
        let expected = "table inet istio {
\tchain inbound {
\t\ttype nat hook prerouting priority -100; policy accept;
\t}
\tchain outbound {
\t\ttype nat hook output priority -100; policy accept;
\t}
\tchain strays {
\t\ttype filter hook output priority 0; policy accept;
\t}
}
flush table inet istio
table inet istio {
\tchain inbound {
\t\ttype nat hook prerouting priority -100; policy accept;
\t\tmeta l4proto != tcp return
\t\tfib daddr type != local return
\t\ttcp dport { 22, 2222, 15000, 15008, 15014, 15020, 15021, 15090 } return
\t\tmeta l4proto tcp redirect to :15006
\t}
\tchain outbound {
\t\ttype nat hook output priority -100; policy accept;
\t\tmeta l4proto != tcp return
\t\toif lo ip saddr 127.0.0.6 return
\t\toif lo ip6 saddr ::6 return
\t\toif lo meta skuid 1337 ip daddr != 127.0.0.0/8 meta l4proto tcp redirect to :15006
\t\toif lo meta skuid 1337 ip6 daddr != ::1 meta l4proto tcp redirect to :15006
\t\toif lo return
\t\tmeta skuid 1337 return
\t\tip daddr 169.254.169.254/32 return
\t\tmeta l4proto tcp redirect to :15001
\t}
\tchain strays {
\t\ttype filter hook output priority 0; policy accept;
\t\tmeta l4proto != tcp return
\t\tct status dnat return
\t\toif lo return
\t\tmeta skuid 1337 return
\t\tip daddr 169.254.169.254/32 return
\t\tmeta skuid != 1337 ct state invalid,new drop
\t}
}
";
        assert_eq!(plan().text(), expected);
    }

    #[test]
    fn only_included_addresses_are_redirected() {
        let include = Some(vec!["10.0.0.0/8".parse().unwrap(), "fd00::/8".parse().unwrap()]);
        let text = CaptureRules { include, exclude_outbound: [25, 587].into(), ..plan() }.text();
        assert!(
            text.contains(
                "ip daddr 10.0.0.0/8 meta l4proto tcp redirect to :15001\n\t\tip6 daddr fd00::/8 meta l4proto tcp redirect to :15001\n"
            )
        );
        assert!(text.contains("tcp dport { 25, 587 } return\n"));
        assert!(!text.contains("\t\tmeta l4proto tcp redirect to :15001\n"));
    }

    #[test]
    fn dns_queries_of_applications_are_redirected_but_not_those_of_the_agent() {
        let text = CaptureRules { dns: Some(15053), ..plan() }.text();
        let rules = "policy accept;\n\t\tmeta skuid != 1337 udp dport 53 redirect to :15053\n\
                     \t\tmeta skuid != 1337 tcp dport 53 redirect to :15053\n\t\tmeta l4proto != tcp return\n";
        assert!(text.contains(rules), "{text}");
    }

    #[test]
    fn boot_rules_spare_dns_and_cloud_metadata() {
        let text = CaptureRules { dns: Some(15053), booting: true, ..plan() }.text();
        let rules = "\t\ttcp dport { 53, 853, 4460 } return
\t\tmeta skuid 0 ip daddr { 100.100.100.200, 168.63.129.16, 169.254.0.0/16 } return
\t\tmeta skuid 0 ip6 daddr { fd00:ec2::254, fe80::/10 } return
\t\tmeta l4proto tcp redirect to :15001
";
        assert!(text.contains(rules) && !text.contains(":15053"), "{text}");
        let inbound = |text: &str| text.split("chain outbound").next().unwrap().to_owned();
        assert_eq!(inbound(&text), inbound(&plan().text()), "inbound traffic is redirected as usual");
    }

    #[test]
    fn invalid_address_blocks_are_refused() {
        for wrong in
            ["10.0.0.0", "10.0.0.0/33", "fd00::/129", "*", "a/8", "1.2.3.4/-1", "1.2.3.4/8; flush ruleset"]
        {
            assert_eq!(wrong.parse::<AddressBlock>(), Err(InvalidAddressBlock), "{wrong}");
        }
    }
}
