//! All clients, in one thread: when each sends, and when it connects again.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::mem;
use std::num::NonZeroUsize;
use std::time::{Duration, Instant};

use mio::{Events, Poll, Token};

use crate::client::Client;
use crate::link::Target;
use crate::resp::Requests;
use crate::tally::Tally;

/// The first connections open a few at a time, so that setting a load up is not an overload itself.
const HANDSHAKES_MAX: usize = 16;
/// Redis leaves about one TLS handshake in thousands unread. After this silence such clients start again.
const HANDSHAKE_SILENCE_MAX: Duration = Duration::from_secs(2);
/// Long enough that clients whom a proxy turns away do not take the cores.
const RECONNECT_DELAY: Duration = Duration::from_millis(200);
/// Few enough that reading replies does not delay the requests that fall due.
const EVENTS_MAX: usize = 64;
const BUFFER_LEN: usize = 64 * 1024;

pub(crate) struct Load {
    /// The number of connections for `saturate`, and of pipelines for `offer`.
    pub(crate) count: usize,
    pub(crate) pipeline: NonZeroUsize,
    pub(crate) length: Duration,
    /// It counts from the start of the load.
    pub(crate) timeout: Duration,
}

pub(crate) struct Crowd {
    target: Target,
    requests: Requests,
    poll: Poll,
    events: Events,
    buffer: Vec<u8>,
    clients: Vec<Client>,
    /// The clients from this one on have never connected.
    opened: usize,
    /// Whose turn it is to send an offered pipeline.
    next_sender: usize,
    reconnects: VecDeque<(Instant, usize)>,
    last_failure: Option<io::Error>,
    unanswered: usize,
    tally: Tally,
    began: Instant,
}

impl Crowd {
    pub(crate) fn new(target: Target, requests: Requests, connections: usize) -> io::Result<Self> {
        Ok(Self {
            target,
            requests,
            poll: Poll::new()?,
            events: Events::with_capacity(EVENTS_MAX),
            buffer: vec![0; BUFFER_LEN],
            clients: (0..connections).map(|_| Client::default()).collect(),
            opened: 0,
            next_sender: 0,
            reconnects: VecDeque::new(),
            last_failure: None,
            unanswered: 0,
            tally: Tally::default(),
            began: Instant::now(),
        })
    }

    pub(crate) fn connect(&mut self, timeout: Duration) -> io::Result<()> {
        let deadline = self.begin() + timeout;
        // Connections may have been cut since the last order.
        while !self.turn(Instant::now())?.is_empty() {}
        loop {
            let greeted = self.clients.iter().filter(|client| client.is_greeted()).count();
            if greeted == self.clients.len() {
                return Ok(());
            }
            if Instant::now() >= deadline {
                let why = self.last_failure.as_ref().map_or("none".into(), io::Error::to_string);
                let message = format!("only {greeted} clients connected; the last error: {why}");
                return Err(io::Error::other(message));
            }
            while self.opened < self.clients.len().min(greeted + HANDSHAKES_MAX) {
                self.open(self.opened);
                self.opened += 1;
            }
            let silence_end = Instant::now() + HANDSHAKE_SILENCE_MAX;
            if self.turn(silence_end.min(deadline))?.is_empty() && Instant::now() >= silence_end {
                self.restart_handshakes();
            }
        }
    }

    fn restart_handshakes(&mut self) {
        for nth in 0..self.opened {
            if !self.clients[nth].is_greeted() {
                self.close(nth);
            }
        }
    }

    /// Runs a closed loop: a client sends its next pipeline when it has all replies.
    pub(crate) fn saturate(&mut self, load: &Load) -> io::Result<()> {
        let began = self.begin();
        let end = began + load.length;
        let count = load.count.min(self.clients.len());
        let mut candidates: Vec<usize> = (0..count).collect();
        while Instant::now() < end {
            for nth in candidates {
                if nth < count && self.clients[nth].unanswered() == 0 {
                    self.send(nth, Instant::now(), load.pipeline);
                }
            }
            candidates = self.turn(end)?;
        }
        self.drain(began + load.timeout)
    }

    /// Runs an open loop: the clients take turns to send, whatever the replies do.
    pub(crate) fn offer(&mut self, load: &Load) -> io::Result<()> {
        let began = self.begin();
        for nth in 0..load.count {
            let due = began + load.length.mul_f64(nth as f64 / load.count as f64);
            while Instant::now() < due {
                self.turn(due)?;
            }
            self.tally.count_lag(due.elapsed());
            self.send(self.next_sender, due, load.pipeline);
            self.next_sender = (self.next_sender + 1) % self.clients.len();
        }
        self.drain(began + load.timeout)
    }

    pub(crate) fn abandon(&mut self) {
        self.begin();
        for nth in 0..self.clients.len() {
            if self.clients[nth].unanswered() > 0 {
                self.clients[nth].forget_requests();
                self.close(nth);
            }
        }
        self.unanswered = 0;
    }

    /// Returns the figures of the last order as JSON.
    pub(crate) fn take_report(&mut self) -> String {
        mem::take(&mut self.tally).into_json(self.began.elapsed(), self.unanswered)
    }

    fn begin(&mut self) -> Instant {
        self.began = Instant::now();
        self.began
    }

    fn drain(&mut self, deadline: Instant) -> io::Result<()> {
        while self.unanswered > 0 && Instant::now() < deadline {
            self.turn(deadline)?;
        }
        Ok(())
    }

    /// Waits for the sockets, at most until `deadline`. Returns the clients that it has served.
    fn turn(&mut self, deadline: Instant) -> io::Result<Vec<usize>> {
        let until = self.reconnects.front().map_or(deadline, |&(due, _)| due.min(deadline));
        let timeout = until.saturating_duration_since(Instant::now());
        match self.poll.poll(&mut self.events, Some(timeout)) {
            Err(error) if error.kind() == ErrorKind::Interrupted => return Ok(Vec::new()),
            result => result?,
        }
        let ready: Vec<usize> = self.events.iter().map(|event| event.token().0).collect();
        let replies = self.tally.replies();
        for &nth in &ready {
            if let Err(error) = self.clients[nth].exchange(&mut self.buffer, &mut self.tally) {
                self.fail(nth, error);
            }
        }
        self.unanswered -= self.tally.replies() - replies;
        let now = Instant::now();
        while let Some(&(due, nth)) = self.reconnects.front()
            && due <= now
        {
            self.reconnects.pop_front();
            self.open(nth);
        }
        Ok(ready)
    }

    fn send(&mut self, nth: usize, due: Instant, pipeline: NonZeroUsize) {
        self.unanswered += pipeline.get();
        if let Err(error) = self.clients[nth].send(due, pipeline.get(), &mut self.requests) {
            self.fail(nth, error);
        }
    }

    fn open(&mut self, nth: usize) {
        match self.target.open(self.poll.registry(), Token(nth)) {
            Ok(link) => self.clients[nth].attach(link, &mut self.requests),
            Err(error) => {
                self.last_failure = Some(error);
                self.reconnect_later(nth);
            }
        }
    }

    fn fail(&mut self, nth: usize, error: io::Error) {
        // A failed attempt to connect is part of the same outage, so it does not count again.
        if self.clients[nth].is_greeted() {
            self.tally.count_cut();
        }
        self.last_failure = Some(error);
        self.close(nth);
    }

    fn close(&mut self, nth: usize) {
        // A client without a connection is already waiting for its next one.
        if self.clients[nth].detach() {
            self.reconnect_later(nth);
        }
    }

    fn reconnect_later(&mut self, nth: usize) {
        self.reconnects.push_back((Instant::now() + RECONNECT_DELAY, nth));
    }
}
