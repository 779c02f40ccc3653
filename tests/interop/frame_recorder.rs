//! A TCP relay that records the header encoding of every frame in both directions.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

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

/// Relays connections from `from` to the server at `to` until the test process exits.
pub(crate) fn start(from: SocketAddr, to: SocketAddr) -> Recording {
    let recording = Recording::default();
    let (clients, servers) = (Arc::clone(&recording.clients), Arc::clone(&recording.servers));
    let listener = TcpListener::bind(from).expect("the recorder binds");
    std::thread::spawn(move || {
        for client in listener.incoming() {
            let (Ok(client), Ok(server)) = (client, TcpStream::connect(to)) else {
                continue;
            };
            let (back_from, back_to) =
                (server.try_clone().expect("a clone"), client.try_clone().expect("a clone"));
            spawn_relay(client, server, Arc::clone(&clients));
            spawn_relay(back_from, back_to, Arc::clone(&servers));
        }
    });
    recording
}

fn spawn_relay(mut from: TcpStream, mut to: TcpStream, headers: Arc<RecordedHeaders>) {
    std::thread::spawn(move || {
        // The loop ends with an error when one side closes. Then close the other side too.
        while relay_frame(&mut from, &mut to, &headers).is_ok() {}
        to.shutdown(Shutdown::Both).unwrap_or_default();
    });
}

fn relay_frame(
    from: &mut TcpStream,
    to: &mut TcpStream,
    headers: &RecordedHeaders,
) -> io::Result<()> {
    let mut length = [0; 4];
    from.read_exact(&mut length)?;
    let rest = usize::try_from(u32::from_be_bytes(length)).map_err(io::Error::other)?;
    let mut frame = length.to_vec();
    frame.resize(4 + rest, 0);
    from.read_exact(frame.get_mut(4..).unwrap_or_default())?;
    headers.record(&frame);
    to.write_all(&frame)
}
