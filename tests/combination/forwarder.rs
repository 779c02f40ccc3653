//! An address that a test can give to another server, as a cluster does with that of a pod.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread::spawn;

pub(crate) struct Forwarder {
    pub(crate) address: SocketAddr,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// `None`: connections are closed at once.
    target: Option<String>,
    /// An address in responses, and what replaces it.
    replacement: Option<[String; 2]>,
    connections: Vec<TcpStream>,
    is_dropped: bool,
}

impl Forwarder {
    pub(crate) fn to(target: impl ToString) -> Self {
        Self::at("127.0.0.1:0", target)
    }

    pub(crate) fn at(address: &str, target: impl ToString) -> Self {
        let listener = TcpListener::bind(address).unwrap();
        let this = Self { address: listener.local_addr().unwrap(), state: Arc::default() };
        this.switch(Some(target.to_string()));
        let state = Arc::clone(&this.state);
        spawn(move || {
            for client in listener.incoming().flatten() {
                let mut state = state.lock().unwrap();
                if state.is_dropped {
                    return;
                }
                state.forward(client);
            }
        });
        this
    }

    /// Makes a name server list `new` instead of `old`.
    pub(crate) fn replace(&self, old: SocketAddr, new: SocketAddr) {
        let texts = [old, new].map(|it| it.to_string());
        assert_eq!(texts[0].len(), texts[1].len());
        self.state.lock().unwrap().replacement = Some(texts);
    }

    /// Closes all connections. New ones go to `target`.
    pub(crate) fn switch(&self, target: Option<String>) {
        let mut state = self.state.lock().unwrap();
        state.target = target;
        state.connections.drain(..).for_each(|it| drop(it.shutdown(Shutdown::Both)));
    }
}

impl Drop for Forwarder {
    fn drop(&mut self) {
        self.switch(None);
        self.state.lock().unwrap().is_dropped = true;
        // Wakes the accepting thread.
        drop(TcpStream::connect(self.address));
    }
}

impl State {
    fn forward(&mut self, client: TcpStream) {
        let Some(Ok(server)) = self.target.as_ref().map(TcpStream::connect) else { return };
        for (from, to, replacement) in
            [(&client, &server, None), (&server, &client, self.replacement.clone())]
        {
            let (from, to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
            spawn(move || copy(from, to, replacement.as_ref()));
        }
        self.connections.push(client);
    }
}

fn copy(mut from: TcpStream, mut to: TcpStream, replacement: Option<&[String; 2]>) {
    drop(to.set_nodelay(true));
    let mut buffer = vec![0; 65_536];
    while let Ok(count @ 1..) = from.read(&mut buffer) {
        let chunk = &mut buffer[..count];
        if let Some([old, new]) = replacement {
            let positions: Vec<_> = memchr::memmem::find_iter(chunk, old).collect();
            positions
                .iter()
                .for_each(|at| chunk[*at..][..new.len()].copy_from_slice(new.as_bytes()));
        }
        if to.write_all(chunk).is_err() {
            break;
        }
    }
    drop(to.shutdown(Shutdown::Both));
}
