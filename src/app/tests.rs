//! The monitoring endpoints of a proxy during its startup and shutdown.

use serde_json::{Value, json};
use tempfile::TempDir;

use super::*;
use crate::api::client::{AdminClient, Request};
use crate::clock::SystemClock;
use crate::config::BrokerPorts;
use crate::shutdown::Stage;

/// A proxy whose name server never responds.
struct Proxy {
    app: App,
    _name_server: TcpListener,
    _dir: TempDir,
}

impl Proxy {
    async fn start() -> Self {
        let name_server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let dir = tempfile::tempdir().unwrap();
        let address = name_server.local_addr().unwrap().to_string();
        let mut settings = Settings::new(&address).unwrap().without_journal();
        settings.listen.set_port(0);
        settings.admin.set_port(0);
        settings.broker_ports = BrokerPorts::Any;
        settings.data_dir = dir.path().join("data");
        settings.min_free = 0;
        test_support::data_dir::create_small(&settings.data_dir);
        let app = App::start(settings, Arc::new(SystemClock::new())).await.unwrap();
        Self { app, _name_server: name_server, _dir: dir }
    }

    /// Status and body.
    async fn get(&self, path: &str) -> (u16, String) {
        let client = AdminClient::new(self.app.admin, "", None);
        let response = client.send(&Request::get(path), Duration::from_secs(20)).await.unwrap().0;
        (response.status().as_u16(), String::from_utf8(response.body().to_vec()).unwrap())
    }

    /// The status of `/ready`, and its unmet conditions.
    async fn ready(&self) -> (u16, Value) {
        let (status, body) = self.get("/ready").await;
        (status, serde_json::from_str::<Value>(&body).unwrap()["missing"].take())
    }
}

#[tokio::test]
async fn ready_lists_unmet_conditions() {
    let mut proxy = Proxy::start().await;
    let context = Arc::clone(&proxy.app.context);
    context.store.wait_recovered().await;
    while context.store.is_key_index_starting() {
        tokio::task::yield_now().await;
    }
    assert_eq!(proxy.ready().await, (503, json!(["recovered", "nameServer", "storeHealthy"])));
    proxy.app.ready().await.unwrap();
    assert_eq!(proxy.ready().await, (503, json!(["nameServer"])));
    proxy.app.stop.enter(Stage::LameDuck);
    assert_eq!(proxy.ready().await, (503, json!(["nameServer", "running"])));
    proxy.app.stop().await;
}

#[tokio::test]
async fn metrics_are_served_until_the_last_shutdown_stage() {
    let proxy = Proxy::start().await;
    proxy.app.stop.enter(Stage::Draining);
    let (status, page) = proxy.get("/metrics").await;
    assert_eq!(status, 200);
    assert!(page.contains("\nrocketmq_timer_proxy_store_accepted_total 0\n"), "{page}");
    assert!(page.ends_with("# EOF\n"));

    let _idle = tokio::net::TcpStream::connect(proxy.app.admin).await.unwrap();
    proxy.app.stop.enter(Stage::Cut);
    let closed = async { while tokio::net::TcpStream::connect(proxy.app.admin).await.is_ok() {} };
    test_support::with_timeout("the admin port to close", closed).await;
    proxy.app.stop().await;
}
