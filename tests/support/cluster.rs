//! A stock name server and broker, started from the jars that tests/run.sh provides.

pub mod broker_config;
pub mod replicated;

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use serde_json::{Map, Value, json};

use self::broker_config::{BrokerPorts, LONG_TIMEOUTS, QUICK_CHECK_BACKS, identity};
use crate::child_guard::{ChildGuard, poll_until};
use crate::ports::ReservedPorts;
use crate::tls::CertFiles;

/// The broker's name in routes.
pub const BROKER_NAME: &str = "stock-broker";

/// A small heap, fast startup, and the module access that a 4.x broker needs on a modern JDK.
pub const JVM_FLAGS: &[&str] = &[
    "-Xms256m",
    "-Xmx768m",
    "-XX:+UseSerialGC",
    "-XX:TieredStopAtLevel=1",
    "-XX:+UnlockDiagnosticVMOptions",
    "-XX:-BytecodeVerificationRemote",
    "-XX:-UsePerfData",
    "--add-exports=java.base/sun.nio.ch=ALL-UNNAMED",
    "--add-exports=java.base/jdk.internal.ref=ALL-UNNAMED",
    "--add-opens=java.base/java.nio=ALL-UNNAMED",
    "--add-opens=java.base/sun.nio.ch=ALL-UNNAMED",
];

const STARTUP_TIMEOUT: Duration = Duration::from_secs(180);

/// One name server and one master. Both are killed on drop or when the test process exits.
pub struct Cluster {
    /// `127.0.0.1:port` of the name server.
    pub namesrv: String,
    /// `127.0.0.1:port` of the broker.
    pub broker: String,
    _broker: ChildGuard,
    namesrv_process: ChildGuard,
}

impl Cluster {
    /// Starts the given RocketMQ version and waits until the broker is registered.
    pub fn start(version: &str) -> Cluster {
        Cluster::start_with(&StockOptions::new(version))
    }

    /// Like [`Cluster::start`], with ACL enabled. `accounts` is the content of `plain_acl.yml`.
    pub fn start_with_acl(version: &str, accounts: &str) -> Cluster {
        Cluster::start_with(&StockOptions {
            accounts: Some(accounts),
            ..StockOptions::new(version)
        })
    }

    /// Like [`Cluster::start`], with a TLS certificate for both servers.
    pub fn start_with_tls(version: &str, cert_files: &CertFiles) -> Cluster {
        let flags = vec![
            "-Dtls.test.mode.enable=false".to_owned(),
            format!("-Dtls.server.certPath={}", cert_files.cert.display()),
            format!("-Dtls.server.keyPath={}", cert_files.key.display()),
        ];
        Cluster::start_with(&StockOptions { flags, has_tls: true, ..StockOptions::new(version) })
    }

    pub fn start_with(options: &StockOptions<'_>) -> Cluster {
        let (namesrv, namesrv_process) = start_namesrv(options);
        let (broker, broker_process) = start_broker(options, &namesrv, BROKER_NAME);
        Cluster { namesrv, broker, _broker: broker_process, namesrv_process }
    }

    /// Starts another master. Dropping the guard kills it with SIGKILL.
    pub fn add_master(&self, version: &str, name: &str) -> ChildGuard {
        start_broker(&StockOptions::new(version), &self.namesrv, name).1
    }

    /// The port of [`Cluster::broker`].
    pub fn broker_port(&self) -> u16 {
        port_of(&self.broker).expect("a port")
    }

    /// Whether a consumer of the group is registered with the broker.
    pub fn has_consumer(&self, group: &str) -> bool {
        consumer_ports(&self.broker, group).is_some_and(|ports| !ports.is_empty())
    }

    /// Creates a scratch directory that is removed with the cluster.
    pub fn scratch(&self) -> PathBuf {
        static NEXT: AtomicU32 = AtomicU32::new(1);
        let name = format!("client-{}", NEXT.fetch_add(1, Ordering::Relaxed));
        let dir = self.namesrv_process.dir().join(name);
        fs::create_dir_all(&dir).expect("the directory is created");
        dir
    }
}

/// Startup options for a stock name server or broker.
pub struct StockOptions<'a> {
    pub jars: PathBuf,
    /// Additional JVM flags, which take precedence.
    pub flags: Vec<String>,
    /// The content of `plain_acl.yml`.
    pub accounts: Option<&'a str>,
    /// Lines of `broker.conf` for the master of a [`Cluster`].
    pub settings: String,
    /// Whether the servers also accept TLS, as they do by default. Generating their keys takes
    /// three quarters of their startup time.
    pub has_tls: bool,
}

impl StockOptions<'_> {
    pub fn new(version: &str) -> Self {
        let jars = from_env(&dir_variable("JARS", version));
        StockOptions {
            jars,
            flags: Vec::new(),
            accounts: None,
            settings: LONG_TIMEOUTS.into(),
            has_tls: false,
        }
    }

    pub fn with_quick_check_backs(mut self) -> Self {
        self.settings += QUICK_CHECK_BACKS;
        self
    }
}

/// The environment variable that tests/run.sh sets to a version's `JARS` or `CLASSES` directory.
pub fn dir_variable(kind: &str, version: &str) -> String {
    format!("ROCKETMQ_TIMER_PROXY_TEST_{kind}_{}", version.replace('.', "_"))
}

/// Reads a path set by tests/run.sh. Panics if it is unset, so that no test is silently skipped.
pub fn from_env(name: &str) -> PathBuf {
    let value = std::env::var_os(name)
        .unwrap_or_else(|| panic!("{name} is not set: run ./tests/run.sh, which sets it"));
    PathBuf::from(value)
}

/// Creates a scratch directory that the caller must remove.
pub fn scratch_dir(prefix: &str) -> PathBuf {
    tempfile::Builder::new().prefix(prefix).tempdir().expect("a scratch directory").keep()
}

pub fn start_namesrv(options: &StockOptions<'_>) -> (String, ChildGuard) {
    let dir = scratch_dir("interop-namesrv");
    let ports = ReservedPorts::new(1);
    let conf = dir.join("ns.conf");
    fs::write(&conf, format!("listenPort={}\n", ports.first)).expect("ns.conf is written");
    let process = start_stock(options, "org.apache.rocketmq.namesrv.NamesrvStartup", &conf, dir);
    let address = ports.address();
    poll_until(
        STARTUP_TIMEOUT,
        || format!("the name server to listen: {}", process.output_tail()),
        || TcpStream::connect(&address).ok(),
    );
    (address, process.with_ports(ports))
}

pub fn start_broker(options: &StockOptions<'_>, namesrv: &str, name: &str) -> (String, ChildGuard) {
    let dir = scratch_dir("interop-broker");
    let ports = BrokerPorts::new();
    let conf = dir.join("broker.conf");
    let text = identity(name, &ports, namesrv, &dir.join("store")) + &options.settings;
    let acl = if options.accounts.is_some() { "aclEnable=true\n" } else { "" };
    fs::write(&conf, text + acl).expect("broker.conf is written");
    let process = start_stock(options, "org.apache.rocketmq.broker.BrokerStartup", &conf, dir);
    poll_until(
        STARTUP_TIMEOUT,
        || format!("the broker to register: {}", process.output_tail()),
        || cluster_info(namesrv).filter(|body| body.contains(name)),
    );
    (ports.address(), process.with_ports(ports.into()))
}

/// Runs a main class with the configuration file `conf`, and `dir` as its home directory.
pub fn start_stock(
    options: &StockOptions<'_>,
    class: &str,
    conf: &Path,
    dir: PathBuf,
) -> ChildGuard {
    fs::create_dir_all(dir.join("conf")).expect("the conf directory is created");
    if let Some(accounts) = options.accounts {
        fs::write(dir.join("conf/plain_acl.yml"), accounts).expect("plain_acl.yml is written");
    }
    for role in ["namesrv", "broker"] {
        let text = log_config(&dir.join(format!("{role}.log")));
        fs::write(dir.join(format!("conf/logback_{role}.xml")), text)
            .expect("logback file is written");
    }
    // Since 5.1, RocketMQ has its own copy of Logback, which by default opens dozens of files.
    let shaded_config = dir.join("conf/logback_shaded.xml");
    let text = log_config(&dir.join("server.log"));
    fs::write(&shaded_config, text.replace("ch.qos", "org.apache.rocketmq.logging.ch.qos"))
        .expect("logback file is written");
    // The guard ignores SIGTERM, and a JVM that inherits that cannot be shut down gracefully.
    let mut command = ["env", "--default-signal=TERM", "java"].map(String::from).to_vec();
    command.extend(JVM_FLAGS.iter().map(|&flag| flag.to_owned()));
    command.extend([
        format!("-Duser.home={}", dir.display()),
        format!("-Drmq.logback.configurationFile={}", shaded_config.display()),
    ]);
    if !options.has_tls {
        command.push("-Dtls.server.mode=disabled".to_owned());
    }
    command.extend(options.flags.iter().cloned());
    command.extend([
        "-cp".to_owned(),
        format!("{}/*", options.jars.display()),
        class.to_owned(),
        "-c".to_owned(),
        conf.display().to_string(),
    ]);
    let home = dir.display().to_string();
    ChildGuard::spawn(&command, &[("ROCKETMQ_HOME", &home)], dir)
}

/// Gives a broker its topics, by name and number of queues, before it starts. That saves waiting
/// for registrations, and for followers to copy them.
pub fn write_topics<'a>(store: &Path, topics: impl IntoIterator<Item = (&'a str, usize)>) {
    let entry = |(name, queues): (&str, usize)| {
        let config = json!({
            "topicName": name, "perm": 6, "readQueueNums": queues, "writeQueueNums": queues,
        });
        (name.to_owned(), config)
    };
    let table: Map<_, _> = topics.into_iter().map(entry).collect();
    fs::create_dir_all(store.join("config")).expect("the config directory is created");
    let text = json!({ "topicConfigTable": table }).to_string();
    fs::write(store.join("config/topics.json"), text).expect("topics.json is written");
}

pub fn log_config(log: &Path) -> String {
    format!(
        "<configuration><appender name=\"file\" class=\"ch.qos.logback.core.FileAppender\">\
         <file>{}</file><encoder><pattern>%d %p %t %m%n</pattern></encoder></appender>\
         <root level=\"WARN\"><appender-ref ref=\"file\"/></root></configuration>",
        log.display()
    )
}

/// The response body of GET_BROKER_CLUSTER_INFO.
fn cluster_info(namesrv: &str) -> Option<String> {
    request(namesrv, 106, "{}")
}

/// The response body of GET_ROUTEINFO_BY_TOPIC.
pub fn route(namesrv: &str, topic: &str) -> Option<String> {
    request(namesrv, 105, &format!(r#"{{"topic":"{topic}"}}"#))
}

/// The source port of each connection that a broker has registered for a consumer group.
fn consumer_ports(broker: &str, group: &str) -> Option<Vec<u16>> {
    const GET_CONSUMER_CONNECTION_LIST: u16 = 203;
    let fields = json!({ "consumerGroup": group }).to_string();
    let body = request(broker, GET_CONSUMER_CONNECTION_LIST, &fields)?;
    let body: Value = serde_json::from_str(&body).ok()?;
    let port = |connection: &Value| port_of(connection["clientAddr"].as_str()?);
    body["connectionSet"].as_array()?.iter().map(port).collect()
}

pub fn port_of(address: &str) -> Option<u16> {
    address.rsplit(':').next()?.parse().ok()
}

/// The response body of a request, or `None` on failure.
fn request(address: &str, code: u16, fields: &str) -> Option<String> {
    exchange(address, code, fields).map(|(_, body)| body)
}

/// Sends one request on a new connection. Returns the response's JSON header and its body.
pub fn exchange(address: &str, code: u16, fields: &str) -> Option<(Value, String)> {
    exchange_with_body(address, code, fields, &[])
}

pub fn exchange_with_body(
    address: &str,
    code: u16,
    fields: &str,
    body: &[u8],
) -> Option<(Value, String)> {
    let header = format!(
        r#"{{"code":{code},"extFields":{fields},"flag":0,"language":"JAVA","opaque":1,"serializeTypeCurrentRPC":"JSON","version":401}}"#
    );
    let length = u32::try_from(header.len()).ok()?;
    let mut frame = Vec::with_capacity(header.len() + 8);
    frame.extend((length + 4 + u32::try_from(body.len()).ok()?).to_be_bytes());
    frame.extend(length.to_be_bytes());
    frame.extend(header.as_bytes());
    frame.extend(body);
    let mut stream = TcpStream::connect(address).ok()?;
    stream.set_read_timeout(Some(Duration::from_secs(5))).ok()?;
    stream.write_all(&frame).ok()?;
    let mut length_bytes = [0; 4];
    stream.read_exact(&mut length_bytes).ok()?;
    let mut rest = vec![0; usize::try_from(u32::from_be_bytes(length_bytes)).ok()?];
    stream.read_exact(&mut rest).ok()?;
    let (header_length, rest) = rest.split_first_chunk::<4>()?;
    // The high byte is the serialization type.
    let header_length = usize::try_from(u32::from_be_bytes(*header_length) & 0x00ff_ffff).ok()?;
    let (header, body) = rest.split_at_checked(header_length)?;
    Some((serde_json::from_slice(header).ok()?, String::from_utf8(body.to_vec()).ok()?))
}
