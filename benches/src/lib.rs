//! Shared by the benches: keys in a pseudo-random order, an engine filled with them, and a client
//! of a node without a socket.

use std::sync::Arc;

use holdfast::lifecycle;
use holdfast::net::connection::prefetch;
use holdfast::node::Node;
use holdfast::route::{Flow, Scratch, dispatch};
use holdfast::session::{Client, Session};
use holdfast_commands::table;
use holdfast_config::Config;
use holdfast_engine::Reply;
use holdfast_engine::context::Context;
use holdfast_engine::effects::{Effects, EventClass};
use holdfast_engine::engine::Engine;
use holdfast_engine::host::Alone;
use holdfast_engine::time::ClockMillis;
use holdfast_resp::{ArgRoom, Batch, Limits, Output, RequestParser};
use holdfast_store::claim::Claims;

/// The time of all commands, in ms.
pub const NOW: ClockMillis = ClockMillis(1_700_000_000_000);
/// The value that most benches store: 16 bytes, as in the suite `server`.
pub const VALUE: &[u8] = b"xxxxxxxxxxxxxxxx";

/// Returns the `n`th key, 16 bytes long as those of redis-benchmark.
#[must_use]
pub fn key(n: u64) -> Vec<u8> {
    format!("key:{n:012}").into_bytes()
}

/// A fixed, pseudo-random sequence of numbers below `bound`.
#[derive(Debug)]
pub struct Jumps {
    state: u64,
    bound: u64,
}

impl Jumps {
    /// Creates the sequence of numbers below `bound`.
    #[must_use]
    pub fn below(bound: u64) -> Self {
        Self { state: 1, bound }
    }
}

impl Iterator for Jumps {
    type Item = u64;

    #[inline]
    fn next(&mut self) -> Option<u64> {
        self.state =
            self.state.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(0x1405_7b7e_f767_814f);
        Some(((u128::from(self.state) * u128::from(self.bound)) >> 64) as u64)
    }
}

/// An engine and the state for running commands on it.
#[derive(Debug)]
pub struct Bench {
    /// The engine.
    pub engine: Engine,
    /// The effects of the last command.
    pub effects: Effects,
    sequence: u64,
}

impl Default for Bench {
    fn default() -> Self {
        Self::with_keys(0)
    }
}

impl Bench {
    /// Creates an engine with the keys 0 to `count`.
    #[must_use]
    pub fn with_keys(count: u64) -> Self {
        let effects = Effects::new(EventClass::NONE);
        let mut bench = Self { engine: Engine::new(table(), 1, 7), effects, sequence: 0 };
        for n in 0..count {
            bench.run(&[b"SET", &key(n), VALUE]);
        }
        bench
    }

    /// Returns the context of the next command.
    #[inline]
    pub fn next_context(&mut self) -> Context {
        self.sequence += 1;
        Context::at(NOW, self.sequence)
    }

    /// Runs one of the engine's commands.
    ///
    /// # Panics
    /// If there is no such command.
    #[inline]
    pub fn run(&mut self, args: &[&[u8]]) -> Reply {
        let row = table().find(args[0]).expect("a command of the engine");
        let context = self.next_context();
        self.engine.run(row, args, context, &Alone, &mut self.effects).reply
    }
}

/// A client of a node without a socket. Does what a connection does between read and write.
#[derive(Debug)]
pub struct Local {
    /// The node.
    pub node: Arc<Node>,
    session: Session,
    parser: RequestParser,
    batch: Batch,
    room: ArgRoom,
    scratch: Scratch,
    output: Output,
}

impl Default for Local {
    fn default() -> Self {
        holdfast::commands::table::install();
        Self::on(lifecycle::node(Config::default(), Claims::default()))
    }
}

impl Local {
    /// A client of this node.
    #[must_use]
    pub fn on(node: Arc<Node>) -> Self {
        let client = Client::new(1, ("local:1".into(), "local:2".into()), -1, false, 0);
        let session = Session::new(&node.pubsub, Arc::new(client), &node.acl);
        Self {
            node,
            session,
            parser: RequestParser::new(Limits::default()),
            batch: Batch::new(),
            room: ArgRoom::new(),
            scratch: Scratch::default(),
            output: Output::new(),
        }
    }

    /// Runs one parsed command. Returns the length of the reply.
    ///
    /// # Panics
    /// If the command would block.
    #[inline]
    pub fn dispatch(&mut self, args: &[&[u8]]) -> usize {
        let flow =
            dispatch(&self.node, &mut self.session, args, &mut self.scratch, &mut self.output);
        assert!(matches!(flow, Flow::Done), "no bench waits");
        self.sent()
    }

    /// Handles the bytes of one read as a connection does: parse, prefetch, execute and encode.
    ///
    /// # Panics
    /// If a command would block.
    #[inline]
    pub fn read(&mut self, buf: &[u8]) -> usize {
        let parsed = self.parser.parse(buf, &mut self.batch);
        assert_eq!(parsed.consumed, buf.len(), "whole commands");
        let commands = self.batch.commands(buf, &mut self.room);
        self.scratch.tally.start(&self.node);
        if commands.len() > 1 {
            prefetch(&self.node, &self.session, &commands);
        }
        for args in commands.iter() {
            let flow =
                dispatch(&self.node, &mut self.session, args, &mut self.scratch, &mut self.output);
            assert!(matches!(flow, Flow::Done), "no bench waits");
        }
        self.room.take_back(commands);
        self.scratch.tally.flush(&self.node, &self.session.client);
        self.sent()
    }

    /// Removes the replies, as a write to the socket would. Returns their length.
    #[inline]
    fn sent(&mut self) -> usize {
        let len = self.output.len();
        bytes::Buf::advance(&mut self.output, len);
        len
    }
}

/// Encodes a command as a client sends it.
#[must_use]
pub fn request(args: &[&[u8]]) -> Vec<u8> {
    let mut request = format!("*{}\r\n", args.len()).into_bytes();
    for arg in args {
        request.extend(format!("${}\r\n", arg.len()).into_bytes());
        request.extend_from_slice(arg);
        request.extend(b"\r\n");
    }
    request
}
