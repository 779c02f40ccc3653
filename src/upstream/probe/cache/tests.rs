use tokio::sync::{mpsc, oneshot};

use super::*;

const TEST_TTL: Duration = Duration::from_secs(30);

/// Forwards every probe to the test.
struct FakeProber(mpsc::UnboundedSender<(Bytes, oneshot::Sender<Option<ProbeVerdict>>)>);

impl Prober for FakeProber {
    type Sample = Bytes;

    const CACHE_TTL: Duration = TEST_TTL;
    const STALE_TTL: Duration = TEST_TTL;

    fn can_conclude(&self) -> bool {
        !self.0.is_closed()
    }

    async fn probe(&self, topic: &Bytes, _: &Bytes) -> Option<ProbeVerdict> {
        let (reply, response) = oneshot::channel();
        self.0.send((topic.clone(), reply)).unwrap();
        response.await.unwrap()
    }
}

struct Harness {
    topics: Arc<ProbeCache<FakeProber>>,
    probes: mpsc::UnboundedReceiver<(Bytes, oneshot::Sender<Option<ProbeVerdict>>)>,
    outcomes: mpsc::UnboundedSender<(u32, ProbeVerdict)>,
    verdicts: mpsc::UnboundedReceiver<(u32, ProbeVerdict)>,
}

impl Harness {
    fn new() -> Self {
        let (probes_tx, probes) = mpsc::unbounded_channel();
        let (outcomes, verdicts) = mpsc::unbounded_channel();
        Self {
            topics: Arc::new(ProbeCache::with_prober(FakeProber(probes_tx))),
            probes,
            outcomes,
            verdicts,
        }
    }

    /// Submits a numbered message.
    fn submit(&self, topic: &str, number: u32) {
        let outcomes = self.outcomes.clone();
        let report = move |verdict| drop(outcomes.send((number, verdict)));
        match self.topics.check(&topic.to_owned().into(), &Bytes::new()) {
            Some(mut probed) => drop(tokio::spawn(async move { probed.recv().await.map(report) })),
            None => report(ProbeVerdict::Accepted),
        }
    }

    /// Asserts that the next probe is for this topic, and returns its reply channel.
    async fn expect_probe(&mut self, topic: &'static str) -> oneshot::Sender<Option<ProbeVerdict>> {
        let (key, reply) = self.probes.recv().await.unwrap();
        assert_eq!(key, topic);
        reply
    }

    /// Takes the verdicts received so far, sorted by message number.
    fn take_verdicts(&mut self) -> Vec<(u32, ProbeVerdict)> {
        let mut verdicts: Vec<_> = std::iter::from_fn(|| self.verdicts.try_recv().ok()).collect();
        verdicts.sort_by_key(|(number, _)| *number);
        verdicts
    }

    fn is_cached(&self, topic: &'static str) -> bool {
        self.topics.is_cached(&topic.into())
    }
}

fn rejected() -> ProbeVerdict {
    ProbeVerdict::Rejected { code: 17, remark: "not exist".to_owned() }
}

async fn run_pending_tasks() {
    // With time paused, all runnable tasks run before the sleep ends.
    sleep(Duration::from_millis(1)).await;
}

#[tokio::test(start_paused = true)]
async fn waiters_share_one_probe() {
    let mut harness = Harness::new();
    (0..100).for_each(|number| harness.submit("new", number));
    harness.submit("other", 100);
    let (reply, other) = (harness.expect_probe("new").await, harness.expect_probe("other").await);
    assert_eq!((harness.take_verdicts(), harness.is_cached("new")), (vec![], false));
    reply.send(Some(ProbeVerdict::Accepted)).unwrap();
    run_pending_tasks().await;
    let all: Vec<_> = (0..100).map(|number| (number, ProbeVerdict::Accepted)).collect();
    assert_eq!(
        (harness.take_verdicts(), harness.is_cached("new"), harness.is_cached("other")),
        (all, true, false)
    );
    other.send(Some(ProbeVerdict::Accepted)).unwrap();
    run_pending_tasks().await;
    assert_eq!(
        (harness.take_verdicts(), harness.is_cached("other")),
        (vec![(100, ProbeVerdict::Accepted)], true)
    );
    assert!(harness.probes.try_recv().is_err());
}

#[tokio::test(start_paused = true)]
async fn expired_entry_is_refreshed_in_the_background() {
    let mut harness = Harness::new();
    harness.submit("T", 0);
    harness.expect_probe("T").await.send(Some(ProbeVerdict::Accepted)).unwrap();
    run_pending_tasks().await;
    sleep(TEST_TTL - Duration::from_millis(10)).await;
    assert!(harness.is_cached("T"));
    sleep(Duration::from_millis(20)).await;
    assert!(!harness.is_cached("T"));
    harness.submit("T", 1);
    harness.submit("T", 2);
    assert_eq!(harness.take_verdicts().len(), 3);
    // The topic was deleted, and the broker does not recreate it.
    harness.expect_probe("T").await.send(Some(rejected())).unwrap();
    run_pending_tasks().await;
    assert!(!harness.is_cached("T"));
    harness.submit("T", 3);
    assert_eq!(harness.take_verdicts(), []);
    harness.expect_probe("T").await.send(Some(ProbeVerdict::Accepted)).unwrap();
    run_pending_tasks().await;
    assert_eq!(harness.take_verdicts(), [(3, ProbeVerdict::Accepted)]);
}

#[tokio::test(start_paused = true)]
async fn old_entry_does_not_accept_a_message() {
    let mut harness = Harness::new();
    harness.submit("T", 0);
    harness.expect_probe("T").await.send(Some(ProbeVerdict::Accepted)).unwrap();
    run_pending_tasks().await;
    assert_eq!(harness.take_verdicts(), [(0, ProbeVerdict::Accepted)]);
    sleep(2 * TEST_TTL).await;
    harness.submit("T", 1);
    harness.expect_probe("T").await.send(Some(rejected())).unwrap();
    run_pending_tasks().await;
    assert_eq!(harness.take_verdicts(), [(1, rejected())]);
}

#[tokio::test(start_paused = true)]
async fn rejection_is_not_cached() {
    let mut harness = Harness::new();
    for number in [0, 2] {
        harness.submit("T", number);
        harness.submit("T", number + 1);
        harness.expect_probe("T").await.send(Some(rejected())).unwrap();
        run_pending_tasks().await;
        assert_eq!(harness.take_verdicts(), [(number, rejected()), (number + 1, rejected())]);
    }
    assert!(harness.topics.entries.is_empty());
}

#[tokio::test(start_paused = true)]
async fn inconclusive_probe_accepts_messages_and_retries() {
    let mut harness = Harness::new();
    let started = Instant::now();
    harness.submit("silent", 0);
    harness.submit("busy", 1);
    let _never = harness.expect_probe("silent").await;
    harness.expect_probe("busy").await.send(None).unwrap();
    run_pending_tasks().await;
    assert_eq!(harness.take_verdicts(), [(1, ProbeVerdict::Accepted)]);
    assert!(harness.is_cached("busy"));
    assert_eq!(harness.verdicts.recv().await, Some((0, ProbeVerdict::Accepted)));
    assert_eq!(started.elapsed(), FIRST_PROBE_TIMEOUT.get());
    let limit = RequestTimeout::from_secs(2).get();
    assert!(started.elapsed() < limit, "too close to the clients' timeout");
    for _ in 0..2 {
        let (_, reply) = harness.probes.recv().await.unwrap();
        reply.send(Some(ProbeVerdict::Accepted)).unwrap();
    }
    assert!(started.elapsed() < 2 * FIRST_PROBE_TIMEOUT.get() + Duration::from_millis(250));
}

#[tokio::test(start_paused = true)]
async fn probes_and_memory_are_bounded() {
    let mut harness = Harness::new();
    (0..2 * MAX_CONCURRENT_PROBES).for_each(|number| harness.submit(&number.to_string(), 0));
    assert_eq!(
        std::iter::from_fn(|| harness.verdicts.try_recv().ok()).count(),
        MAX_CONCURRENT_PROBES,
        "not probed"
    );
    run_pending_tasks().await;
    let mut replies: Vec<_> = std::iter::from_fn(|| harness.probes.try_recv().ok()).collect();
    assert_eq!(replies.len(), MAX_CONCURRENT_PROBES);
    for number in 0..MAX_CACHED_KEYS {
        replies.drain(..).for_each(|(_, reply)| reply.send(Some(ProbeVerdict::Accepted)).unwrap());
        run_pending_tasks().await;
        harness.submit(&(number + 2 * MAX_CONCURRENT_PROBES).to_string(), 0);
        run_pending_tasks().await;
        replies.extend(std::iter::from_fn(|| harness.probes.try_recv().ok()));
    }
    assert!(harness.topics.entries.len() <= MAX_CACHED_KEYS, "{}", harness.topics.entries.len());
}

#[tokio::test(start_paused = true)]
async fn old_entry_accepts_a_message_during_an_outage() {
    let mut harness = Harness::new();
    harness.submit("T", 1);
    harness.expect_probe("T").await.send(Some(ProbeVerdict::Accepted)).unwrap();
    run_pending_tasks().await;
    harness.take_verdicts();
    tokio::time::advance(3 * TEST_TTL).await;
    harness.probes.close();
    harness.submit("T", 2);
    assert_eq!(harness.take_verdicts(), [(2, ProbeVerdict::Accepted)]);
}
