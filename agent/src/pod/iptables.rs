//! Flags of `istio-iptables`, with Istio's names. The rules are those of nftables all the same.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::str::FromStr;

use clap::Parser;

use crate::capture::{AddressBlock, CaptureRules, INBOUND_PORT, Interface};
use crate::dns::AGENT_PORT;

/// Values, separated by commas; none if the text is empty.
#[derive(Debug, Clone)]
struct List<T>(Vec<T>);

impl<T: FromStr<Err: Display>> FromStr for List<T> {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
        let items = items.map(|item| item.parse().map_err(|error| format!("`{item}`: {error}")));
        items.collect::<Result<_, _>>().map(Self)
    }
}

/// List, or `*` for all values.
#[derive(Debug, Clone)]
struct Selection<T>(Option<Vec<T>>);

impl<T: FromStr<Err: Display>> FromStr for Selection<T> {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.trim() == "*" { Ok(Self(None)) } else { text.parse().map(|List(items)| Self(Some(items))) }
    }
}

/// Redirect the traffic of a pod to its proxy; needs `NET_ADMIN`
#[derive(Debug, Clone, Parser)]
pub struct Flags {
    /// Port at which the proxy accepts outbound traffic
    #[arg(short = 'p', long, value_name = "PORT", default_value_t = 15001)]
    envoy_port: u16,
    /// Port at which the proxy accepts inbound traffic
    #[arg(short = 'z', long, value_name = "PORT", default_value_t = INBOUND_PORT)]
    inbound_capture_port: u16,
    /// User of the proxy; its own traffic is not redirected
    #[arg(short = 'u', long, value_name = "UID", default_value_t = 1337)]
    proxy_uid: u32,
    /// Way of redirection
    #[arg(short = 'm', long = "istio-inbound-interception-mode", value_name = "MODE")]
    #[arg(default_value = "REDIRECT", value_parser = ["REDIRECT"])]
    _mode: String,
    /// Addresses to which traffic is redirected, separated by commas, or `*`
    #[arg(short = 'i', long, value_name = "CIDRS", default_value = "*")]
    istio_service_cidr: Selection<AddressBlock>,
    /// Addresses to which traffic is not redirected
    #[arg(short = 'x', long, value_name = "CIDRS")]
    istio_service_exclude_cidr: Option<List<AddressBlock>>,
    /// Local ports that are redirected, or `*`
    #[arg(short = 'b', long, value_name = "PORTS", default_value = "*")]
    istio_inbound_ports: Selection<u16>,
    /// Local ports that `*` does not include
    #[arg(short = 'd', long, value_name = "PORTS")]
    istio_local_exclude_ports: Option<List<u16>>,
    /// Remote ports that are redirected for all addresses that are not excluded
    #[arg(short = 'q', long, value_name = "PORTS")]
    istio_outbound_ports: Option<List<u16>>,
    /// Remote ports that are not redirected
    #[arg(short = 'o', long, value_name = "PORTS")]
    istio_local_outbound_ports_exclude: Option<List<u16>>,
    /// Interfaces whose traffic is not redirected
    #[arg(short = 'c', long, value_name = "NAMES")]
    istio_exclude_interfaces: Option<List<Interface>>,
    /// Redirect DNS queries to the agent
    #[arg(long)]
    redirect_dns: bool,
    /// Wait until the rules are installed; needs no privileges
    #[arg(long)]
    pub(crate) run_validation: bool,
    /// Do not install the rules, because the node agent does
    #[arg(long)]
    pub(crate) skip_rule_apply: bool,
    /// Write the log as JSON
    #[arg(long = "log_as_json")]
    pub(crate) log_as_json: bool,
}

impl Flags {
    #[must_use]
    pub fn rules(self) -> CaptureRules {
        fn items<T, C: FromIterator<T>>(list: Option<List<T>>) -> C {
            list.into_iter().flat_map(|List(items)| items).collect()
        }
        let include_inbound: Option<BTreeSet<u16>> = self.istio_inbound_ports.0.map(BTreeSet::from_iter);
        CaptureRules {
            user: self.proxy_uid,
            outbound_port: self.envoy_port,
            inbound_port: self.inbound_capture_port,
            dns: self.redirect_dns.then_some(AGENT_PORT),
            exclude_inbound: items(self.istio_local_exclude_ports.filter(|_| include_inbound.is_none())),
            include_inbound,
            exclude_outbound: items(self.istio_local_outbound_ports_exclude),
            include_outbound: items(self.istio_outbound_ports),
            include: self.istio_service_cidr.0,
            exclude: items(self.istio_service_exclude_cidr),
            exclude_interfaces: items(self.istio_exclude_interfaces),
            validation: self.run_validation,
            booting: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn script(flags: &[&str]) -> Result<String, clap::Error> {
        Flags::try_parse_from(["istio-iptables"].iter().chain(flags)).map(|flags| flags.rules().text())
    }

    #[test]
    fn flags_select_the_traffic_as_in_istio() {
        let (all_in, all_out) =
            ("\tmeta l4proto tcp redirect to :15006", "\tmeta l4proto tcp redirect to :15001");
        let cases: [(&[&str], &str, &str); 9] = [
            (&["-i", "*", "-x", "", "-b", "*", "-d", "15090,81"], "{ 81, 15020, 15021, 15090 } return", "22"),
            (&["-b", "80, 81", "-d", "81"], "tcp dport { 80, 81 } redirect to :15006", all_in),
            (&["-b", ""], all_out, all_in),
            (&["-i", ""], all_in, ":15001"),
            (&["-i", "", "-q", "443"], "tcp dport { 443 } meta l4proto tcp redirect to :15001", all_out),
            (&["-x", "10.0.0.0/8", "-o", "25"], "ip daddr 10.0.0.0/8 return", ":15053"),
            (&["-c", "net+"], "iifname \"net*\" return", "15002"),
            (&["--redirect-dns", "-u", "7"], "meta skuid != 7 udp dport 53 redirect to :15053", "1337"),
            (&["--run-validation"], "ip daddr 127.0.0.7 tcp dport 15002 redirect to :15002", "ifname"),
        ];
        for (flags, present, absent) in cases {
            let script = script(flags).unwrap();
            assert!(script.contains(present) && !script.contains(absent), "{flags:?}: {script}");
        }
    }

    #[test]
    fn invalid_values_never_reach_the_script() {
        for flags in [["-m", "TPROXY"], ["-b", "http"], ["-x", "*"], ["-o", "70000"], ["-c", "a\" accept"]] {
            assert!(script(&flags).is_err(), "{flags:?}");
        }
    }
}
