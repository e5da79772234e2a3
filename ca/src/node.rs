//! Identities of machines, and their revocation.
//!
//! A node is a machine, or another program that joined with a key of its own. Its id is derived from the key
//! with which it joined, and is the first half of the serial number of all its certificates. So the control
//! plane can tell apart machines with the same service account, without a list of certificates, and
//! certificates reveal nothing else to peers.
//!
//! Pods are not nodes. Their certificates have [`NodeId::POD`] in place of an id.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::hash::{Hash, hex};

/// Number of hexadecimal digits in a node id.
const DIGITS: usize = 16;
/// Number of digits in issued serial numbers: the node id, and as many random digits.
const SERIAL_DIGITS: usize = 2 * DIGITS;

/// Id of a node: 63 bits, written as 16 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct NodeId([u8; 8]);

impl NodeId {
    /// First half of the serial numbers of all certificates of pods.
    pub const POD: Self = Self(*b"k8s-pod\0");

    /// Returns the id of the node that joins with the public key of this hash.
    #[must_use]
    pub fn of_key(key: Hash) -> Self {
        Self::masked(key.first_bytes())
    }

    /// Returns the node id in a serial number in hexadecimal; `None` if the number is too short to contain
    /// one.
    #[must_use]
    pub fn of_serial(serial: &str) -> Option<Self> {
        let digits = serial.trim_start_matches('0');
        if digits.len() <= DIGITS {
            return None;
        }
        let width = SERIAL_DIGITS.max(digits.len());
        format!("{digits:0>width$}").get(..DIGITS)?.parse().ok()
    }

    /// Returns the first half of the node's serial numbers.
    #[must_use]
    pub fn bytes(self) -> [u8; 8] {
        self.0
    }

    /// Clears the first bit, because serial numbers are positive (RFC 5280, 4.1.2.2).
    fn masked(mut bytes: [u8; 8]) -> Self {
        bytes[0] &= 0x7f;
        Self(bytes)
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex(&self.0))
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Error for a text that is not a node id.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a node id has {DIGITS} hexadecimal digits")]
pub struct InvalidNodeId;

impl std::str::FromStr for NodeId {
    type Err = InvalidNodeId;

    fn from_str(text: &str) -> Result<Self, InvalidNodeId> {
        let is_valid = text.len() == DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let number = u64::from_str_radix(text, 16).ok().filter(|_| is_valid).ok_or(InvalidNodeId)?;
        Ok(Self::masked(number.to_be_bytes()))
    }
}

impl TryFrom<String> for NodeId {
    type Error = InvalidNodeId;

    fn try_from(text: String) -> Result<Self, InvalidNodeId> {
        text.parse()
    }
}

impl From<NodeId> for String {
    fn from(node: NodeId) -> Self {
        node.to_string()
    }
}

/// Revocation of a node, which gets no certificates and is not served any more.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revocation {
    pub node: NodeId,
    /// Namespace of the node's identity; empty if unknown.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub namespace: String,
    /// Service account of the node's identity; empty if unknown.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub service_account: String,
    /// Seconds since 1970, by the clock of the member that proposed the revocation.
    pub at: u64,
    /// Operator who revoked the node.
    #[serde(default)]
    pub by: String,
    /// Reason given by the operator; may be empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// Last second (since 1970) at which a certificate of the node can be used or renewed. The revocation is
    /// removed after it.
    pub until: u64,
}

/// Node with certificates. The record is kept as long as one of them can be used or renewed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssuedNode {
    pub node: NodeId,
    /// Namespace of the node's identity.
    pub namespace: String,
    /// Service account of the node's identity.
    pub service_account: String,
    /// Second (since 1970) of the first record.
    pub since: u64,
    /// Last second (since 1970) at which a certificate of the node can be used or renewed. The record is
    /// removed after it.
    pub until: u64,
    /// Names of the workloads that the node registered, the newest last; at most
    /// [`IssuedNode::MAX_WORKLOADS`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub workloads: Vec<String>,
}

impl IssuedNode {
    /// Maximum number of workload names in a record.
    pub const MAX_WORKLOADS: usize = 16;

    /// Merges this record with an earlier one of the same node.
    #[must_use]
    pub fn merged(mut self, earlier: &Self) -> Self {
        self.since = self.since.min(earlier.since);
        self.until = self.until.max(earlier.until);
        let mut workloads = earlier.workloads.clone();
        workloads.retain(|name| !self.workloads.contains(name));
        workloads.append(&mut self.workloads);
        let surplus = workloads.len().saturating_sub(Self::MAX_WORKLOADS);
        self.workloads = workloads.split_off(surplus);
        self
    }
}

pub type IssuedNodes = BTreeMap<NodeId, IssuedNode>;

pub type Revocations = BTreeMap<NodeId, Revocation>;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authority::Serial;
    use crate::fixtures::{ca, now};
    use crate::x509::CertificateInfo;

    #[test]
    fn serial_numbers_contain_the_node_id() {
        for n in 0..200_u8 {
            let node = NodeId::of_key(Hash::of(&[n]));
            let serial = Serial::of_node(node).unwrap();
            assert_eq!(NodeId::of_serial(&hex(serial.bytes())), Some(node));
        }
        // Leading zeros are not encoded in certificates.
        let node: NodeId = "0000000000abcdef".parse().unwrap();
        let serial = Serial::of_node(node).unwrap();
        let digits = hex(serial.bytes());
        assert_eq!(NodeId::of_serial(digits.trim_start_matches('0')), Some(node));
        // Other serial numbers have a node id too, if they are long enough.
        let chain = ca().control_plane();
        let info = CertificateInfo::parse(chain.chain.first().unwrap()).unwrap();
        assert!(info.node().is_some() && info.is_valid_at(now()));
        assert_eq!(NodeId::of_serial("2a"), None);
    }

    #[test]
    fn node_ids_have_sixteen_digits() {
        let node = NodeId::of_key(Hash::of(b"abc"));
        assert_eq!(node.to_string(), "3a7816bf8f01cfea");
        assert_eq!(node.to_string().parse(), Ok(node));
        for text in ["", "3a7816bf8f01cfe", "3a7816bf8f01cfea0", "+a7816bf8f01cfea", "3a7816bf8f01cfeg"] {
            assert_eq!(text.parse::<NodeId>(), Err(InvalidNodeId), "{text}");
        }
    }

    proptest::proptest! {
        #[test]
        fn arbitrary_text_never_panics(text: String) {
            drop(text.parse::<NodeId>());
            assert!(NodeId::of_serial(&text).is_none_or(|node| node.to_string().len() == DIGITS));
        }
    }
}
