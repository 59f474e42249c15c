//! The task that owns a node's connection. It connects when there is work, pipelines requests,
//! matches replies in order, closes silent connections, and keeps releases until they are carried
//! out.
//!
//! Invariant: requests for one claim reach a node in the order in which they were sent, so a
//! release always arrives after the request that it undoes. After a claim is abandoned only
//! releases are written.
//!
//! Invariant: a release whose claim may be on the node is dropped only when the node has answered
//! it, or when its keys must have expired.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::mem;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use futures_util::future::OptionFuture;
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use crate::base::{Event, random_fraction};
use crate::net::address::{NodeKind, ServerId};
use crate::net::connection::closing::{Unanswered, undo_and_reset};
use crate::net::connection::link::Link;
use crate::net::connection::locate::{self, failover};
use crate::net::connection::rescue;
use crate::net::connection::settings::{NodeConfig, Reached};
use crate::net::denial::LinkError;
use crate::net::protocol::{
    Answer, Cause, Claim, Dialect, Form, Reply, Request, Verb, by_key, decode, is_not_here,
    is_not_master,
};

/// Delay after the first failed connect. It doubles with each further one.
const BACKOFF_MIN: Duration = Duration::from_millis(20);
/// Longest delay, so that a node that has recovered is used again within seconds.
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// Delay before repeating a release that was refused, or that undoes a request written to a
/// connection which broke: that request may arrive after any number of releases.
const REPEAT_DELAY: Duration = Duration::from_secs(1);
/// Least time from one connection to the next while the server answers "not here" from the start.
/// An address can lead to a replica for a long time.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(100);
/// Most requests taken from the queue before they are written.
const BATCH_MAX: usize = 256;
const READ_CAPACITY: usize = 4096;

struct InFlight {
    request: Request,
    form: Form,
    dialect: Dialect,
    /// Number of its commands, and the replies so far if it has one for each key.
    commands: usize,
    replies: Vec<Reply>,
    sent_at: Instant,
}

/// How a connection ended.
enum End {
    /// Every handle of the node is gone, and no work is left.
    Finished,
    Broken(String),
    /// The server gave this answer, which means that requests belong elsewhere.
    NotHere(String),
    Silent,
    /// Another connection to the cluster has answered while this one was stalled.
    Overtaken(Box<Link>),
    /// Another node's name leads to this server too, or its settings have ruled a lock out.
    Challenged,
    /// A look-up has shown that the node's name no longer leads to this server.
    Outdated,
}

/// What a connection has done.
enum Progress {
    Read(usize),
    Written,
}

pub(crate) struct Actor {
    config: Arc<NodeConfig>,
    queue: mpsc::UnboundedReceiver<Request>,
    /// Taken from the queue or left over from a broken connection; oldest first.
    waiting: VecDeque<Request>,
    /// Written but not answered. Replies come in this order.
    in_flight: VecDeque<InFlight>,
    unanswered: Unanswered,
    /// Releases to repeat, with the time for it. All have the same delay, so the oldest is first.
    delayed: VecDeque<(Instant, Request)>,
    connect_failures: u32,
    /// Dialect of the current connection.
    dialect: Dialect,
    /// The server process at the other end of the current connection.
    server: Option<ServerId>,
    /// Whether the current connection leads to a proxy.
    is_proxy: bool,
    /// Whether the current connection has carried out a request.
    has_served: bool,
    /// After this much silence another member is looked for. Only a cluster has one.
    stall_timeout: Option<Duration>,
    /// Doubles with each move that brings no answer, so that a slow cluster gets time for one.
    stall_factor: u32,
}

impl Actor {
    pub(crate) fn new(config: Arc<NodeConfig>, queue: mpsc::UnboundedReceiver<Request>) -> Self {
        Self {
            config,
            queue,
            waiting: VecDeque::new(),
            in_flight: VecDeque::new(),
            unanswered: Unanswered::default(),
            delayed: VecDeque::new(),
            connect_failures: 0,
            dialect: Dialect::Plain,
            server: None,
            is_proxy: false,
            has_served: false,
            stall_timeout: None,
            stall_factor: 1,
        }
    }

    /// Runs until every handle of the node is gone and every release is settled.
    pub(crate) async fn run(mut self) {
        let mut must_reconnect = false;
        while mem::take(&mut must_reconnect) || self.has_work().await {
            let began = Instant::now();
            match connect(&self.config).await {
                Ok(link) => match self.serve_and_fail_over(link).await {
                    End::Finished => return,
                    End::Challenged | End::Outdated => must_reconnect = true,
                    End::NotHere(_) if !self.has_served => {
                        sleep_until(began + RECONNECT_INTERVAL).await
                    }
                    _ => {}
                },
                Err(why) => {
                    self.config.counters.count(Event::connect_failed);
                    tracing::debug!(node = %self.config.label, %why, "cannot connect");
                    self.config.reach.set(Reached::Refused);
                    self.back_off(&why).await;
                    self.config.reach.set(Reached::Closed);
                }
            }
        }
    }

    /// Uses `link` and those that overtake it, and settles the requests that each leaves behind.
    async fn serve_and_fail_over(&mut self, mut link: Link) -> End {
        loop {
            self.adopt(&link);
            let mut output = BytesMut::new();
            let end = self.serve(&mut link, &mut output).await;
            self.close(link, &output);
            match &end {
                End::Finished => {}
                // With `raft-outage disconnect`, this is how a member says that it cannot serve.
                End::Broken(why)
                    if self.config.kind == NodeKind::Cluster && !self.in_flight.is_empty() =>
                {
                    self.leave(why)
                }
                End::Broken(why) => self.broken(why),
                End::NotHere(why) => self.leave(why),
                End::Silent => self.leave(&format!("silent for {:?}", self.config.silence_timeout)),
                End::Overtaken(_) => self.leave("the member has stopped serving"),
                End::Challenged => self.leave("its handshake must be repeated"),
                End::Outdated => self.leave("its name has another address now"),
            }
            let End::Overtaken(next) = end else { return end };
            self.stall_factor = self.stall_factor.saturating_mul(2);
            link = *next;
        }
    }

    /// Closes the connection so that its unanswered requests leave nothing behind.
    fn close(&self, mut link: Link, unwritten: &[u8]) {
        let takes = self.in_flight.iter().map(|entry| &entry.request).filter(|it| it.takes_keys());
        // A session's spare lease holds nothing.
        let claims: Vec<Arc<Claim>> =
            takes.filter_map(|request| request.subject.claim().cloned()).collect();
        // Nothing can follow a command that is written only in part.
        if claims.is_empty() || !unwritten.is_empty() {
            link.set_closing(self.unanswered.closing());
        } else {
            link.dialect = self.dialect;
            undo_and_reset(link, Arc::clone(&self.config), claims);
        }
    }

    fn adopt(&mut self, link: &Link) {
        self.connect_failures = 0;
        self.dialect = link.dialect;
        self.server = link.identity.server;
        self.is_proxy = link.is_proxy;
        self.has_served = false;
        self.config.routes.enter(link.route.clone());
        self.config.round_trip.note(link.round_trip);
        self.config.reach.set(Reached::Open);
        self.config.counters.count(Event::connected);
        tracing::debug!(node = %self.config.label, route = %link.route, "connected");
    }

    /// Waits until there is a reason to connect. Returns false once every handle of the node is
    /// gone and no work is left.
    async fn has_work(&mut self) -> bool {
        loop {
            self.waiting.extend(self.delayed.drain(..).map(|(_, request)| request));
            self.waiting.retain_mut(|request| {
                let live = request.is_live();
                if !live {
                    report_dead(request);
                }
                live
            });
            let NodeConfig { peers, place, .. } = &*self.config;
            // No acquisition begins while two nodes are the same, so none would find that mended.
            let is_doubled = peers.is_refused(*place) && !self.queue.is_closed();
            if is_doubled || !self.waiting.is_empty() {
                return true;
            }
            tokio::select! {
                request = self.queue.recv() => match request {
                    Some(request) => self.waiting.push_back(request),
                    None => return false,
                },
                () = peers.challenged(*place) => return true,
            }
        }
    }

    /// Waits before the next attempt to connect. Meanwhile it refuses requests at once and keeps
    /// releases.
    async fn back_off(&mut self, why: &LinkError) {
        let refuse = |waiting: &mut VecDeque<Request>, mut request: Request| {
            if request.is_release() {
                waiting.push_back(request);
            } else {
                request.report(Err(Cause::Connect(why.clone())));
            }
        };
        for request in mem::take(&mut self.waiting) {
            refuse(&mut self.waiting, request);
        }
        let doubled = BACKOFF_MIN.saturating_mul(1 << self.connect_failures.min(10));
        self.connect_failures = self.connect_failures.saturating_add(1);
        let delay = doubled.min(BACKOFF_MAX).mul_f64(0.5 + random_fraction() / 2.0);
        let until = Instant::now() + delay;
        loop {
            tokio::select! {
                () = sleep_until(until) => return,
                request = self.queue.recv() => match request {
                    Some(request) => refuse(&mut self.waiting, request),
                    // Releases are still waiting, so wait for the full delay.
                    None => return sleep_until(until).await,
                },
            }
        }
    }

    async fn serve(&mut self, link: &mut Link, output: &mut BytesMut) -> End {
        link.input.reserve(READ_CAPACITY);
        let mut flushed = true;
        let mut queue_open = true;
        let mut heard = Instant::now();
        // One timer, which is not moved on with each reply, because setting a timer can cost a
        // system call. So it may fire early, and is then set again.
        let mut timer = pin!(sleep_until(heard));
        let mut is_timer_set = false;
        let config = Arc::clone(&self.config);
        let mut challenged = pin!(config.peers.challenged(config.place));
        let route = link.route.clone();
        let mut outdated = pin!(config.names.outdated(&route));
        let mut search = None;
        let mut has_searched = false;
        for request in mem::take(&mut self.waiting) {
            self.submit(request, Form::Digest, output);
        }
        loop {
            if !queue_open && self.in_flight.is_empty() && self.delayed.is_empty() {
                return End::Finished;
            }
            let idle = self.in_flight.is_empty();
            let silent_at = (!idle).then(|| heard + self.config.silence_timeout);
            let repeat_at = self.delayed.front().map(|(at, _)| *at);
            let stall_timeout = self.stall_timeout.filter(|_| !idle && !has_searched);
            let stalled_at = stall_timeout.map(|timeout| heard + timeout);
            let wake_at = [silent_at, stalled_at, repeat_at].into_iter().flatten().min();
            if let Some(at) = wake_at.filter(|at| !is_timer_set || *at < timer.deadline()) {
                timer.as_mut().reset(at);
                is_timer_set = true;
            }
            link.set_closing(self.unanswered.closing());
            let to_write = (!output.is_empty() || !flushed).then_some(&mut *output);
            tokio::select! {
                progress = transfer(link, to_write) => match progress {
                    Ok(Progress::Read(0)) => return End::Broken("closed by the server".to_owned()),
                    Ok(Progress::Read(_)) => {
                        heard = Instant::now();
                        config.retention.note_answer();
                        search = None;
                        has_searched = false;
                        if let Err(end) = self.receive_all(&mut link.input, output) {
                            return end;
                        }
                    }
                    Ok(Progress::Written) => flushed = output.is_empty(),
                    Err(e) => return End::Broken(e.to_string()),
                },
                Some(found) = OptionFuture::from(search.as_mut()) => match found {
                    Some(link) => return End::Overtaken(Box::new(link)),
                    None => search = None,
                },
                () = &mut challenged, if idle => return End::Challenged,
                () = &mut outdated, if idle => return End::Outdated,
                request = self.queue.recv(), if queue_open => match request {
                    Some(request) => {
                        self.submit(request, Form::Digest, output);
                        // Other tasks that are ready may send more: let them run, then write
                        // everything at once.
                        tokio::task::yield_now().await;
                        for _ in 1..BATCH_MAX {
                            let Ok(request) = self.queue.try_recv() else { break };
                            self.submit(request, Form::Digest, output);
                        }
                    }
                    None => queue_open = false,
                },
                () = &mut timer, if is_timer_set => {
                    is_timer_set = false;
                    let now = Instant::now();
                    if silent_at.is_some_and(|at| at <= now) {
                        return End::Silent;
                    }
                    if let Some(timeout) = stall_timeout.filter(|timeout| heard + *timeout <= now) {
                        let probe = failover::probe_for(&config, &self.in_flight[0].request);
                        search = Some(Box::pin(failover::find_serving(&config, probe, timeout)));
                        has_searched = true;
                    }
                    self.repeat_due(now, output);
                }
            }
            if !output.is_empty() {
                flushed = false;
            }
            if idle && !self.in_flight.is_empty() {
                // Silence is counted from the moment at which an answer became due.
                heard = Instant::now();
            }
        }
    }

    fn repeat_due(&mut self, now: Instant, output: &mut BytesMut) {
        while self.delayed.front().is_some_and(|(at, _)| *at <= now) {
            if let Some((_, request)) = self.delayed.pop_front() {
                self.submit(request, Form::Digest, output);
            }
        }
    }

    /// Writes `request` to the connection's buffer, unless it has become pointless.
    fn submit(&mut self, mut request: Request, form: Form, output: &mut BytesMut) {
        if !request.is_live() {
            return report_dead(&mut request);
        }
        if let Some(why) = request.unsupported(self.dialect, self.server) {
            return request.report(Err(why));
        }
        if request.takes_keys()
            && let Some(state) = request.state()
        {
            state.mark_sent();
        }
        if self.config.kind == NodeKind::Cluster {
            // Replies come in order, so the most urgent request in flight sets the limit.
            let own =
                failover::stall_timeout(&self.config, &request).map(|own| own * self.stall_factor);
            let earlier = self.stall_timeout.filter(|_| !self.in_flight.is_empty());
            self.stall_timeout = own.into_iter().chain(earlier).min();
        }
        let dialect = self.dialect;
        let commands = if self.is_proxy {
            request.write_for_proxy(output, form)
        } else {
            request.write(output, form, dialect, self.config.kind.key_tag())
        };
        self.unanswered.add(&request);
        self.in_flight.push_back(InFlight {
            request,
            form,
            dialect,
            commands,
            replies: Vec::new(),
            sent_at: Instant::now(),
        });
    }

    fn receive_all(&mut self, input: &mut BytesMut, output: &mut BytesMut) -> Result<(), End> {
        while let Some(reply) = decode(input).map_err(End::Broken)? {
            self.stall_factor = 1;
            self.receive(reply, output)?;
        }
        Ok(())
    }

    /// Matches a reply to the oldest request in flight.
    fn receive(&mut self, mut reply: Reply, output: &mut BytesMut) -> Result<(), End> {
        if matches!(reply, Reply::Push(_)) {
            return Ok(());
        }
        if let Some(InFlight { request, commands, replies, .. }) = self.in_flight.front_mut()
            && (*commands > 1 || request.by_key().is_some())
        {
            replies.push(reply);
            if replies.len() < *commands {
                return Ok(());
            }
            reply = by_key::merge(request.verb, mem::take(replies));
        }
        self.complete(&reply, output)
    }

    /// Ends the oldest request in flight with its whole reply.
    fn complete(&mut self, reply: &Reply, output: &mut BytesMut) -> Result<(), End> {
        let Some(InFlight { mut request, form, dialect, commands, sent_at, .. }) =
            self.in_flight.pop_front()
        else {
            return Err(End::Broken("reply to no request".to_owned()));
        };
        self.unanswered.remove(&request);
        self.config.round_trip.note(sent_at.elapsed());
        if let Reply::Error(text) = reply
            && text.starts_with("NOSCRIPT")
            && form == Form::Digest
        {
            // This keeps the order, because the server refuses all these requests in order.
            // Abandoned ones are not sent again.
            self.submit(request, Form::Source, output);
            return Ok(());
        }
        if let Reply::Error(text) = reply
            && dialect == Dialect::Native
            && text.contains("nknown command")
        {
            // A proxy can answer the handshake otherwise than the server behind it.
            self.dialect = Dialect::Plain;
            self.config.dialect.set(Dialect::Plain);
            self.submit(request, Form::Digest, output);
            return Ok(());
        }
        if request.verb == Verb::Look
            && !self.is_proxy
            && matches!(reply, Reply::Error(text) if text.starts_with("WRONGTYPE"))
        {
            request.verb = Verb::LookAgain;
            self.submit(request, Form::Digest, output);
            return Ok(());
        }
        let not_here = match reply {
            Reply::Error(text) if is_not_here(text) => Some(text),
            _ => None,
        };
        if let Some(text) = not_here
            && is_not_master(text)
            && self.has_served
            && commands == 1
        {
            // Nothing was done, so the request can follow the address. If the next connection
            // refuses it too, the caller hears of that.
            self.waiting.push_back(request);
            return Err(End::NotHere(text.clone()));
        }
        if let Some(text) = not_here.filter(|_| self.may_repeat(&request)) {
            if text.starts_with("UNKNOWN") || commands > 1 {
                request.mark_unanswered();
            }
            self.waiting.push_back(request);
            return Err(End::NotHere(text.clone()));
        }
        let outcome = request.read(reply, dialect);
        self.has_served |= outcome.is_ok();
        if let Some(text) = not_here.filter(|_| request.takes_keys())
            && let Some(state) = request.state()
        {
            // The old leader may or may not have committed the request.
            if text.starts_with("UNKNOWN") {
                state.mark_stray(request.verb.ttl());
            } else {
                state.mark_suspect();
            }
        }
        if request.is_release() {
            let refused = outcome.is_err();
            let suspect = request.state().is_some_and(|state| state.take_suspect());
            request.report(outcome);
            if refused || suspect {
                self.delayed.push_back((Instant::now() + REPEAT_DELAY, request));
            }
        } else {
            request.report(outcome);
        }
        not_here.map_or(Ok(()), |text| Err(End::NotHere(text.clone())))
    }

    /// Whether to send `request` to the next member, instead of reporting that this one failed.
    /// A connection that has never served gets no such credit, or the caller would hear no cause.
    fn may_repeat(&self, request: &Request) -> bool {
        self.config.kind == NodeKind::Cluster && self.has_served && request.is_repeatable()
    }

    /// As [`broken`](Self::broken), and the next connection prefers another route.
    fn leave(&mut self, why: &str) {
        self.broken(why);
        self.config.routes.leave();
    }

    /// Settles the requests in flight on a broken connection.
    fn broken(&mut self, why: &str) {
        self.config.reach.set(Reached::Closed);
        self.config.counters.count(Event::disconnected);
        tracing::debug!(node = %self.config.label, %why, "connection lost");
        self.unanswered = Unanswered::default();
        for InFlight { mut request, .. } in mem::take(&mut self.in_flight) {
            request.mark_unanswered();
            if request.is_release() || self.may_repeat(&request) {
                self.waiting.push_back(request);
            } else {
                request.report(Err(Cause::Disconnected(why.to_owned())));
            }
        }
    }
}

/// Opens a main connection, unless it leads to a server that counts as another node.
async fn connect(config: &NodeConfig) -> Result<Link, LinkError> {
    let link = locate::connect(config).await.inspect_err(|_| config.peers.miss(config.place))?;
    // This comes first, because the grants of the server's other connections count once it is met.
    config.retention.note(config.kind, link.dialect, link.identity, link.report);
    config.peers.meet(config.place, link.identity)?;
    Ok(link)
}

impl Drop for Actor {
    /// The runtime may be shutting down with releases still to be sent.
    fn drop(&mut self) {
        self.config.reach.set(Reached::Closed);
        self.queue.close();
        let mut left: Vec<Request> = self.in_flight.drain(..).map(|entry| entry.request).collect();
        for state in left.iter().filter(|request| request.is_release()).filter_map(Request::state) {
            state.mark_freed();
        }
        left.extend(self.waiting.drain(..));
        left.extend(self.delayed.drain(..).map(|(_, request)| request));
        while let Ok(request) = self.queue.try_recv() {
            left.push(request);
        }
        rescue::spawn(Arc::clone(&self.config), left);
    }
}

/// Reports the outcome of a request that is not sent, because it has become pointless.
pub(crate) fn report_dead(request: &mut Request) {
    let outcome = if request.is_release() {
        // The claim was never sent to this node, or has expired there by now.
        Ok(Answer::Missing)
    } else {
        Err(Cause::Timeout)
    };
    request.report(outcome);
}

/// Reads into the link's input, or writes some of `output`, whichever is possible first.
///
/// Cancel-safe, as both of those are.
async fn transfer(link: &mut Link, mut output: Option<&mut BytesMut>) -> io::Result<Progress> {
    poll_fn(|context| {
        if let Poll::Ready(read) = pin!(link.stream.read_buf(&mut link.input)).poll(context) {
            return Poll::Ready(read.map(Progress::Read));
        }
        let Some(output) = &mut output else { return Poll::Pending };
        pin!(write_some(&mut link.stream, output)).poll(context).map_ok(|()| Progress::Written)
    })
    .await
}

/// Writes what fits, or flushes when all is written.
///
/// Cancel-safe: removes only written bytes from `output`.
async fn write_some(
    writer: &mut (impl AsyncWrite + Unpin),
    output: &mut BytesMut,
) -> io::Result<()> {
    if !output.is_empty() {
        // Not `write_buf`: that calls writev, which takes a longer way through the kernel.
        match writer.write(output).await? {
            0 => return Err(io::ErrorKind::WriteZero.into()),
            written => output.advance(written),
        }
    }
    if output.is_empty() {
        writer.flush().await?;
    }
    Ok(())
}
