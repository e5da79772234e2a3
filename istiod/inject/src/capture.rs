//! Selection of the traffic that is redirected to the proxy (`traffic.sidecar.istio.io/*`).

use std::net::IpAddr;

use ipnet::IpNet;
use serde_json::Value;

use crate::json::{at, scalar};

/// Prefix of the annotations.
pub(crate) const PREFIX: &str = "traffic.sidecar.istio.io/";

/// Names of the annotations after the prefix, and the keys of their defaults in `global.proxy`.
pub(crate) const SETTINGS: [(&str, &str); 7] = [
    ("includeOutboundIPRanges", "includeIPRanges"),
    ("excludeOutboundIPRanges", "excludeIPRanges"),
    ("includeInboundPorts", "includeInboundPorts"),
    ("excludeInboundPorts", "excludeInboundPorts"),
    ("includeOutboundPorts", "includeOutboundPorts"),
    ("excludeOutboundPorts", "excludeOutboundPorts"),
    ("excludeInterfaces", "excludeInterfaces"),
];

/// Capture settings of a pod. `None` stands for `*`.
#[derive(Debug, Clone, Default)]
pub(crate) struct Capture {
    include_ranges: Option<Vec<IpNet>>,
    exclude_ranges: Vec<IpNet>,
    include_inbound: Option<Vec<u16>>,
    exclude_inbound: Vec<u16>,
    include_outbound: Vec<u16>,
    exclude_outbound: Vec<u16>,
    exclude_interfaces: Vec<String>,
}

impl Capture {
    /// Reads the defaults from the values of the chart.
    pub(crate) fn from_values(values: &Value, problems: &mut Vec<String>) -> Self {
        let mut capture = Self::default();
        for (name, key) in SETTINGS {
            let text = scalar(at(values, &format!("/global/proxy/{key}")));
            if let Some(Err(problem)) = text.map(|text| capture.set(name, &text)) {
                problems.push(format!("values: global.proxy.{key}: {problem}"));
            }
        }
        capture
    }

    /// Replaces the setting with a name of [`SETTINGS`].
    pub(crate) fn set(&mut self, name: &str, text: &str) -> Result<(), String> {
        let some = text.trim() != "*";
        match name {
            "includeOutboundIPRanges" => self.include_ranges = some.then(|| list(text, range)).transpose()?,
            "excludeOutboundIPRanges" => self.exclude_ranges = list(text, range)?,
            "includeInboundPorts" => self.include_inbound = some.then(|| list(text, port)).transpose()?,
            "excludeInboundPorts" => self.exclude_inbound = list(text, port)?,
            "includeOutboundPorts" => self.include_outbound = list(text, port)?,
            "excludeOutboundPorts" => self.exclude_outbound = list(text, port)?,
            _ => self.exclude_interfaces = list(text, interface)?,
        }
        Ok(())
    }

    /// Returns true if connections to a port of the pod go through the proxy.
    pub(crate) fn captures_inbound(&self, port: u16) -> bool {
        match &self.include_inbound {
            Some(ports) => ports.contains(&port),
            None => !self.exclude_inbound.contains(&port),
        }
    }

    /// Returns the flags of `istio-iptables`. `own_ports` are those of the agent, which are never captured.
    pub(crate) fn flags(&self, own_ports: &[u16]) -> Vec<String> {
        let others = self.exclude_inbound.iter().filter(|port| !own_ports.contains(port));
        let excluded: Vec<u16> = own_ports.iter().chain(others).copied().collect();
        let always = [
            ("-i", self.include_ranges.as_deref().map_or_else(|| "*".to_owned(), join)),
            ("-x", join(&self.exclude_ranges)),
            ("-b", self.include_inbound.as_deref().map_or_else(|| "*".to_owned(), join)),
            ("-d", join(&excluded)),
        ];
        let optional = [
            ("-q", join(&self.include_outbound)),
            ("-o", join(&self.exclude_outbound)),
            ("-c", join(&self.exclude_interfaces)),
        ];
        let flags = always.into_iter().chain(optional.into_iter().filter(|(_, value)| !value.is_empty()));
        flags.flat_map(|(flag, value)| [flag.to_owned(), value]).collect()
    }
}

/// Parses a port from 1 to 65535.
pub(crate) fn port(text: &str) -> Result<u16, String> {
    let port = text.parse().ok().filter(|port| *port != 0);
    port.ok_or_else(|| format!("{text:?} is not a port; use numbers from 1 to 65535"))
}

fn range(text: &str) -> Result<IpNet, String> {
    text.parse().map_err(|_| match text.parse::<IpAddr>() {
        Ok(address) => format!("{text:?} has no prefix length; use {}", IpNet::from(address)),
        Err(_) => format!("{text:?} is not an address range; use ranges such as 10.0.0.0/8,fd00::/8"),
    })
}

fn interface(text: &str) -> Result<String, String> {
    let valid = text.len() <= 15
        && text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    if valid {
        Ok(text.to_owned())
    } else {
        Err(format!("{text:?} is not an interface; use up to 15 letters, digits, '-', '_' and '.'"))
    }
}

fn list<T>(text: &str, parse: fn(&str) -> Result<T, String>) -> Result<Vec<T>, String> {
    text.split(',').map(str::trim).filter(|entry| !entry.is_empty()).map(parse).collect()
}

fn join<T: ToString>(entries: &[T]) -> String {
    entries.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}
