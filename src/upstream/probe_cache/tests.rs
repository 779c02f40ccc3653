use tokio::sync::{mpsc, oneshot};

use super::*;

const FRESH: Duration = Duration::from_secs(30);

/// Forwards every probe to the test.
struct ToTest(mpsc::UnboundedSender<(Bytes, oneshot::Sender<Option<Verdict>>)>);

impl Ask for ToTest {
    type Example = Bytes;

    const FRESH: Duration = FRESH;

    async fn ask(&self, topic: &Bytes, _: &Bytes) -> Option<Verdict> {
        let (answer, answered) = oneshot::channel();
        self.0.send((topic.clone(), answer)).unwrap();
        answered.await.unwrap()
    }
}

struct Rig {
    topics: Arc<Asked<ToTest>>,
    questions: mpsc::UnboundedReceiver<(Bytes, oneshot::Sender<Option<Verdict>>)>,
    outcomes: mpsc::UnboundedSender<(u32, Verdict)>,
    told: mpsc::UnboundedReceiver<(u32, Verdict)>,
}

impl Rig {
    fn new() -> Self {
        let (to_test, questions) = mpsc::unbounded_channel();
        let (outcomes, told) = mpsc::unbounded_channel();
        Self { topics: Arc::new(Asked::asking(ToTest(to_test))), questions, outcomes, told }
    }

    /// Submits a numbered message.
    fn message(&self, topic: &'static str, number: u32) {
        let outcomes = self.outcomes.clone();
        let then = move |verdict| drop(outcomes.send((number, verdict)));
        self.topics.ask(&topic.into(), &Bytes::new(), Box::new(then));
    }

    /// Asserts that the next probe is for this topic, and returns its reply channel.
    async fn asked(&mut self, topic: &'static str) -> oneshot::Sender<Option<Verdict>> {
        let (about, answer) = self.questions.recv().await.unwrap();
        assert_eq!(about, topic);
        answer
    }

    /// Takes the verdicts received so far, in order.
    fn told(&mut self) -> Vec<(u32, Verdict)> {
        std::iter::from_fn(|| self.told.try_recv().ok()).collect()
    }

    fn has(&self, topic: &'static str) -> bool {
        self.topics.has(&topic.into())
    }
}

fn refused() -> Verdict {
    Verdict::Refused { code: 17, remark: "not exist".to_owned() }
}

async fn settled() {
    // With time paused, all runnable tasks run before the sleep ends.
    sleep(Duration::from_millis(1)).await;
}

#[tokio::test(start_paused = true)]
async fn many_wait_in_order_for_one_answer_and_those_after_it_for_none() {
    let mut rig = Rig::new();
    (0..100).for_each(|number| rig.message("new", number));
    rig.message("other", 100);
    let (answer, other) = (rig.asked("new").await, rig.asked("other").await);
    assert_eq!((rig.told(), rig.has("new")), (vec![], false));
    answer.send(Some(Verdict::Fine)).unwrap();
    settled().await;
    let all: Vec<_> = (0..100).map(|number| (number, Verdict::Fine)).collect();
    assert_eq!((rig.told(), rig.has("new"), rig.has("other")), (all, true, false));
    other.send(Some(Verdict::Fine)).unwrap();
    settled().await;
    assert_eq!((rig.told(), rig.has("other")), (vec![(100, Verdict::Fine)], true));
    assert!(rig.questions.try_recv().is_err());
}

#[tokio::test(start_paused = true)]
async fn what_is_known_is_asked_again_after_a_while_and_nobody_waits_for_that() {
    let mut rig = Rig::new();
    rig.message("T", 0);
    rig.asked("T").await.send(Some(Verdict::Fine)).unwrap();
    settled().await;
    sleep(FRESH - Duration::from_millis(10)).await;
    assert!(rig.has("T"));
    sleep(Duration::from_millis(20)).await;
    assert!(!rig.has("T"));
    rig.message("T", 1);
    rig.message("T", 2);
    assert_eq!(rig.told().len(), 3);
    // The topic was deleted, and the broker does not recreate it.
    rig.asked("T").await.send(Some(refused())).unwrap();
    settled().await;
    assert!(!rig.has("T"));
    rig.message("T", 3);
    assert_eq!(rig.told(), []);
    rig.asked("T").await.send(Some(Verdict::Fine)).unwrap();
    settled().await;
    assert_eq!(rig.told(), [(3, Verdict::Fine)]);
}

#[tokio::test(start_paused = true)]
async fn a_refusal_is_for_those_who_waited_for_it_and_no_other() {
    let mut rig = Rig::new();
    for number in [0, 2] {
        rig.message("T", number);
        rig.message("T", number + 1);
        rig.asked("T").await.send(Some(refused())).unwrap();
        settled().await;
        assert_eq!(rig.told(), [(number, refused()), (number + 1, refused())]);
    }
    assert!(rig.topics.known.is_empty());
}

#[tokio::test(start_paused = true)]
async fn without_an_answer_messages_pass_and_the_question_is_repeated() {
    let mut rig = Rig::new();
    let begun = Instant::now();
    rig.message("silent", 0);
    rig.message("busy", 1);
    let _never = rig.asked("silent").await;
    rig.asked("busy").await.send(None).unwrap();
    settled().await;
    assert_eq!(rig.told(), [(1, Verdict::Fine)]);
    assert!(rig.has("busy"));
    assert_eq!(rig.told.recv().await, Some((0, Verdict::Fine)));
    assert_eq!(begun.elapsed(), PATIENCE);
    for _ in 0..2 {
        let (_, answer) = rig.questions.recv().await.unwrap();
        answer.send(Some(Verdict::Fine)).unwrap();
    }
    assert!(begun.elapsed() < 2 * PATIENCE + Duration::from_millis(250));
}

#[tokio::test(start_paused = true)]
async fn questions_and_memory_are_bounded() {
    let mut rig = Rig::new();
    let ask = |number: usize| {
        let told = rig.outcomes.clone();
        let then = move |verdict| drop(told.send((0, verdict)));
        rig.topics.ask(&number.to_string().into(), &Bytes::new(), Box::new(then));
    };
    (0..2 * AT_ONCE).for_each(ask);
    assert_eq!(std::iter::from_fn(|| rig.told.try_recv().ok()).count(), AT_ONCE, "not probed");
    settled().await;
    let mut answers: Vec<_> = std::iter::from_fn(|| rig.questions.try_recv().ok()).collect();
    assert_eq!(answers.len(), AT_ONCE);
    for number in 0..REMEMBERED {
        answers.drain(..).for_each(|(_, answer)| answer.send(Some(Verdict::Fine)).unwrap());
        settled().await;
        ask(number + 2 * AT_ONCE);
        settled().await;
        answers.extend(std::iter::from_fn(|| rig.questions.try_recv().ok()));
    }
    assert!(rig.topics.known.len() <= REMEMBERED, "{}", rig.topics.known.len());
}
