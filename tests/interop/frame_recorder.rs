//! Records the header encoding of every frame that passes a relay, in both directions.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use crate::fault::{Direction, FaultRelay, Filter};

/// The headers recorded in one direction.
#[derive(Debug, Default)]
pub(crate) struct RecordedHeaders {
    json: Mutex<Vec<String>>,
    binary: AtomicU64,
}

/// The recorded headers, by sender.
#[derive(Debug, Default)]
pub(crate) struct Recording {
    pub(crate) clients: Arc<RecordedHeaders>,
    pub(crate) servers: Arc<RecordedHeaders>,
}

impl RecordedHeaders {
    /// All JSON headers.
    pub(crate) fn json(&self) -> Vec<String> {
        self.json.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The number of binary headers.
    pub(crate) fn binary(&self) -> u64 {
        self.binary.load(Ordering::SeqCst)
    }

    /// The high byte of the header length field is the serialization type.
    fn record(&self, frame: &[u8]) {
        let Some(([_, _, _, _, kind, length @ ..], rest)) = frame.split_first_chunk::<8>() else {
            panic!("no header in {frame:?}");
        };
        if *kind == 1 {
            self.binary.fetch_add(1, Ordering::SeqCst);
            return;
        }
        let length = length.iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte));
        let header = String::from_utf8_lossy(rest.get(..length).unwrap_or(rest)).into_owned();
        self.json.lock().unwrap_or_else(PoisonError::into_inner).push(header);
    }
}

/// Records the connections that the relay accepts from now on.
pub(crate) fn install(relay: &FaultRelay) -> Recording {
    let recording = Recording::default();
    let (clients, servers) = (Arc::clone(&recording.clients), Arc::clone(&recording.servers));
    relay.set_filter(move |direction| match direction {
        Direction::Requests => recording_filter(Arc::clone(&clients)),
        Direction::Responses => recording_filter(Arc::clone(&servers)),
    });
    recording
}

fn recording_filter(headers: Arc<RecordedHeaders>) -> Filter {
    let mut received = Vec::new();
    Box::new(move |chunk| {
        received.extend_from_slice(chunk);
        while let Some(length) = received.first_chunk::<4>() {
            let end = 4 + u32::from_be_bytes(*length) as usize;
            let Some(frame) = received.get(..end) else { break };
            headers.record(frame);
            received.drain(..end);
        }
    })
}
