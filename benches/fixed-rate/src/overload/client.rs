//! One client. Its unanswered requests outlive its connection: it sends them again, as ioredis does.

use std::collections::VecDeque;
use std::io;
use std::time::Instant;

use crate::link::Link;
use crate::resp::{Parser, Reply, Requests};
use crate::tally::Tally;

struct Pipeline {
    due: Instant,
    unanswered: usize,
}

#[derive(Default)]
pub(crate) struct Client {
    link: Option<Link>,
    parser: Parser,
    is_greeted: bool,
    pending: VecDeque<Pipeline>,
}

impl Client {
    pub(crate) fn is_greeted(&self) -> bool {
        self.is_greeted
    }

    pub(crate) fn unanswered(&self) -> usize {
        self.pending.iter().map(|pipeline| pipeline.unanswered).sum()
    }

    pub(crate) fn attach(&mut self, mut link: Link, requests: &mut Requests) {
        requests.append(self.unanswered(), link.output());
        self.link = Some(link);
    }

    /// Closes the connection, and returns whether there was one.
    pub(crate) fn detach(&mut self) -> bool {
        self.parser = Parser::default();
        self.is_greeted = false;
        self.link.take().is_some()
    }

    pub(crate) fn forget_requests(&mut self) {
        self.pending.clear();
    }

    pub(crate) fn send(
        &mut self,
        due: Instant,
        count: usize,
        requests: &mut Requests,
    ) -> io::Result<()> {
        self.pending.push_back(Pipeline { due, unanswered: count });
        let Some(link) = &mut self.link else { return Ok(()) };
        requests.append(count, link.output());
        link.flush()
    }

    /// Reads and writes until the socket would block.
    pub(crate) fn exchange(&mut self, buffer: &mut [u8], tally: &mut Tally) -> io::Result<()> {
        while let Some(link) = &mut self.link {
            let Some(mut input) = link.receive(buffer)? else { return link.flush() };
            while let Some(reply) = self.parser.next_reply(&mut input)? {
                self.count(reply, tally)?;
            }
        }
        Ok(())
    }

    fn count(&mut self, reply: Reply, tally: &mut Tally) -> io::Result<()> {
        if !self.is_greeted {
            if let Reply::Error(message) = reply {
                return Err(io::Error::other(message));
            }
            self.is_greeted = true;
            return Ok(());
        }
        let Some(pipeline) = self.pending.front_mut() else {
            return Err(io::Error::other("a reply without a request"));
        };
        tally.count_reply(reply);
        pipeline.unanswered -= 1;
        if pipeline.unanswered == 0 {
            tally.count_latency(pipeline.due.elapsed());
            self.pending.pop_front();
        }
        Ok(())
    }
}
