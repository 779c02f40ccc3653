//! A test send that is checked in every header format and with every send code.

use bytes::{Bytes, BytesMut};
use rocketmq_timer_proxy::config::Policy;
use rocketmq_timer_proxy::intercept::decide::{Decision, decide};
use rocketmq_timer_proxy::metrics::why;
use rocketmq_timer_proxy::remoting::command::Command;
use rocketmq_timer_proxy::remoting::frame::{Frame, SerializeType};
use rocketmq_timer_proxy::remoting::header::{ExtFields, FLAG_ONEWAY, Header};
use rocketmq_timer_proxy::remoting::send::SendField;

/// The arrival time of every send.
pub(super) const NOW: i64 = 1_800_000_000_000;
const CODES: [i32; 3] = [10, 310, 320];

/// The input to a decision. The default has no delay.
#[derive(Debug, Clone)]
pub(super) struct SendCase {
    pub(super) oneway: bool,
    pub(super) language: &'static str,
    pub(super) topic: &'static str,
    pub(super) properties: Vec<u8>,
    pub(super) batch: &'static str,
    /// An additional, nonstandard ext field.
    pub(super) extra: Option<(&'static str, &'static str)>,
    pub(super) body: Vec<u8>,
    pub(super) master: bool,
    pub(super) policy: Policy,
}

impl Default for SendCase {
    fn default() -> Self {
        Self {
            oneway: false,
            language: "JAVA",
            topic: "T",
            properties: Vec::new(),
            batch: "false",
            extra: None,
            body: b"body".to_vec(),
            master: true,
            policy: Policy::default(),
        }
    }
}

impl SendCase {
    pub(super) fn with(properties: impl AsRef<[u8]>) -> Self {
        Self { properties: properties.as_ref().to_vec(), ..Self::default() }
    }

    pub(super) fn oneway(properties: impl AsRef<[u8]>) -> Self {
        Self { oneway: true, ..Self::with(properties) }
    }

    /// Returns the decision, asserting that it is the same for every encoding.
    pub(super) fn decide(&self) -> Decision {
        // JSON holds text; only a binary header can carry other bytes.
        let is_text = std::str::from_utf8(&self.properties).is_ok();
        let json = is_text.then_some(SerializeType::Json);
        let formats = [SerializeType::RocketMq].into_iter().chain(json);
        let decisions: Vec<_> = formats
            .flat_map(|serialize| CODES.map(|code| self.decide_as(serialize, code)))
            .collect();
        let decision = decisions[0].clone();
        assert!(decisions.iter().all(|other| *other == decision), "{self:?}: {decisions:?}");
        let is_registered = match &decision {
            Decision::Relay { why } => why.is_none_or(|why| why::RELAYED.contains(&why)),
            Decision::Hold { kind, .. } => why::HELD.contains(kind),
            Decision::Refuse { why, .. } => why::REFUSED.contains(why),
        };
        assert!(is_registered, "metric label is not registered: {decision:?}");
        decision
    }

    /// Encodes the send, reads it back as a server would, and decides.
    fn decide_as(&self, serialize: SerializeType, code: i32) -> Decision {
        let mut ext = ExtFields::default();
        for (field, value) in [
            (SendField::ProducerGroup, b"g".as_slice()),
            (SendField::Topic, self.topic.as_bytes()),
            (SendField::QueueId, b"0"),
            (SendField::Properties, &self.properties),
            (SendField::Batch, self.batch.as_bytes()),
        ] {
            ext.set(field.key(code).into(), Bytes::copy_from_slice(value));
        }
        if let Some((key, value)) = self.extra {
            ext.set(key.into(), value.into());
        }
        let header = Header {
            code,
            language: self.language.into(),
            version: 407,
            opaque: 7,
            flag: if self.oneway { FLAG_ONEWAY } else { 0 },
            remark: None,
            ext,
        };
        let sent = Command { serialize, header, body: self.body.clone().into() };
        let mut wire = BytesMut::from(&sent.encode()[..]);
        let frame = Frame::take(&mut wire).unwrap().unwrap();
        decide(&Command::decode(&frame).unwrap(), NOW, self.master, &self.policy)
    }

    pub(super) fn remark(&self) -> String {
        match self.decide() {
            Decision::Refuse { code: 13, remark, .. } => remark,
            other => panic!("{self:?}: {other:?}"),
        }
    }
}
