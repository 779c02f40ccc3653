//! Keeps this proxy's claims at one broker, and reads those of the other proxies there.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use super::summary::Summary;
use super::table::Snapshot;
use super::{CHECK_TIMEOUT, Check, Job, MAX_JOBS, TopicClaims};
use crate::task::spawn_boxed;
use crate::upstream::discovery_groups::{
    DiscoveryGroup, GroupError, GroupMember, Member, ProxyId, members,
};
use crate::upstream::pool::Pool;

const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// A broker logs each request that its ACL denies. An account can be corrected at any time.
const PAUSE_WITH_ACCOUNT: Duration = Duration::from_secs(15);
const PAUSE_WITHOUT_ACCOUNT: Duration = Duration::from_secs(5 * 60);
const WATCHERS_INTERVAL: Duration = Duration::from_secs(5);
/// A broker logs each summary, so a larger one is not published for every new topic.
const MAX_SMALL_SUMMARY: usize = 200;
/// The concurrent requests of a round, and the topics that it leaves or scans.
const PAGE: usize = 128;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Idle,
    BusySince(Instant),
    Failed,
    Rejected,
}

pub(crate) struct BrokerWorker {
    pub(crate) claims: Arc<TopicClaims>,
    pub(crate) pool: Pool,
    pub(crate) address: String,
    pub(crate) id: ProxyId,
    pub(crate) has_account: bool,
}

/// Dropping it leaves all groups at the broker.
pub(crate) struct WorkerHandle {
    checks: mpsc::Sender<Check>,
    state: watch::Receiver<State>,
    _task: AbortOnDropHandle<()>,
}

impl WorkerHandle {
    /// The check does not wait for a broker that has failed or is silent.
    pub(crate) fn submit(&self, mut check: Check) {
        match *self.state.borrow() {
            State::Failed | State::Rejected => return,
            State::BusySince(at) if at.elapsed() >= CHECK_TIMEOUT.get() => check.unfinished = None,
            State::Idle | State::BusySince(_) => {}
        }
        drop(self.checks.try_send(check));
    }

    pub(crate) fn is_rejected(&self) -> bool {
        *self.state.borrow() == State::Rejected
    }
}

/// What is known about one connection.
struct Session {
    member: GroupMember,
    own: Snapshot,
    /// The topics whose groups this proxy is in.
    joined: BTreeSet<u64>,
    published: Option<Summary>,
    /// The listed processes that have been peers. A removed peer's connection can outlive it.
    peers: BTreeSet<ProxyId>,
    proxy_count: usize,
    /// Whether a peer may not count this proxy as its own peer.
    has_watcher: bool,
    next_watchers_poll: Instant,
    /// The last topic that was searched for proxies of release 0.6.0.
    scanned_until: u64,
}

impl BrokerWorker {
    pub(crate) fn start(self) -> WorkerHandle {
        let (checks, receiver) = mpsc::channel(MAX_JOBS);
        let (sender, state) = watch::channel(State::BusySince(Instant::now()));
        let task = AbortOnDropHandle::new(spawn_boxed(self.run(receiver, sender)));
        WorkerHandle { checks, state, _task: task }
    }

    async fn run(self, mut checks: mpsc::Receiver<Check>, state: watch::Sender<State>) {
        let (mut session, mut batch, mut next_poll) = (None, Vec::new(), Instant::now());
        loop {
            let _may_have_timed_out =
                timeout_at(next_poll, checks.recv_many(&mut batch, MAX_JOBS)).await;
            let (before, started) = (*state.borrow(), Instant::now());
            if before == State::Idle {
                state.send_replace(State::BusySince(started));
            }
            let is_poll = started >= next_poll;
            match self.visit(&mut session, &batch, is_poll).await {
                Ok(()) => {
                    if is_poll {
                        next_poll = started + self.claims.table.lock().others.poll_interval();
                    }
                    state.send_replace(State::Idle);
                    batch.clear();
                }
                Err(err) => {
                    let (after, pause) = self.on_error(&err, before);
                    // The groups at the broker are unknown now.
                    session = None;
                    state.send_replace(after);
                    batch.clear();
                    let discard = async { while checks.recv().await.is_some() {} };
                    let _has_paused = timeout(pause, discard).await;
                }
            }
        }
    }

    fn on_error(&self, err: &GroupError, before: State) -> (State, Duration) {
        let GroupError::Rejected(_) = err else { return (State::Failed, RETRY_PAUSE) };
        if before != State::Rejected {
            let address = &self.address;
            tracing::warn!(%err, address, "cannot look for other proxies; check --access-key");
        }
        (State::Rejected, if self.has_account { PAUSE_WITH_ACCOUNT } else { PAUSE_WITHOUT_ACCOUNT })
    }

    async fn visit(
        &self,
        session: &mut Option<Session>,
        checks: &[Check],
        is_poll: bool,
    ) -> Result<(), GroupError> {
        let session = match session {
            Some(session) if session.member.client.is_open() => session,
            _ => {
                let member = GroupMember::connect(&self.pool, &self.address, &self.id).await?;
                session.insert(Session::new(member))
            }
        };
        let topics = checks.iter().filter_map(|it| it.topic).collect();
        let must_publish = is_poll || checks.iter().any(|it| it.topic.is_none());
        session.run_round(&self.claims, topics, must_publish).await
    }
}

impl Session {
    fn new(member: GroupMember) -> Self {
        Self {
            member,
            own: Snapshot::default(),
            joined: BTreeSet::new(),
            published: None,
            peers: BTreeSet::new(),
            proxy_count: 0,
            has_watcher: false,
            next_watchers_poll: Instant::now() + WATCHERS_INTERVAL,
            scanned_until: 0,
        }
    }

    /// Writes before it lists the topics, so that two proxies cannot miss each other.
    async fn run_round(
        &mut self,
        claims: &TopicClaims,
        mut topics: BTreeSet<u64>,
        must_publish: bool,
    ) -> Result<(), GroupError> {
        self.join_claimed(claims).await?;
        let strangers = self.poll(claims).await?;
        if must_publish || self.own.summary.topics.len() <= MAX_SMALL_SUMMARY {
            self.publish(claims).await?;
        }
        if must_publish && strangers.iter().any(|it| it.id.process.is_none()) {
            topics.extend(self.next_scan());
        }
        if self.list_topics(claims, Vec::from_iter(topics), &strangers).await? {
            self.publish(claims).await?;
        }
        self.leave_released().await?;
        self.member.keep_alive().await
    }

    async fn join_claimed(&mut self, claims: &TopicClaims) -> Result<(), GroupError> {
        if claims.table.lock().revision != self.own.summary.revision {
            self.own = claims.table.lock().snapshot();
        }
        let new = Vec::from_iter(self.own.groups.difference(&self.joined).copied());
        self.member.join(new.iter().copied().map(DiscoveryGroup::Topic).collect()).await?;
        self.joined.extend(new);
        Ok(())
    }

    async fn leave_released(&mut self) -> Result<(), GroupError> {
        let released = Vec::from_iter(self.joined.difference(&self.own.groups).take(PAGE).copied());
        self.joined.retain(|it| !released.contains(it));
        self.member.leave(released.into_iter().map(DiscoveryGroup::Topic).collect()).await
    }

    fn without_peers(&self, claims: &TopicClaims, mut listed: Vec<Member>) -> Vec<Member> {
        listed.retain(|it| !self.peers.contains(&it.id) && !claims.is_in_group(&it.id));
        listed
    }

    /// Returns the proxies that are not peers, after reading their new summaries.
    async fn poll(&mut self, claims: &TopicClaims) -> Result<Vec<Member>, GroupError> {
        let all = members(&self.member.client, DiscoveryGroup::All).await?;
        self.proxy_count = all.len();
        let is_peer = |it: &Member| self.peers.contains(&it.id) || claims.is_in_group(&it.id);
        let (peers, strangers): (Vec<_>, Vec<_>) = all.into_iter().partition(is_peer);
        self.peers = peers.into_iter().map(|it| it.id).collect();
        let now = Instant::now();
        let mut changed = strangers.clone();
        changed.retain(|it| claims.table.lock().others.see(it, now));
        for page in changed.chunks(PAGE) {
            let read = |it: &Member| members(&self.member.client, DiscoveryGroup::Of(it.id.store));
            let lists = try_join_all(Vec::from_iter(page.iter().map(read))).await?;
            for member in lists.into_iter().flatten() {
                if let Some(summary) = Summary::parse(&member.note) {
                    claims.table.lock().others.set_summary(&member.id, summary);
                }
            }
            claims.submit(Job::Update);
        }
        self.update_watchers(!strangers.is_empty()).await?;
        Ok(strangers)
    }

    async fn update_watchers(&mut self, is_watching: bool) -> Result<(), GroupError> {
        let watchers = BTreeSet::from([DiscoveryGroup::TopicWatchers]);
        if is_watching {
            return self.member.join(watchers).await;
        } else if Instant::now() < self.next_watchers_poll {
            return Ok(());
        }
        self.next_watchers_poll = Instant::now() + WATCHERS_INTERVAL;
        self.member.leave(watchers).await?;
        self.has_watcher = self.proxy_count > 1
            && !members(&self.member.client, DiscoveryGroup::TopicWatchers).await?.is_empty();
        Ok(())
    }

    /// A summary is published only while somebody may read it.
    async fn publish(&mut self, claims: &TopicClaims) -> Result<(), GroupError> {
        let of_this_proxy = DiscoveryGroup::Of(self.member.id.store);
        if !self.has_watcher && claims.table.lock().others.is_empty() {
            if self.published.is_some() {
                self.member.set_note(DiscoveryGroup::All, String::new()).await?;
                self.member.leave(BTreeSet::from([of_this_proxy])).await?;
                self.published = None;
            }
            return Ok(());
        }
        let Snapshot { summary, is_complete, .. } = &self.own;
        if !is_complete || self.published.as_ref().is_some_and(|it| it.topics == summary.topics) {
            return Ok(());
        }
        self.published = None;
        self.member.set_note(of_this_proxy, summary.encode()).await?;
        self.member.set_note(DiscoveryGroup::All, summary.revision.to_string()).await?;
        self.published = Some(summary.clone());
        claims.table.lock().published_at = Some(Instant::now());
        Ok(())
    }

    /// Release 0.6.0 publishes no summary, so the groups of the changed topics are listed in turn.
    fn next_scan(&mut self) -> Vec<u64> {
        let topics = &self.own.summary.topics;
        let in_turn = topics.range(self.scanned_until..).chain(topics.range(..self.scanned_until));
        let changed = in_turn.filter(|(_, it)| it.has_changes).map(|(hash, _)| *hash);
        let page = Vec::from_iter(changed.take(PAGE));
        self.scanned_until = page.last().copied().unwrap_or_default();
        page
    }

    /// Returns whether a proxy that is not a peer is in one of the groups.
    async fn list_topics(
        &self,
        claims: &TopicClaims,
        topics: Vec<u64>,
        strangers: &[Member],
    ) -> Result<bool, GroupError> {
        let mut is_shared = false;
        for page in topics.chunks(PAGE) {
            let list = |topic: &u64| members(&self.member.client, DiscoveryGroup::Topic(*topic));
            let lists = try_join_all(Vec::from_iter(page.iter().map(list))).await?;
            for (topic, users) in page.iter().zip(lists) {
                let users = self.without_peers(claims, users);
                is_shared |= !users.is_empty();
                claims.table.lock().others.record_list(*topic, &users, strangers, Instant::now());
            }
        }
        Ok(is_shared)
    }
}
