//! Lists a process's TCP connections from `/proc`.

use std::collections::{BTreeSet, HashSet};
use std::fs;

use crate::process::ProxyProcess;

/// An established IPv4 connection. The ports identify it, because all traffic is on loopback.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Socket {
    pub(crate) local: u16,
    pub(crate) remote: u16,
}

const ESTABLISHED: &str = "01";

/// The local ports of the proxy's open connections to loopback port `port`.
pub(crate) fn connections_to(proxy: &ProxyProcess, port: u16) -> BTreeSet<u16> {
    let sockets = of_process(proxy.pid()).into_iter();
    sockets.filter(|socket| socket.remote == port).map(|socket| socket.local).collect()
}

/// The established connections of process `pid`.
pub(crate) fn of_process(pid: u32) -> Vec<Socket> {
    let inodes: HashSet<String> = fs::read_dir(format!("/proc/{pid}/fd"))
        .expect("the process is running")
        .filter_map(|entry| {
            let target = fs::read_link(entry.ok()?.path()).ok()?;
            Some(target.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.to_owned())
        })
        .collect();
    let table = fs::read_to_string("/proc/net/tcp").expect("/proc/net/tcp is readable");
    table.lines().skip(1).filter_map(|line| established(line, &inodes)).collect()
}

fn established(line: &str, inodes: &HashSet<String>) -> Option<Socket> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let [_, local, remote, state, ..] = fields.as_slice() else { return None };
    let inode = *fields.get(9)?;
    (*state == ESTABLISHED && inodes.contains(inode))
        .then_some(Socket { local: port(local)?, remote: port(remote)? })
}

/// `0100007F:1F90` is port 8080 of 127.0.0.1.
fn port(address: &str) -> Option<u16> {
    u16::from_str_radix(address.rsplit(':').next()?, 16).ok()
}
