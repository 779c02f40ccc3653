//! A batch of delayed messages, encoded once and patched per request.

use std::ops::Range;

use anyhow::Context;
use memchr::memmem::find_iter;

use crate::bench::load_generator::{
    FIRST_OPAQUE, Workload, java_request, unique_key, write_digits,
};
use crate::clock::EpochMs;
use crate::remoting::batch::put_entry;
use crate::remoting::code::request::SEND_BATCH_MESSAGE;
use crate::remoting::send::SendField;

pub(super) const BATCH_SIZE: usize = 32;
const BORN_PLACEHOLDER: &str = "1700000000123";
const NUMBER_DIGITS: usize = 10;

pub(super) struct BatchTemplate {
    frame: Vec<u8>,
    opaque: Range<usize>,
    born: Range<usize>,
    /// The number in each message's unique key.
    numbers: Vec<Range<usize>>,
    first_number: usize,
}

impl BatchTemplate {
    pub(super) fn new(load: &Workload<'_>, delay_ms: i64) -> anyhow::Result<Self> {
        let key = unique_key(0);
        let properties = format!("UNIQ_KEY\u{1}{key}\u{2}TIMER_DELAY_MS\u{1}{delay_ms}");
        let mut entries = Vec::new();
        for _ in 0..BATCH_SIZE {
            put_entry(&mut entries, 0, &vec![b'x'; load.body_size], properties.as_bytes())
                .context("a message body is too large for a batch")?;
        }
        let mut batch = java_request(load, "WAIT\u{1}true".to_owned());
        batch.header.set_field(SendField::Batch, "true");
        batch.header.set_field(SendField::BornTimestamp, BORN_PLACEHOLDER);
        batch.header.code = SEND_BATCH_MESSAGE;
        batch.header.opaque = FIRST_OPAQUE as i32;
        batch.body = entries.into();
        let frame = batch.encode().to_vec();
        let last_digits = |text: &str, digits: usize| {
            let ends = find_iter(&frame, text).map(|at| at + text.len());
            Vec::from_iter(ends.map(|end| end - digits..end))
        };
        let missing = "the batch template lacks a placeholder";
        let mut opaques = last_digits(&format!("\"opaque\":{FIRST_OPAQUE}"), NUMBER_DIGITS);
        Ok(Self {
            opaque: opaques.pop().context(missing)?,
            born: last_digits(BORN_PLACEHOLDER, BORN_PLACEHOLDER.len()).pop().context(missing)?,
            numbers: last_digits(&key, NUMBER_DIGITS),
            frame,
            first_number: load.first_number,
        })
    }

    pub(super) fn render(&mut self, id: usize, born_ms: EpochMs) -> &[u8] {
        write_digits(&mut self.frame[self.opaque.clone()], FIRST_OPAQUE + id);
        write_digits(&mut self.frame[self.born.clone()], born_ms as usize);
        for (member, digits) in self.numbers.iter().enumerate() {
            let number = self.first_number + id * BATCH_SIZE + member;
            write_digits(&mut self.frame[digits.clone()], number);
        }
        &self.frame
    }
}
