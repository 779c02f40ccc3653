//! Frames of 4 MB on slow or stalled links. Time moves only when a test advances it.

use std::ops::Range;

use futures_util::FutureExt;
use test_support::{FrozenTime, spin_until};

use super::*;
use crate::remoting::batch::put_entry;
use crate::session::frame_memory::{FrameKind, FramePermit};
use crate::util::slowdown::RequestTimeout;

const BODY_BYTES: usize = 4_000_000;
/// How many such frames one topic may have in memory.
const ROOM: usize = 12;
const STEP: RequestTimeout = RequestTimeout::from_millis(100);
/// A link needs 1.2 s for a frame.
const LINK_STEPS: usize = 12;
const DELAY: &str = "DELAY\u{1}2\u{2}";

/// Without a born time, which would age by the real clock.
fn send_to(topic: &'static str, properties: &str, body: &[u8]) -> Command {
    let mut command = send(1, properties, body);
    command.header.ext.set("b".into(), topic.into());
    command.header.ext.set("g".into(), "0".into());
    command
}

fn large_send() -> Command {
    send_to("topic", DELAY, &vec![0; BODY_BYTES])
}

fn batch(messages: usize, bytes: usize, properties: &str) -> Bytes {
    let (mut body, message) = (Vec::new(), vec![0; bytes / messages]);
    for _ in 0..messages {
        put_entry(&mut body, 0, &message, properties.as_bytes()).unwrap();
    }
    let mut command = send_to("topic", "", &body);
    command.header.code = 320;
    command.header.ext.set("m".into(), "true".into());
    command.encode()
}

/// A client that writes in the background, and the broker's side of its connection.
struct Producer {
    responses: CommandReader,
    writes: mpsc::UnboundedSender<Bytes>,
    broker: TcpStream,
}

async fn write_all(mut socket: TcpStream, mut writes: mpsc::UnboundedReceiver<Bytes>) {
    while let Some(bytes) = writes.recv().await
        && socket.write_all(&bytes).await.is_ok()
    {}
}

impl Producer {
    async fn connect(harness: &Harness) -> Self {
        let (client, broker) = harness.connect_pair().await;
        client.set_nodelay(true).unwrap();
        let socket = client.into_std().unwrap();
        let reader = TcpStream::from_std(socket.try_clone().unwrap()).unwrap();
        let writer = TcpStream::from_std(socket).unwrap();
        let (writes, queue) = mpsc::unbounded_channel();
        tokio::spawn(write_all(writer, queue));
        Self { responses: CommandReader::new(reader), writes, broker }
    }

    fn write(&self, bytes: Bytes) {
        self.writes.send(bytes).unwrap();
    }

    async fn expect_rejection(&mut self) {
        let response = self.responses.next().await;
        assert_eq!((response.header.opaque, response.header.code), (1, 2));
        assert!(response.remark().contains("overloaded; nothing was stored"), "{response:?}");
    }

    async fn expect_relayed(&mut self, frame: Bytes) {
        self.write(frame.clone());
        expect_bytes(&mut self.broker, &frame).await;
    }
}

struct Test {
    harness: Harness,
    producers: Vec<Producer>,
    other: Producer,
    _time: FrozenTime,
}

impl Test {
    async fn new(producers: usize) -> Self {
        Self::with_options(producers, HarnessOptions::default()).await
    }

    async fn with_options(count: usize, options: HarnessOptions) -> Self {
        let _time = FrozenTime::new();
        let harness = Harness::with_options(options).await;
        let mut producers = Vec::new();
        for _ in 0..count {
            producers.push(Producer::connect(&harness).await);
        }
        Self { other: Producer::connect(&harness).await, harness, producers, _time }
    }

    fn write(&self, producers: Range<usize>, bytes: &Bytes) {
        self.producers[producers].iter().for_each(|it| it.write(bytes.clone()));
    }

    async fn await_load(&self, bytes: usize, waiting: usize) {
        let memory = &self.harness.shared.frame_memory;
        spin_until("the load of the frame memory", || memory.load() == (bytes, waiting)).await;
    }

    /// The first [`ROOM`] producers get memory, and the others wait for it.
    async fn fill(&self, frame: &Bytes, written: usize) {
        let (start, count) = (frame.slice(..written), self.producers.len());
        self.write(0..ROOM, &start);
        self.await_load(ROOM * frame.len(), 0).await;
        self.write(ROOM..count, &start);
        self.await_load(ROOM * frame.len(), count - ROOM).await;
    }

    /// Takes the topic's memory, as frames do while they are being stored or relayed.
    async fn occupy(&self, kind: FrameKind, len: usize) -> Vec<FramePermit> {
        let mut permits = Vec::new();
        for _ in 0..ROOM {
            permits.push(self.harness.shared.frame_memory.take(b"topic", kind, len).await);
        }
        permits
    }

    /// The relayed sends also let the sessions read what was written, and see the new time.
    async fn step(&mut self) {
        self.other.expect_relayed(plain_send(1, b"before")).await;
        tokio::time::advance(STEP.get()).await;
        self.other.expect_relayed(plain_send(1, b"after")).await;
    }

    /// The first [`ROOM`] producers transmit these twelfths of the frame, one in each step.
    async fn transmit(&mut self, frame: &Bytes, pieces: Range<usize>) {
        for piece in pieces {
            self.step().await;
            self.write(0..ROOM, &frame.slice(offset(frame, piece)..offset(frame, piece + 1)));
        }
    }

    /// Returns the length of each body.
    async fn confirm(&mut self, holds: usize) -> Vec<usize> {
        let mut lengths = Vec::new();
        for _ in 0..holds {
            let (hold, callback) = self.harness.next_hold().await;
            lengths.push(hold.body.len());
            callback(Outcome::Held(TimerId(1)));
        }
        lengths
    }

    async fn expect_other_held(&mut self, topic: &'static str, bytes: usize) {
        self.other.write(send_to(topic, DELAY, &vec![0; bytes]).encode());
        assert_eq!(self.confirm(1).await, [bytes]);
        assert_eq!(self.other.responses.next().await.header.code, 0);
    }

    /// Nothing here advances the time, so nothing may wait.
    async fn expect_others_to_go_on(&mut self) {
        for bytes in [100_000, BODY_BYTES] {
            self.expect_other_held("T", bytes).await;
            self.other.expect_relayed(batch(4, bytes, "")).await;
        }
    }
}

fn offset(frame: &Bytes, piece: usize) -> usize {
    frame.len() * piece / LINK_STEPS
}

#[tokio::test(start_paused = true)]
async fn sixty_slow_sends_are_stored_in_time_or_rejected_and_others_go_on() {
    let mut test = Test::new(60).await;
    let frame = large_send().encode();
    test.fill(&frame, offset(&frame, 1)).await;
    test.expect_others_to_go_on().await;

    test.transmit(&frame, 1..7).await;
    for producer in &mut test.producers[ROOM..] {
        producer.expect_rejection().await;
    }
    let condition = test.harness.shared.request_gate.condition().unwrap();
    assert!(condition.detail.contains("topics topic (48), from"), "{}", condition.detail);
    for producer in &mut test.producers[ROOM..] {
        producer.write(frame.slice(offset(&frame, 1)..));
        producer.expect_relayed(plain_send(2, b"next")).await;
    }
    test.await_load(ROOM * frame.len(), 0).await;

    test.transmit(&frame, 7..LINK_STEPS).await;
    assert_eq!(test.confirm(ROOM).await, [BODY_BYTES; ROOM]);
    for producer in &mut test.producers[..ROOM] {
        assert_eq!(producer.responses.next().await.header.code, 0);
    }
    test.await_load(0, 0).await;
    assert!(test.harness.holds.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_flood_over_sixty_topics_spares_a_quiet_one() {
    let mut test = Test::new(1).await;
    let memory = Arc::clone(&test.harness.shared.frame_memory);
    let frame = large_send().encode();
    let topics = Vec::from_iter((1..60).map(|it| format!("topic{it}")));
    let mut in_transit = Vec::new();
    for _ in 0..3 {
        in_transit.clear();
        for topic in topics.iter().map(String::as_str).chain(["topic"]) {
            let permit = memory.take(topic.as_bytes(), FrameKind::Hold, frame.len());
            in_transit.extend(permit.now_or_never());
        }
    }
    in_transit.iter_mut().for_each(FramePermit::record_slow_link);
    test.write(0..1, &frame);
    test.await_load(in_transit.len() * frame.len(), 1).await;

    test.expect_others_to_go_on().await;
    for _ in 0..6 {
        test.step().await;
    }
    test.producers[0].expect_rejection().await;
}

#[tokio::test(start_paused = true)]
async fn the_waits_of_a_pipeline_do_not_add_up() {
    let mut test = Test::new(1).await;
    let frame = large_send().encode();
    let _being_stored = test.occupy(FrameKind::Hold, frame.len()).await;
    test.write(0..1, &[&frame[..], &frame[..]].concat().into());
    test.await_load(ROOM * frame.len(), 1).await;
    for _ in 0..19 {
        test.step().await;
    }
    for _ in 0..2 {
        test.producers[0].expect_rejection().await;
    }

    for _ in 0..10 {
        test.step().await;
    }
    test.write(0..1, &frame);
    test.await_load(ROOM * frame.len(), 1).await;
}

#[tokio::test(start_paused = true)]
async fn a_delayed_batch_is_rejected_like_a_send() {
    let mut test = Test::new(ROOM + 1).await;
    let mut hidden = Producer::connect(&test.harness).await;
    let frame = batch(100, BODY_BYTES, DELAY);
    test.fill(&frame, offset(&frame, 1)).await;
    test.expect_others_to_go_on().await;
    // The first read does not show the delay of this one.
    hidden.write(batch(4, BODY_BYTES, DELAY));
    spin_until("both batches to wait", || test.harness.shared.frame_memory.load().1 == 2).await;

    test.transmit(&frame, 1..7).await;
    hidden.expect_rejection().await;
    test.producers[ROOM].expect_rejection().await;
    test.await_load(ROOM * frame.len(), 0).await;
    assert!(test.harness.holds.is_empty());
}

#[tokio::test(start_paused = true)]
async fn stalled_sends_give_their_memory_to_a_send_of_their_topic() {
    let mut test = Test::new(ROOM + 1).await;
    let frame = large_send().encode();
    test.fill(&frame, 70_000).await;
    test.producers[ROOM].write(frame.slice(70_000..));
    for _ in 0..4 {
        test.step().await;
    }
    assert_eq!(test.confirm(1).await, [BODY_BYTES]);
    assert_eq!(test.producers[ROOM].responses.next().await.header.code, 0);
    assert!(test.harness.shared.request_gate.condition().is_some());
}

#[tokio::test(start_paused = true)]
async fn senders_that_stall_within_the_first_read_reserve_nothing() {
    let mut test = Test::new(30).await;
    test.write(0..30, &large_send().encode().slice(..60_000));
    test.step().await;
    test.expect_other_held("topic", BODY_BYTES).await;
    test.await_load(0, 0).await;
    assert_eq!(test.harness.budget.used(), 0);
}

#[tokio::test(start_paused = true)]
async fn stalled_plain_batches_make_room_and_are_relayed_when_they_continue() {
    let mut test = Test::new(ROOM + 1).await;
    let frame = batch(4, BODY_BYTES, "");
    test.fill(&frame, 70_000).await;
    test.producers[ROOM].write(frame.slice(70_000..));
    for _ in 0..4 {
        test.step().await;
    }
    expect_bytes(&mut test.producers[ROOM].broker, &frame).await;

    for producer in &mut test.producers[..ROOM] {
        producer.write(frame.slice(70_000..));
        expect_bytes(&mut producer.broker, &frame).await;
    }
    test.await_load(0, 0).await;
    assert!(test.harness.shared.request_gate.condition().is_none());
}

#[tokio::test(start_paused = true)]
async fn one_way_sends_wait_for_memory_and_none_is_dropped() {
    let mut test = Test::new(ROOM + 2).await;
    let frame = oneway(large_send());
    test.fill(&frame, offset(&frame, 1)).await;
    test.write(ROOM..ROOM + 2, &frame.slice(offset(&frame, 1)..));
    test.expect_others_to_go_on().await;
    test.transmit(&frame, 1..LINK_STEPS).await;
    assert_eq!(test.confirm(ROOM + 2).await, [BODY_BYTES; ROOM + 2]);
    assert!(test.harness.shared.request_gate.condition().is_none());
}

#[tokio::test(start_paused = true)]
async fn delayed_sends_that_are_relayed_are_never_rejected() {
    let slave = HarnessOptions { broker_id: 1, ..HarnessOptions::default() };
    let mut test = Test::with_options(ROOM + 1, slave).await;
    let frame = large_send().encode();
    test.fill(&frame, offset(&frame, 1)).await;
    test.producers[ROOM].write(frame.slice(offset(&frame, 1)..));
    test.transmit(&frame, 1..LINK_STEPS).await;
    for producer in &mut test.producers {
        expect_bytes(&mut producer.broker, &frame).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_lone_producer_may_take_a_minute() {
    let mut test = Test::new(1).await;
    let frame = large_send().encode();
    for piece in 0..LINK_STEPS {
        test.step().await;
        tokio::time::advance(Duration::from_secs(5)).await;
        test.write(0..1, &frame.slice(offset(&frame, piece)..offset(&frame, piece + 1)));
    }
    assert_eq!(test.confirm(1).await, [BODY_BYTES]);
    assert_eq!(test.producers[0].responses.next().await.header.code, 0);
}

/// Plain batches fill the memory in which it waits, but that of holds is free.
#[tokio::test(start_paused = true)]
async fn a_batch_that_shows_its_delay_after_a_wait_is_held() {
    let mut test = Test::new(ROOM + 1).await;
    let (plain, delayed) = (batch(4, BODY_BYTES, ""), batch(4, BODY_BYTES, DELAY));
    test.write(0..ROOM, &plain.slice(..offset(&plain, 1)));
    test.await_load(ROOM * plain.len(), 0).await;
    test.producers[ROOM].write(delayed);
    test.await_load(ROOM * plain.len(), 1).await;
    test.transmit(&plain, 1..LINK_STEPS).await;
    for producer in &mut test.producers[..ROOM] {
        expect_bytes(&mut producer.broker, &plain).await;
    }
    assert_eq!(test.confirm(4).await, [BODY_BYTES / 4; 4]);
    assert_eq!(test.producers[ROOM].responses.next().await.header.code, 0);
}

#[tokio::test(start_paused = true)]
async fn a_batch_that_shows_its_delay_after_its_deadline_is_rejected() {
    let mut test = Test::new(1).await;
    let frame = batch(4, BODY_BYTES, DELAY);
    let being_relayed = test.occupy(FrameKind::Other, frame.len()).await;
    test.write(0..1, &frame.slice(..frame.len() / 2));
    test.await_load(ROOM * frame.len(), 1).await;
    for _ in 0..29 {
        test.step().await;
    }
    drop(being_relayed);
    test.await_load(0, 0).await;
    test.producers[0].expect_rejection().await;
}

#[tokio::test(start_paused = true)]
async fn a_hold_waits_longer_for_the_store_than_for_slow_links() {
    for (steps, is_stored) in [(12, true), (22, false)] {
        let mut test = Test::new(1).await;
        let frame = large_send().encode();
        let being_stored = test.occupy(FrameKind::Hold, frame.len()).await;
        test.write(0..1, &frame);
        test.await_load(ROOM * frame.len(), 1).await;
        for _ in 0..steps {
            test.step().await;
        }
        drop(being_stored);
        if is_stored {
            assert_eq!(test.confirm(1).await, [BODY_BYTES]);
            assert_eq!(test.producers[0].responses.next().await.header.code, 0);
        } else {
            test.producers[0].expect_rejection().await;
        }
    }
}
