//! A network namespace for each proxy, on a bridge that leads nowhere else. It lets a machine drop
//! packets, which a killed process on loopback cannot.

use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use crate::journal::{NAMES, Side};

/// No interface has this address.
const NOWHERE: &str = "02:00:00:00:00:ff";

pub(super) struct Network {
    number: u32,
}

fn ip(arguments: &str) {
    let output = Command::new("ip").args(arguments.split(' ')).output().unwrap();
    assert!(output.status.success(), "ip {arguments}: {output:?}");
}

impl Network {
    pub(super) fn new() -> Self {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let number = std::process::id() % 60 * 4 + COUNT.fetch_add(1, Ordering::Relaxed);
        let this = Self { number };
        let bridge = this.name("");
        ip(&format!("link add {bridge} address 02:00:00:00:00:01 type bridge"));
        // The first address is the source of the clients' packets.
        for address in [this.host(2), this.brokers(), this.single_address()] {
            ip(&format!("address add {address}/24 dev {bridge}"));
        }
        ip(&format!("link set {bridge} up"));
        (0..NAMES.len()).for_each(|side| this.add_machine(side));
        this
    }

    fn add_machine(&self, side: Side) {
        let (name, bridge, host) = (self.namespace(side), self.name(""), self.proxy(side));
        ip(&format!("netns add {name}"));
        ip(&format!("link add {name} type veth peer name eth0 netns {name}"));
        ip(&format!("link set {name} master {bridge} up"));
        ip(&format!("-n {name} address add {host}/24 dev eth0"));
        ip(&format!("-n {name} link set eth0 address 02:00:00:00:01:0{side} up"));
        ip(&format!("-n {name} link set lo up"));
        // Without ARP, the clients never learn that a machine is gone.
        ip(&format!(
            "neighbor add {host} lladdr 02:00:00:00:01:0{side} dev {bridge} nud permanent"
        ));
    }

    fn name(&self, suffix: &str) -> String {
        format!("rtp{}{suffix}", self.number)
    }

    /// In the range that RFC 2544 reserves for tests.
    pub(super) fn host(&self, host: usize) -> String {
        format!("198.18.{}.{host}", self.number)
    }

    pub(super) fn brokers(&self) -> String {
        self.host(1)
    }

    pub(super) fn single_address(&self) -> String {
        self.host(10)
    }

    pub(super) fn proxy(&self, side: Side) -> String {
        self.host(7 + side)
    }

    pub(super) fn namespace(&self, side: Side) -> String {
        self.name(NAMES[side])
    }

    pub(super) fn set_connected(&self, side: Side, is_connected: bool) {
        let master =
            if is_connected { format!("master {}", self.name("")) } else { "nomaster".into() };
        ip(&format!("link set {} {master}", self.namespace(side)));
    }

    /// Drops all packets to and from [`Self::single_address`].
    pub(super) fn silence_single_address(&self) {
        let (address, bridge) = (self.single_address(), self.name(""));
        ip(&format!("address delete {address}/24 dev {bridge}"));
        ip(&format!("neighbor replace {address} lladdr {NOWHERE} dev {bridge} nud permanent"));
    }

    pub(super) fn set_reaches_brokers(&self, side: Side, reaches: bool) {
        let next_hop = if reaches { "02:00:00:00:00:01" } else { NOWHERE };
        let (name, brokers) = (self.namespace(side), self.brokers());
        ip(&format!(
            "-n {name} neighbor replace {brokers} lladdr {next_hop} dev eth0 nud permanent"
        ));
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        let delete =
            |kind: &str, name: String| Command::new("ip").args([kind, "delete", &name]).output();
        for side in 0..NAMES.len() {
            drop(delete("link", self.namespace(side)));
            drop(delete("netns", self.namespace(side)));
        }
        drop(delete("link", self.name("")));
    }
}
