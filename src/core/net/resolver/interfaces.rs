//! Lists the network interfaces on which mDNS can be used.

use std::ffi::{c_int, c_uint};
use std::net::IpAddr;
use std::{io, ptr};

/// One address of a network interface.
#[derive(Clone, Copy, Debug)]
pub struct Interface {
    /// The kernel's index of the interface.
    pub index: u32,
    /// The address.
    pub address: IpAddr,
    /// The mask of the address's subnet.
    pub netmask: IpAddr,
}

impl Interface {
    /// Whether `address` is in this subnet.
    pub(super) fn contains(&self, address: IpAddr) -> bool {
        match (self.address, self.netmask, address) {
            (IpAddr::V4(own), IpAddr::V4(mask), IpAddr::V4(other)) => own & mask == other & mask,
            (IpAddr::V6(own), IpAddr::V6(mask), IpAddr::V6(other)) => own & mask == other & mask,
            _ => false,
        }
    }
}

/// The addresses of the interfaces that are running and support multicast. Tunnels are left out, as
/// in Avahi.
pub(in crate::net) fn list() -> io::Result<Vec<Interface>> {
    const REQUIRED: c_uint = (libc::IFF_UP | libc::IFF_RUNNING | libc::IFF_MULTICAST) as c_uint;
    const EXCLUDED: c_uint = libc::IFF_POINTOPOINT as c_uint;
    let mut list = ptr::null_mut();
    // SAFETY: `list` is valid for writes.
    if unsafe { libc::getifaddrs(&mut list) } != 0 {
        return Err(io::Error::last_os_error());
    }
    let mut found = Vec::new();
    let mut next = list;
    // SAFETY: the entries are valid until `freeifaddrs`, and the list ends with a null pointer.
    while let Some(entry) = unsafe { next.as_ref() } {
        next = entry.ifa_next;
        // SAFETY: `getifaddrs` sets both pointers to null or to complete socket addresses.
        let addresses =
            unsafe { read_address(entry.ifa_addr).zip(read_address(entry.ifa_netmask)) };
        if let Some((address, netmask)) =
            addresses.filter(|_| entry.ifa_flags & (REQUIRED | EXCLUDED) == REQUIRED)
        {
            // SAFETY: the name is NUL-terminated.
            found.push(Interface {
                index: unsafe { libc::if_nametoindex(entry.ifa_name) },
                address,
                netmask,
            });
        }
    }
    // SAFETY: the list came from `getifaddrs`, and no reference into it remains.
    unsafe { libc::freeifaddrs(list) };
    // An interface that has just disappeared has no index.
    found.retain(|interface| interface.index != 0);
    Ok(found)
}

/// The IP address in a socket address. `None` for a null pointer or another address family.
///
/// # Safety
/// `address` must be null, or point to a complete socket address of the family that it states.
unsafe fn read_address(address: *const libc::sockaddr) -> Option<IpAddr> {
    // SAFETY: by the caller's guarantee, the family gives the type behind the pointer.
    unsafe {
        match c_int::from(address.as_ref()?.sa_family) {
            libc::AF_INET => Some(
                address
                    .cast::<libc::sockaddr_in>()
                    .read_unaligned()
                    .sin_addr
                    .s_addr
                    .to_ne_bytes()
                    .into(),
            ),
            libc::AF_INET6 => {
                Some(address.cast::<libc::sockaddr_in6>().read_unaligned().sin6_addr.s6_addr.into())
            }
            _ => None,
        }
    }
}
