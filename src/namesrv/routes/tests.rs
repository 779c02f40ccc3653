use super::lru_cache::{MAX_BYTES, MAX_TOPICS};
use super::*;
use crate::clock::ManualClock;

fn body(address: &str) -> String {
    format!(r#"{{"brokerDatas":[{{"brokerAddrs":{{0:"{address}"}},"brokerName":"a"}}]}}"#)
}

fn read_file(path: &Path) -> RouteTable {
    let file = StateFile::new(Disk::default(), path.to_owned(), Policy::Cache);
    file.load().unwrap().map(|saved| into_table(saved, path)).unwrap_or_default()
}

fn quoted(body: &str) -> String {
    body.replace("{0:", "{\"0\":")
}

struct Fixture {
    settings: RouteSettings,
    clock: ManualClock,
    metrics: Metrics,
    _dir: tempfile::TempDir,
}

impl Fixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut settings = RouteSettings::in_dir(dir.path());
        settings.write_after = Duration::from_millis(1);
        Self { settings, clock: ManualClock::new(0), metrics: Metrics::new(), _dir: dir }
    }

    fn start(&self) -> LastRoutes {
        let clock = Arc::new(self.clock.clone());
        LastRoutes::start(Disk::default(), self.settings.clone(), clock, self.metrics.clone())
            .unwrap()
    }
}

fn cached(routes: &LastRoutes, topic: &str, standard: bool) -> Option<String> {
    let body = routes.last(topic, standard)?;
    Some(String::from_utf8(body.to_vec()).unwrap())
}

#[tokio::test]
async fn each_client_gets_its_expected_id_quoting() {
    let routes = Fixture::new().start();
    let plain = body("h:1");
    for fetched in [plain.clone(), quoted(&plain)] {
        routes.learn("T", &fetched.into(), true).unwrap();
        let quotes = routes.shared.state.lock().table.quotes;
        let standard = if quotes == Some(true) { quoted(&plain) } else { plain.clone() };
        assert_eq!(cached(&routes, "T", true), Some(standard), "{quotes:?}");
        assert_eq!(cached(&routes, "T", false), Some(plain.clone()));
    }
    // A response to an old client does not show whether the name server quotes ids.
    routes.learn("T", &plain.clone().into(), false).unwrap();
    assert_eq!(cached(&routes, "T", true), Some(quoted(&plain)));
    assert_eq!(cached(&routes, "U", true), None);
    assert!(routes.learn("U", &"[".into(), true).is_err());
    assert_eq!(cached(&routes, "U", true), None);
}

#[tokio::test]
async fn routes_are_saved_and_reloaded() {
    let fixture = Fixture::new();
    let routes = fixture.start();
    routes.learn("T \"\u{e9}", &quoted(&body("h:1")).into(), true).unwrap();
    routes.learn("U", &body("h:2").into(), false).unwrap();
    let written = async {
        while read_file(&fixture.settings.file).len() < 2 {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(120), written).await.expect("the file");
    let again = fixture.start();
    assert_eq!(cached(&again, "T \"\u{e9}", true), Some(quoted(&body("h:1"))));
    assert_eq!(cached(&again, "U", false), Some(body("h:2")));
    // An unchanged route causes no write.
    std::fs::remove_file(&fixture.settings.file).unwrap();
    again.learn("U", &body("h:2").into(), false).unwrap();
    again.flush().await;
    assert!(!fixture.settings.file.exists());
    again.learn("U", &body("h:3").into(), false).unwrap();
    again.flush().await;
    assert_eq!(cached(&fixture.start(), "U", false), Some(body("h:3")));
}

#[tokio::test]
async fn skips_corrupt_files_and_entries() {
    let fixture = Fixture::new();
    for corrupt in ["", "{", r#"{"format":2,"quotes":null,"routes":[]}"#] {
        std::fs::write(&fixture.settings.file, corrupt).unwrap();
        assert_eq!(read_file(&fixture.settings.file).len(), 0, "{corrupt:?}");
    }
    let good = serde_json::to_string(&body("h:1")).unwrap();
    let text = format!(
        r#"{{"format":1,"quotes":null,"routes":[{{"topic":"T","body":"{{"}},{{"topic":"U","body":{good}}}]}}"#
    );
    std::fs::write(&fixture.settings.file, text).unwrap();
    let routes = fixture.start();
    assert_eq!(
        (cached(&routes, "T", false), cached(&routes, "U", false)),
        (None, Some(body("h:1")))
    );
}

#[tokio::test]
async fn failed_write_is_retried() {
    let fixture = Fixture::new();
    let routes = fixture.start();
    let blocker = fixture.settings.file.with_added_extension("new");
    std::fs::create_dir(&blocker).unwrap();
    routes.learn("T", &body("h:1").into(), false).unwrap();
    routes.flush().await;
    assert!(!fixture.settings.file.exists());
    std::fs::remove_dir(&blocker).unwrap();
    routes.flush().await;
    assert_eq!(cached(&fixture.start(), "T", false), Some(body("h:1")));
}

#[tokio::test]
async fn evicts_topic_that_stays_unknown() {
    let fixture = Fixture::new();
    let routes = fixture.start();
    routes.learn("T", &body("h:1").into(), false).unwrap();
    routes.unknown("T");
    fixture.clock.advance(Duration::from_secs(39));
    routes.unknown("T");
    assert!(cached(&routes, "T", false).is_some());
    // A successful response restarts the grace period.
    routes.learn("T", &body("h:1").into(), false).unwrap();
    fixture.clock.advance(Duration::from_secs(1));
    routes.unknown("T");
    assert!(cached(&routes, "T", false).is_some());
    fixture.clock.advance(Duration::from_secs(40));
    routes.unknown("T");
    assert_eq!(cached(&routes, "T", false), None);
    routes.flush().await;
    assert_eq!(cached(&fixture.start(), "T", false), None);
}

#[test]
fn evicts_least_recently_used_when_full() {
    let mut table = RouteTable::default();
    for n in 0..MAX_TOPICS {
        assert!(table.put(&n.to_string(), "x".into()));
    }
    assert!(table.get("0").is_some());
    assert!(table.put("one more", "x".into()));
    assert_eq!((table.len(), table.get("1")), (MAX_TOPICS, None));
    assert!(table.get("0").is_some());

    let mut table = RouteTable::default();
    for topic in ["a", "b", "c"] {
        table.put(topic, topic.repeat(MAX_BYTES / 2 - 1).into());
    }
    assert_eq!((table.len(), table.get("a")), (2, None));
    // An oversized route evicts no other topic.
    assert!(!table.put("d", vec![b'x'; MAX_BYTES].into()));
    assert_eq!((table.len(), table.all().len()), (2, 2));
    assert!(table.put("b", vec![b'x'; MAX_BYTES].into()), "the stale body is removed");
    assert_eq!(table.len(), 1);
}

#[tokio::test]
async fn topics_with_the_same_route_share_its_memory_and_its_entry_in_the_file() {
    let fixture = Fixture::new();
    let routes = fixture.start();
    let large = body(&"h".repeat(1 << 20));
    for topic in 0..2 * (MAX_BYTES >> 20) {
        routes.shared.state.lock().table.put(&topic.to_string(), large.clone().into());
    }
    routes.learn("U", &body("h:1").into(), false).unwrap();
    routes.flush().await;
    assert!(fixture.settings.file.metadata().unwrap().len() < 2 << 20);
    let again = fixture.start();
    for topic in ["0", "100"] {
        assert_eq!(cached(&again, topic, false).as_ref(), Some(&large));
    }
}
