//! The load of `bench` with Redis's recipe instead of this crate: `bench_set_nx SECONDS TASKS
//! HOST:PORT`.
//!
//! `SET NX PX` acquires, and a script that compares the owner releases. The tasks share one
//! pipelined connection, as they do in the crate. Prints locks per second.
#![allow(clippy::print_stdout, reason = "what it is for")]

use std::collections::VecDeque;
use std::error::Error;
use std::io::{BufRead, BufReader, BufWriter, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

const RELEASE: &str =
    "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0";

type Result<T> = std::result::Result<T, Box<dyn Error>>;

struct Connection {
    reader: BufReader<TcpStream>,
    writer: BufWriter<TcpStream>,
}

impl Connection {
    fn open(address: &str) -> Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        let writer = BufWriter::with_capacity(1 << 20, stream.try_clone()?);
        Ok(Self { reader: BufReader::new(stream), writer })
    }

    fn send(&mut self, args: &[&str]) -> Result<()> {
        write!(self.writer, "*{}\r\n", args.len())?;
        Ok(args.iter().try_for_each(|arg| write!(self.writer, "${}\r\n{arg}\r\n", arg.len()))?)
    }

    /// Reads one line. Requests go out together when no reply is left to handle.
    fn line(&mut self) -> Result<String> {
        if self.reader.buffer().is_empty() {
            self.writer.flush()?;
        }
        let mut line = String::new();
        self.reader.read_line(&mut line)?;
        Ok(line.trim_end().to_owned())
    }

    /// Asks for the lock under a new owner, which it returns.
    fn acquire(&mut self, key: &str) -> Result<String> {
        let owner = format!("{:022}", getrandom::u64().map_err(|error| error.to_string())?);
        self.send(&["SET", key, &owner, "NX", "PX", "10000"])?;
        Ok(owner)
    }
}

fn main() -> Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [seconds, tasks, address] = args.as_slice() else {
        return Err("usage: bench_set_nx SECONDS TASKS HOST:PORT".into());
    };
    let (seconds, tasks) = (seconds.parse::<u64>()?.max(1), tasks.parse::<u64>()?);
    let until = Instant::now() + Duration::from_secs(seconds);
    let mut connection = Connection::open(address)?;
    connection.send(&["SCRIPT", "LOAD", RELEASE])?;
    let digest = match connection.line()?.as_str() {
        "$40" => connection.line()?,
        other => return Err(format!("SCRIPT LOAD: {other}").into()),
    };
    // The tasks, in the order of their replies.
    let mut waiting = VecDeque::new();
    for key in (0..tasks).map(|task| format!("bench:{task}")) {
        waiting.push_back((connection.acquire(&key)?, key));
    }
    let mut locks = 0;
    while let Some((mut owner, key)) = waiting.pop_front() {
        match connection.line()?.as_str() {
            "+OK" => {
                locks += 1;
                connection.send(&["EVALSHA", &digest, "1", &key, &owner])?;
            }
            ":1" if Instant::now() < until => owner = connection.acquire(&key)?,
            ":1" => continue,
            other => return Err(format!("{key}: unexpected reply {other:?}").into()),
        }
        waiting.push_back((owner, key));
    }
    println!("{}", locks / seconds);
    Ok(())
}
