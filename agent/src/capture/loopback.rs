//! IPv6 addresses of the loopback device, changed through rtnetlink(7). Images of pods have no `ip`.

use std::io;
use std::net::Ipv6Addr;
use std::os::fd::AsRawFd as _;

use nix::libc;
use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, send, socket};

/// Index of the loopback device in every network namespace.
const LOOPBACK_INDEX: u32 = 1;
/// `NLM_F_REQUEST | NLM_F_ACK`.
const ACKNOWLEDGED: u16 = 0x5;
/// `NLM_F_CREATE | NLM_F_REPLACE`.
const CREATE_OR_REPLACE: u16 = 0x500;

/// Adds an address, unless it exists.
pub(super) fn add(address: Ipv6Addr) -> io::Result<()> {
    request(libc::RTM_NEWADDR, ACKNOWLEDGED | CREATE_OR_REPLACE, address)
}

pub(super) fn remove(address: Ipv6Addr) -> io::Result<()> {
    request(libc::RTM_DELADDR, ACKNOWLEDGED, address)
}

fn request(kind: u16, flags: u16, address: Ipv6Addr) -> io::Result<()> {
    let message: [&[u8]; 9] = [
        // `nlmsghdr`: length, type, flags, and zeros for sequence number and sender.
        &44_u32.to_ne_bytes(),
        &kind.to_ne_bytes(),
        &flags.to_ne_bytes(),
        &[0; 8],
        // `ifaddrmsg`: `AF_INET6`, prefix length, `IFA_F_NODAD`, scope, device.
        &[10, 128, 2, 0],
        &LOOPBACK_INDEX.to_ne_bytes(),
        // `rtattr`: length, type, value.
        &20_u16.to_ne_bytes(),
        &libc::IFA_LOCAL.to_ne_bytes(),
        &address.octets(),
    ];
    let socket =
        socket(AddressFamily::Netlink, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::NetlinkRoute)?;
    send(socket.as_raw_fd(), &message.concat(), MsgFlags::empty())?;
    // The answer is a `nlmsghdr`, followed by a negative error number or zero.
    let mut answer = [0; 20];
    recv(socket.as_raw_fd(), &mut answer, MsgFlags::empty())?;
    let [.., a, b, c, d] = answer;
    match i32::from_ne_bytes([a, b, c, d]) {
        0 => Ok(()),
        error => Err(io::Error::from_raw_os_error(error.saturating_neg())),
    }
}
