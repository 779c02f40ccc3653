//! A DNS server on loopback, which a proxy uses in a mount namespace of its own. It needs root.

use std::collections::BTreeMap;
use std::fs;
use std::net::{Ipv4Addr, UdpSocket};
use std::os::unix::fs::PermissionsExt;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::thread::{sleep, spawn};
use std::time::Duration;

use crate::process::Settings;

const HEADER_BYTES: usize = 12;
const TYPE_A: [u8; 2] = [0, 1];
const SERVFAIL: u8 = 2;
const NXDOMAIN: u8 = 3;

pub(crate) struct Dns {
    ip: Ipv4Addr,
    zone: Arc<Mutex<Zone>>,
}

#[derive(Default)]
pub(crate) struct Zone {
    pub(crate) hosts: BTreeMap<&'static str, Vec<Ipv4Addr>>,
    pub(crate) delay: Duration,
    pub(crate) is_silent: bool,
    /// Queries for IPv4 addresses get SERVFAIL.
    pub(crate) fails_ipv4: bool,
    /// The number of queries for IPv4 addresses.
    pub(crate) queries: usize,
}

impl Dns {
    pub(crate) fn start() -> Self {
        let bind = |last| {
            let ip = Ipv4Addr::new(127, 53, 0, last);
            Some((ip, UdpSocket::bind((ip, 53)).ok()?))
        };
        let (ip, socket) = (1..=254).find_map(bind).expect("port 53; this test must run as root");
        socket.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
        let zone = Arc::default();
        let weak = Arc::downgrade(&zone);
        spawn(move || serve(&socket, &weak));
        Self { ip, zone }
    }

    pub(crate) fn zone(&self) -> MutexGuard<'_, Zone> {
        self.zone.lock().unwrap()
    }

    /// Makes this the only DNS server of a proxy that has not started yet.
    pub(crate) fn install(&self, settings: &mut Settings) {
        let [conf, script] = ["resolv.conf", "with-dns"].map(|it| settings.log.with_file_name(it));
        fs::write(&conf, format!("nameserver {}\n", self.ip)).unwrap();
        let text = format!(
            "#!/bin/sh\nexec unshare --mount sh -c \
             'mount --bind {} /etc/resolv.conf && exec \"$0\" \"$@\"' {} \"$@\"\n",
            conf.display(),
            settings.binary.display(),
        );
        // A child of another thread could inherit a descriptor that makes the script busy.
        let source = script.with_extension("txt");
        fs::write(&source, text).unwrap();
        assert!(
            std::process::Command::new("cp").args([&source, &script]).status().unwrap().success()
        );
        fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
        settings.binary = script;
    }
}

fn serve(socket: &UdpSocket, zone: &Weak<Mutex<Zone>>) {
    let mut query = [0; 512];
    while let Some(zone) = zone.upgrade() {
        let Ok((length, client)) = socket.recv_from(&mut query) else { continue };
        let mut zone = zone.lock().unwrap();
        let response = zone.respond(&query[..length]);
        let (socket, delay) = (socket.try_clone().unwrap(), zone.delay);
        if !zone.is_silent {
            spawn(move || {
                sleep(delay);
                drop(socket.send_to(&response, client));
            });
        }
    }
}

impl Zone {
    fn respond(&mut self, query: &[u8]) -> Vec<u8> {
        let (mut labels, mut at) = (Vec::new(), HEADER_BYTES);
        while let length @ 1.. = usize::from(query[at]) {
            labels.push(String::from_utf8_lossy(&query[at + 1..][..length]));
            at += 1 + length;
        }
        let is_ipv4 = query[at + 1..][..2] == TYPE_A;
        self.queries += usize::from(is_ipv4);
        let host = self.hosts.get(&*labels.join("."));
        let addresses = host.filter(|_| is_ipv4 && !self.fails_ipv4).cloned().unwrap_or_default();
        let code = match host {
            _ if is_ipv4 && self.fails_ipv4 => SERVFAIL,
            Some(_) => 0,
            None => NXDOMAIN,
        };
        let mut response = query[..at + 5].to_vec();
        let count = u8::try_from(addresses.len()).unwrap();
        response[2..HEADER_BYTES].copy_from_slice(&[0x85, 0x80 | code, 0, 1, 0, count, 0, 0, 0, 0]);
        for address in addresses {
            // The question's name, type A, class IN, a TTL of zero, and four bytes of data.
            response.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4]);
            response.extend(address.octets());
        }
        response
    }
}
