//! The name of a proxy without `--name`.
//!
//! The same command must get the same name on an empty disk, and two proxies must get different
//! ones. Changing these rules would hide the journals of existing installations from a recovery.

use std::net::{IpAddr, Ipv4Addr};

use xxhash_rust::xxh3::xxh3_64;

use super::journal::MAX_NAME_BYTES;
use super::{Invalid, Settings, is_loopback_host};

/// Docker and Podman name a container's host after this many digits of its id.
const CONTAINER_ID_DIGITS: usize = 12;
/// Our image and Podman set the first. The name of a pod or a task changes, or is unique only in its
/// namespace.
const CONTAINER_VARIABLES: [&str; 3] =
    ["container", "KUBERNETES_SERVICE_HOST", "ECS_CONTAINER_METADATA_URI_V4"];
/// A separator and eight hexadecimal digits.
const HASH_BYTES: usize = 9;

/// The machine that the proxy runs on.
#[derive(Debug)]
pub(crate) struct Machine {
    /// In lower case. Empty if it is unknown.
    host_name: String,
    is_container: bool,
}

impl Machine {
    pub(crate) fn current() -> Self {
        let host_name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
        Self {
            host_name: host_name.trim().to_ascii_lowercase(),
            is_container: std::process::id() == 1
                || CONTAINER_VARIABLES.iter().any(|it| std::env::var_os(it).is_some()),
        }
    }

    /// The host name, the IP of `--listen` if that selects an interface, and its port.
    pub(crate) fn default_name(&self, settings: &Settings) -> Result<String, Invalid> {
        let ip = settings.listen.ip();
        // Opening the port to other machines does not change the name.
        let is_specific = !ip.is_unspecified() && ip != IpAddr::V4(Ipv4Addr::LOCALHOST);
        let mut parts = vec![self.host(settings)?];
        parts.extend(is_specific.then(|| ip.to_string()));
        parts.push(match settings.listen.port() {
            // Several proxies can have this port, but not the same directory.
            0 => {
                let dir = std::path::absolute(&settings.data_dir).unwrap_or_default();
                short_hash(dir.as_os_str().as_encoded_bytes())
            }
            port => port.to_string(),
        });
        parts.dedup();
        Ok(to_name(&parts.join("-")))
    }

    /// What tells this machine from the others.
    fn host(&self, settings: &Settings) -> Result<String, Invalid> {
        let name = &self.host_name;
        let is_container_id =
            name.len() == CONTAINER_ID_DIGITS && name.bytes().all(|it| it.is_ascii_hexdigit());
        let is_shared = name.starts_with("localhost") || matches!(name.as_str(), "" | "(none)");
        let cause = if self.is_container || is_container_id {
            "the host name of a container can change with each start".to_owned()
        } else if !is_shared {
            return Ok(name.clone());
        } else if !is_loopback_host(&settings.advertise) {
            return Ok(settings.advertise.to_ascii_lowercase());
        } else {
            format!("the host name {name:?} does not tell this machine from others")
        };
        Err(Invalid(format!(
            "--name is required, because {cause}. Choose one that is unique among the proxies of \
             the cluster, and keep it: an empty --data-dir recovers the messages of its name. With \
             --journal=false instead, the messages depend on one disk"
        )))
    }
}

/// Replaces the characters that a name cannot have, and shortens it.
fn to_name(text: &str) -> String {
    let name = text.replace(|it: char| !it.is_ascii_alphanumeric() && it != '_', "-");
    if name.len() <= MAX_NAME_BYTES {
        return name;
    }
    format!("{}-{}", &name[..MAX_NAME_BYTES - HASH_BYTES], short_hash(text.as_bytes()))
}

fn short_hash(bytes: &[u8]) -> String {
    format!("{:08x}", xxh3_64(bytes) >> 32)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::journal::parse_name;

    fn settings(listen: &str, advertise: &str) -> Settings {
        let defaults = Settings::new("10.0.0.1:9876").unwrap();
        let (listen, advertise) = (listen.parse().unwrap(), advertise.to_owned());
        Settings { listen, advertise, data_dir: "/srv/timers".into(), ..defaults }
    }

    fn name_on(host_name: &str, settings: &Settings) -> Result<String, Invalid> {
        Machine { host_name: host_name.to_owned(), is_container: false }.default_name(settings)
    }

    #[test]
    fn the_name_has_the_host_and_the_address() {
        for (host, listen, advertise, expected) in [
            ("shop1", "127.0.0.1:9877", "127.0.0.1", "shop1-9877"),
            ("shop1", "0.0.0.0:9877", "10.0.0.7", "shop1-9877"),
            ("shop1", "[::]:9887", "10.0.0.7", "shop1-9887"),
            ("shop1", "127.0.0.2:9877", "127.0.0.2", "shop1-127-0-0-2-9877"),
            ("shop1.example", "10.0.0.7:9877", "10.0.0.7", "shop1-example-10-0-0-7-9877"),
            ("localhost", "10.0.0.7:9877", "10.0.0.7", "10-0-0-7-9877"),
            ("localhost.localdomain", "0.0.0.0:9877", "10.0.0.8", "10-0-0-8-9877"),
            ("localhost", "10.0.0.7:9877", "MQ.example", "mq-example-10-0-0-7-9877"),
        ] {
            assert_eq!(name_on(host, &settings(listen, advertise)).unwrap(), expected);
        }
    }

    #[test]
    fn a_host_name_that_identifies_no_machine_is_refused() {
        let local = settings("127.0.0.1:9877", "127.0.0.1");
        for host in ["", "(none)", "localhost", "localhost.localdomain", "3f2a9c41be07"] {
            assert!(name_on(host, &local).unwrap_err().0.starts_with("--name is required"));
        }
        let pod = Machine { host_name: "shop-0".to_owned(), is_container: true };
        assert!(pod.default_name(&settings("10.0.0.7:9877", "10.0.0.7")).is_err());
    }

    #[test]
    fn proxies_on_any_free_port_differ_by_their_directory() {
        let first = settings("127.0.0.1:0", "127.0.0.1");
        let second = Settings { data_dir: "/srv/others".into(), ..first.clone() };
        assert_ne!(name_on("shop1", &first).unwrap(), name_on("shop1", &second).unwrap());
    }

    #[test]
    fn long_names_stay_valid_and_distinct() {
        let host = format!("{}.é", "n".repeat(61));
        let [first, second] = ["127.0.0.1:9877", "127.0.0.1:9887"]
            .map(|listen| name_on(&host, &settings(listen, "127.0.0.1")).unwrap());
        assert_eq!(parse_name(&first).unwrap(), first);
        assert_ne!(first, second);
    }
}
