//! Runs a client connection and its upstream connection, which open and close together.
//!
//! No request is read before the upstream connection is open, so the client notices a broker that
//! is down. Only a VIP client may outlive its upstream connection: it registers no identity there,
//! and the broker closes it as idle while the client sends only delayed messages.
//!
//! The two directions are [`super::inbound`] and [`super::outbound`].

use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;

use tokio::time::timeout;

use super::Shared;
use super::broker_port::{Port, connect};
use super::buffer_pool::Chunk;
use super::connection::{Ended, LAST_WORDS, Session};
use super::inbound::Inbound;
use super::outbound::Outbound;
use crate::metrics::Why;
use crate::net::reset::Client;
use crate::net::stream::Wire;
use crate::shutdown::Stage;

/// How much unread data is discarded before a close, to avoid a TCP reset.
const UNREAD: usize = 1024 * 1024;

/// Serves an accepted connection until it closes.
pub(super) async fn serve(
    mut client: Client,
    peer: SocketAddr,
    door: Arc<Port>,
    shared: Arc<Shared>,
) {
    let Ok(local) = client.socket().local_addr() else {
        return;
    };
    if let Err(err) = client.socket().set_nodelay(true) {
        tracing::debug!(%err, "TCP_NODELAY");
    }
    let mut outlived = false;
    loop {
        let session = Session::new(Arc::clone(&shared), Arc::clone(&door), peer, local.ip());
        let ended = with_a_twin(&session, &mut client, outlived).await;
        report(&session, &ended);
        match ended {
            Ended::Outlived => outlived = true,
            Ended::Client(_) => return,
            // No request is in flight, so no retry is imminent and no probe is needed.
            Ended::Broker(_) if session.awaits_for().is_none() => break,
            Ended::Broker(_) | Ended::Down => break door.look().await,
            _ => break,
        }
    }
    client.end().await;
}

/// Connects to the broker and relays until either side closes. With `is_reconnect`, first waits for
/// the client to send data.
async fn with_a_twin(session: &Session, client: &mut Wire, outlived: bool) -> Ended {
    let mut target = session.door.target.clone();
    let Some(address) = target.borrow_and_update().clone() else {
        tracing::debug!(client = session.client, broker = %session.door.broker.name, "broker has no address");
        return Ended::Down;
    };
    let mut called_off = pin!(session.called_off(target, &address));
    let opened = async {
        if outlived {
            match client.has_spoken().await {
                Ok(true) => {}
                Ok(false) => return Err(Ended::Client(None)),
                Err(err) => return Err(Ended::Client(Some(err))),
            }
        }
        let upstream = session.shared.tls.upstream.as_deref();
        connect(&address, session.door.vip, upstream).await.map_err(|err| {
            if let Some(unlogged) = session.may_log("unreachable") {
                let broker = &session.door.broker.name;
                tracing::warn!(%broker, address, %err, unlogged, "cannot reach broker; closing client");
            }
            Ended::Down
        })
    };
    let opened = tokio::select! {
        biased;
        opened = opened => opened,
        ended = &mut called_off => return ended,
    };
    let mut broker = match opened {
        Ok(broker) => broker,
        Err(ended) => return ended,
    };
    let ended = relay(session, client, &mut broker, called_off).await;
    // Close the upstream connection as the client closed its own: with a reset or normally.
    match &ended {
        Ended::Client(Some(_)) => drop(broker.socket().set_zero_linger()),
        Ended::Broker(Some(_)) => {}
        _ => close(&mut broker).await,
    }
    ended
}

/// Relays until either side closes or the session is interrupted. Then stops reading from the
/// client and writes its outstanding responses.
async fn relay(
    session: &Session,
    client: &mut Wire,
    broker: &mut Wire,
    mut called_off: Pin<&mut impl Future<Output = Ended>>,
) -> Ended {
    let mut stopping = session.shared.stopping.clone();
    let (client_read, client_write) = client.split();
    let (broker_read, broker_write) = broker.split();
    let mut inbound = pin!(Inbound::new(session, client_read, broker_write).run());
    let mut outbound = pin!(Outbound::new(session, broker_read, client_write).run());
    let mut overdue = pin!(session.overdue());
    let mut reading = true;
    let mut why = None;
    let ended = loop {
        tokio::select! {
            biased;
            read = &mut inbound, if reading => {
                reading = false;
                match read {
                    Ok(()) => {}
                    Err(ended @ Ended::Client(_)) => return ended,
                    // The broker may have responded before it disconnected.
                    Err(ended @ Ended::Broker(_)) => why = Some(ended),
                    Err(ended) => {
                        session.awaited.forget();
                        why = Some(ended);
                    }
                }
                session.halt();
                session.outbox.drain();
            }
            ended = &mut outbound => break ended,
            ended = &mut called_off, if why.is_none() => {
                why = Some(ended);
                session.halt();
            }
            () = &mut overdue => return why.unwrap_or(Ended::Broker(None)),
            () = stopping.reached(Stage::Cut) => return Ended::Cut,
        }
    };
    match ended {
        // The client may have sent more before it disconnected.
        Ended::Client(_) if reading => {
            timeout(LAST_WORDS, inbound).await.ok().and_then(Result::err).unwrap_or(ended)
        }
        // Nothing is in flight, and the broker keeps no client state for a VIP connection.
        Ended::Broker(_)
            if !reading && why.is_none() && session.door.vip && session.awaits_for().is_none() =>
        {
            Ended::Outlived
        }
        _ => why.unwrap_or(ended),
    }
}

/// Closes a connection without losing written data. Unread input would make the kernel send a
/// reset, which discards data that the peer has not received.
async fn close(broker: &mut Wire) {
    // This fails if the peer has already disconnected.
    drop(broker.shutdown().await);
    let mut chunk = Chunk::take();
    let mut unread = 0;
    while unread < UNREAD {
        match broker.socket().try_read(&mut chunk) {
            Ok(n) if n > 0 => unread += n,
            _ => return,
        }
    }
}

fn report(session: &Session, ended: &Ended) {
    let client = session.client.as_str();
    let broker = session.door.broker.name.as_str();
    match ended {
        Ended::Rejected(rejection) => {
            let why = rejection.guess;
            let rejected = &session.shared.metrics.session_rejected;
            rejected.get_or_create(&Why { why }).inc();
            if let Some(unlogged) = session.may_log(why) {
                let detail = &rejection.detail;
                tracing::warn!(client, broker, detail, unlogged, "connection closed: {why}");
            }
        }
        Ended::Stalled | Ended::Silent => {
            if let Some(unlogged) = session.may_log("silent") {
                tracing::info!(client, broker, unlogged, "connection closed: {ended:?}");
            }
        }
        Ended::Moved => tracing::info!(client, broker, "connection closed: broker address changed"),
        _ => tracing::debug!(client, broker, "connection closed: {ended:?}"),
    }
}
