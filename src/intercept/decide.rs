//! The decision, in one pure, table-tested place. Rule names P1 to P19 are those of
//! `docs/POLICIES.md`.
//!
//! Called by the session for every send that may ask for a delay. Never answers, counts or stores
//! anything itself, and never lets a message pass that would come before its time, except where a
//! rule says so.

use super::batch;
use super::delay::{Ask, Excerpt, Fault, Kind};
use super::request_reply::Request;
use crate::clock::EpochMs;
use crate::config::units::Millis;
use crate::config::{BadDelay, Policy};
use crate::metrics::why;
use crate::remoting::batch::Entries;
use crate::remoting::code::response::MESSAGE_ILLEGAL;
use crate::remoting::command::Command;
use crate::remoting::properties::{Properties, name};
use crate::remoting::scan::body_names_a_delay;
use crate::remoting::send::Send;

/// What happens to a send.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// It leaves untouched; `why` is a metric label, `None` for sends that ask for no delay.
    Relay {
        /// Why a send that names a delay is relayed all the same.
        why: Option<&'static str>,
    },
    /// It is held until `due_ms`. A batch is held as its messages, each until its own time; of a half the
    /// broker has the message until it is committed.
    Hold {
        /// When it may leave.
        due_ms: EpochMs,
        /// The property that asked: a metric label.
        kind: &'static str,
    },
    /// It is answered with an error; a one-way send is dropped.
    Refuse {
        /// Response code.
        code: i32,
        /// Remark: names the kind, the value, the limit and the remedy.
        remark: String,
        /// Metric label.
        why: &'static str,
    },
}

const UNTOUCHED: Decision = Decision::Relay { why: None };

/// Judges one request. `arrival_ms` is when its frame was completely read; `master` is whether its
/// listener stands for a master. Whatever is no send is relayed.
pub fn decide(command: &Command, arrival_ms: EpochMs, master: bool, policy: &Policy) -> Decision {
    let Some(send) = Send::of(&command.header) else {
        return UNTOUCHED;
    };
    if send.was_held() {
        return UNTOUCHED;
    }
    let judge = Judge { oneway: command.is_oneway(), policy };
    if send.is_batch() {
        return judge.batch(&send, &command.body, arrival_ms, master);
    }
    let ask = Ask::of(send.properties(), arrival_ms, policy);
    if ask == Ask::Nothing {
        return UNTOUCHED;
    }
    if let Some(why) = never_held(&send, master) {
        return Decision::Relay { why: Some(why) };
    }
    let request = Request::of(send.properties(), &command.header.language);
    if has_mark(send.properties()) {
        return judge.half(ask, arrival_ms);
    }
    match ask {
        Ask::Later { kind, value, due_ms } => {
            let delay_ms = due_ms.saturating_sub(arrival_ms);
            match request.and_then(|request| request.over_before(delay_ms)) {
                Some(waits_ms) => refuse_request(kind, value, waits_ms),
                None => judge.one(ask),
            }
        }
        Ask::Bad { .. } => judge.one(ask),
        _ if request.is_some() => Decision::Relay { why: Some(why::REQUEST) },
        _ => judge.one(ask),
    }
}

/// P2: what becomes of a send that is relayed since its time has passed, if earlier messages of its queue
/// are still leaving: it is held, due when it arrived, and so goes behind them. `None`: not this one.
pub(crate) fn behind_others(
    send: &Command,
    arrival_ms: EpochMs,
    policy: &Policy,
) -> Option<Decision> {
    let view = Send::of(&send.header).filter(|view| !view.is_batch() && view.queue_id() >= 0)?;
    let properties = view.properties();
    match Ask::of(properties, arrival_ms, policy) {
        Ask::Past(kind) if !has_mark(properties) => {
            Some(Decision::Hold { due_ms: arrival_ms, kind: kind.property() })
        }
        _ => None,
    }
}

/// P11 and P18: sends that are relayed whatever they ask for.
pub(crate) fn never_held(send: &Send<'_>, master: bool) -> Option<&'static str> {
    if !master {
        return Some(why::SLAVE);
    }
    is_system_topic(send.topic()).then_some(why::SYSTEM_TOPIC)
}

/// P11: the broker's own topics, for which nothing is held.
pub(crate) fn is_system_topic(topic: &[u8]) -> bool {
    const SYSTEM: [&[u8]; 3] = [b"%RETRY%", b"%DLQ%", b"RMQ_SYS_"];
    SYSTEM.iter().any(|prefix| topic.starts_with(prefix))
}

/// As the broker judges: by the property, read like Java's `Boolean.parseBoolean`.
fn has_mark(properties: Properties<'_>) -> bool {
    let mark = properties.get(name::TRAN_MSG);
    mark.is_some_and(|mark| mark.eq_ignore_ascii_case(b"true"))
}

/// Whether a broker keeps the message until it is committed.
pub(crate) fn is_half(send: &Command) -> bool {
    let view = Send::of(&send.header).filter(|view| !view.is_batch());
    view.is_some_and(|view| has_mark(view.properties()))
}

struct Judge<'a> {
    oneway: bool,
    policy: &'a Policy,
}

impl Judge<'_> {
    fn one(&self, ask: Ask<'_>) -> Decision {
        let relay = |why| Decision::Relay { why: Some(why) };
        match ask {
            Ask::Nothing => UNTOUCHED,
            Ask::Past(_) => relay(why::PAST),
            Ask::BrokerLevel => relay(why::LEVELS_OFF),
            Ask::BadLevel(value) => {
                tracing::debug!(value = %Excerpt(value), "a DELAY that is no number is relayed");
                relay(why::BAD_LEVEL)
            }
            Ask::Later { kind, due_ms, .. } => Decision::Hold { due_ms, kind: kind.property() },
            Ask::Bad { kind, value, fault } => self.bad(kind, value, fault),
        }
    }

    fn bad(&self, kind: Kind, value: &[u8], fault: Fault) -> Decision {
        // Whoever sends one-way cannot be told. What is readable and ahead would come early, what
        // is not has no time that it could come before.
        let relayed = match (self.policy.bad_delay, fault) {
            (BadDelay::Relay, _) => Some(why::BAD_DELAY),
            (BadDelay::Refuse, Fault::TooLong(_)) => None,
            (BadDelay::Refuse, _) => self.oneway.then_some(why::ONEWAY_UNREADABLE),
        };
        let property = kind.property();
        if let Some(why) = relayed {
            tracing::debug!(property, value = %Excerpt(value), why, "a bad delay is relayed");
            return Decision::Relay { why: Some(why) };
        }
        let limit = Millis(i128::from(self.policy.max_delay_ms));
        let limit = format!("the longest delay is {limit} (--max-delay)");
        let unit = kind.unit();
        let said = format!("{property}={}", Excerpt(value));
        let (why, remark) = match fault {
            Fault::NotANumber => {
                (why::UNREADABLE, format!("{said} is not a whole number of {unit}; {limit}"))
            }
            Fault::TooSmall => {
                (why::UNREADABLE, format!("{said} is below the smallest 64-bit number; {limit}"))
            }
            Fault::Negative => {
                (why::UNREADABLE, format!("{said} is negative; it takes {unit} from now; {limit}"))
            }
            Fault::Seconds => (
                why::SECONDS,
                format!(
                    "{said} is a time in seconds; {property} takes {unit}, 1000 times as much; \
                     {limit}"
                ),
            ),
            Fault::TooLong(Some(delay)) => {
                let delay = Millis(delay);
                (why::OVER_MAX_DELAY, format!("{said} asks for a delay of {delay}; {limit}"))
            }
            Fault::TooLong(None) => {
                (why::OVER_MAX_DELAY, format!("{said} asks for a delay beyond 64 bits; {limit}"))
            }
        };
        refuse(why, remark)
    }

    /// P16: held whole if the time of any of its messages lies ahead, since a stock broker ignores delays in a
    /// batch and delivers all of it at once.
    fn batch(&self, send: &Send<'_>, body: &[u8], arrival_ms: EpochMs, master: bool) -> Decision {
        let mut malformed = false;
        let (mut count, mut all) = (0, UNTOUCHED);
        let is_for_all = body_names_a_delay(send.properties().bytes());
        for entry in Entries::new(body) {
            let Ok(entry) = entry else {
                malformed = true;
                break;
            };
            count += 1;
            let own = entry.properties;
            let joined = is_for_all.then(|| batch::joined(own, send.properties()));
            let properties = joined.as_deref().map_or(own, Properties::new);
            let one = match properties.get(name::TIMER_DEL_UNIQKEY) {
                // It takes another one back, which its broker does not know.
                Some(_) => Decision::Hold { due_ms: arrival_ms, kind: name::TIMER_DEL_UNIQKEY },
                None => self.member(Ask::of(properties, arrival_ms, self.policy), count),
            };
            if gravity(&one) > gravity(&all) {
                all = one;
            }
            let is_held = matches!(all, Decision::Hold { .. });
            let copied = if is_held || is_for_all { count * send.properties().len() } else { 0 };
            if is_held && count > batch::MOST || copied > batch::SHARED {
                return refuse(why::BATCH, batch::too_many());
            }
        }
        let hidden = malformed && body_names_a_delay(body);
        if all == UNTOUCHED && !hidden {
            return UNTOUCHED;
        }
        if let Some(why) = never_held(send, master) {
            return Decision::Relay { why: Some(why) };
        }
        if malformed {
            let remark = "a malformed batch with a delay property in it; nothing of it was stored";
            return refuse(why::BATCH, remark.to_owned());
        }
        all
    }

    /// One message of a batch. Where it is refused, so are the others.
    fn member(&self, ask: Ask<'_>, number: usize) -> Decision {
        let remark = match ask {
            // The broker answers it only where it stands in the header.
            Ask::BadLevel(value) if !self.oneway => {
                format!("{}={} is no level", name::DELAY, Excerpt(value))
            }
            ask => match self.one(ask) {
                Decision::Refuse { remark, .. } => remark,
                decision => return decision,
            },
        };
        let remark = format!("message {number} of the batch: {remark}; nothing of it was stored");
        refuse(why::BATCH, remark)
    }

    /// A half that asks for a delay: the time is kept with it until it is committed.
    fn half(&self, ask: Ask<'_>, arrival_ms: EpochMs) -> Decision {
        match ask {
            // A broker loses a half with a level.
            Ask::Past(kind @ Kind::Level) => {
                Decision::Hold { due_ms: arrival_ms, kind: kind.property() }
            }
            Ask::BrokerLevel => {
                let remark = "brokers lose a transactional message with a delay level, and levels are left to them \
                              (--delay-levels off): use another kind of delay";
                refuse(why::HALF, remark.to_owned())
            }
            ask => self.one(ask),
        }
    }
}

/// Of several messages of a batch, the one that decides: the last to leave, unless one is refused.
fn gravity(decision: &Decision) -> (u8, EpochMs) {
    match decision {
        Decision::Relay { why: None } => (0, 0),
        Decision::Relay { why: Some(_) } => (1, 0),
        Decision::Hold { due_ms, .. } => (2, *due_ms),
        Decision::Refuse { .. } => (3, 0),
    }
}

/// P11: the reply would come when nobody waits for it any more. That wait is the longest delay here.
fn refuse_request(kind: Kind, value: &[u8], waits_ms: i64) -> Decision {
    refuse(
        why::OVER_MAX_DELAY,
        format!(
            "a request that waits {} for its reply cannot be delayed for as long or longer \
             ({}={}): ask for a shorter delay, or wait longer",
            Millis(i128::from(waits_ms)),
            kind.property(),
            Excerpt(value)
        ),
    )
}

/// P17: the sender's fault, by the one code that only C++ and Python clients try again.
fn refuse(why: &'static str, remark: String) -> Decision {
    Decision::Refuse { code: MESSAGE_ILLEGAL, remark, why }
}
