//! The answer to a send whose message is held, written at once: nearly all answers of the proxy are this one, and a header
//! made for it first would cost most of it.

use std::io::Write;
use std::net::IpAddr;

use super::frame::{PREFIX_LEN, Prefix, SerializeType};
use super::header::VERSION_4_9_7;
use super::json::write_string;
use super::message_id;
use super::send::Stamp;

/// See the module.
pub(crate) struct Receipt<'a> {
    pub(crate) opaque: i32,
    /// The listener, and the message's number.
    pub(crate) id: (IpAddr, u16, u64),
    pub(crate) queue: i32,
    /// Base64.
    pub(crate) recall: Option<&'a str>,
    pub(crate) stamp: &'a Stamp,
}

/// Room for one with a handle to take the message back.
const USUAL_LEN: usize = 512;

impl Receipt<'_> {
    /// Appends the frame, with a header in JSON; `false`, and nothing, if that is over the limits of a frame.
    pub(crate) fn write(&self, out: &mut Vec<u8>) -> bool {
        let start = out.len();
        out.reserve(USUAL_LEN);
        out.extend_from_slice(&[0; PREFIX_LEN]);
        out.extend_from_slice(b"{\"code\":0,\"extFields\":{\"msgId\":\"");
        let (host, port, timer) = self.id;
        message_id::write(host, port, timer, out);
        // Memory does not fail to be written to.
        drop(write!(out, "\",\"queueId\":\"{}\",\"queueOffset\":\"0\"", self.queue));
        if let Some(recall) = self.recall {
            out.extend_from_slice(b",\"recallHandle\":\"");
            out.extend_from_slice(recall.as_bytes());
            out.push(b'"');
        }
        out.extend_from_slice(b",\"MSG_REGION\":");
        write_string(&self.stamp.region, out);
        out.extend_from_slice(b",\"TRACE_ON\":");
        write_string(&self.stamp.trace_on, out);
        out.extend_from_slice(b"},\"flag\":1,\"language\":\"JAVA\",\"opaque\":");
        let opaque = self.opaque;
        drop(write!(
            out,
            "{opaque},\"serializeTypeCurrentRPC\":\"JSON\",\"version\":{VERSION_4_9_7}}}"
        ));
        let header_len = out.len() - start - PREFIX_LEN;
        let prefix = Prefix { serialize: SerializeType::Json, header_len, body_len: 0 }.to_bytes();
        match (prefix, out.get_mut(start..).and_then(<[u8]>::first_chunk_mut)) {
            (Some(prefix), Some(place)) => *place = prefix,
            _ => out.truncate(start),
        }
        out.len() > start
    }
}
