//! Sends SETs and GETs at a fixed rate, whatever the replies do.
//!
//! `fixed-rate HOST:PORT KEYS VALUE_BYTES` writes each key once. With `RATE SECONDS` after that, it sends requests
//! for random keys. It prints the Unix time at which the first was due, and then the latency of each, all in µs.
//! Latency counts from when the request was due, so a stall shows in every request that it delays. An error or a
//! missing value ends the program.

use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

const CONNECTIONS: usize = 50;
/// Values are random parts of this many random bytes, so that no snapshot can compress them.
const NOISE_LEN: usize = 1 << 20;

struct Load {
    address: String,
    keys: usize,
    value_len: usize,
    noise: Vec<u8>,
}

struct Outcome {
    began: SystemTime,
    /// In the order in which the requests were due.
    latencies: Vec<Duration>,
}

impl Load {
    fn connect(&self) -> io::Result<TcpStream> {
        let stream = TcpStream::connect(&self.address)?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }

    fn set(&self, key: usize) -> Vec<u8> {
        let head = format!("*3\r\n$3\r\nSET\r\n$16\r\nkey:{key:012}\r\n${}\r\n", self.value_len);
        let value = &self.noise[fastrand::usize(..NOISE_LEN)..][..self.value_len];
        [head.as_bytes(), value, b"\r\n"].concat()
    }

    fn random_request(&self) -> Vec<u8> {
        let key = fastrand::usize(..self.keys);
        if fastrand::bool() {
            return self.set(key);
        }
        format!("*2\r\n$3\r\nGET\r\n$16\r\nkey:{key:012}\r\n").into_bytes()
    }

    fn fill(&self) -> io::Result<()> {
        const PIPELINE: usize = 500;
        let mut stream = self.connect()?;
        for first in (0..self.keys).step_by(PIPELINE) {
            let keys = first..self.keys.min(first + PIPELINE);
            stream
                .write_all(&keys.clone().map(|key| self.set(key)).collect::<Vec<_>>().concat())?;
            read_replies(&stream, keys.len(), self.value_len)?;
        }
        Ok(())
    }

    fn run(&self, rate: f64, seconds: f64) -> io::Result<Outcome> {
        let per_connection = (rate * seconds) as usize / CONNECTIONS;
        let mut streams = Vec::new();
        let mut readers = Vec::new();
        for _ in 0..CONNECTIONS {
            let stream = self.connect()?;
            let value_len = self.value_len;
            streams.push(stream.try_clone()?);
            readers.push(thread::spawn(move || read_replies(&stream, per_connection, value_len)));
        }
        let began = Instant::now();
        let wall_clock = SystemTime::now();
        let due = |nth: usize| began + Duration::from_secs_f64(nth as f64 / rate);
        let requests = 0..per_connection * CONNECTIONS;
        for nth in requests.clone() {
            let request = self.random_request();
            thread::sleep(due(nth).saturating_duration_since(Instant::now()));
            streams[nth % CONNECTIONS].write_all(&request)?;
        }
        let joined =
            readers.into_iter().map(|reader| reader.join().expect("a reader does not panic"));
        let arrivals = joined.collect::<io::Result<Vec<_>>>()?;
        let latency = |nth: usize| arrivals[nth % CONNECTIONS][nth / CONNECTIONS] - due(nth);
        Ok(Outcome { began: wall_clock, latencies: requests.map(latency).collect() })
    }
}

/// Returns when each reply arrived.
fn read_replies(stream: &TcpStream, count: usize, value_len: usize) -> io::Result<Vec<Instant>> {
    let mut replies = BufReader::new(stream);
    let value_head = format!("${value_len}\r\n");
    let mut value = vec![0; value_len + 2];
    let read_one = |_| {
        let mut line = String::new();
        replies.read_line(&mut line)?;
        if line == value_head {
            replies.read_exact(&mut value)?;
        } else if line != "+OK\r\n" {
            return Err(io::Error::other(format!("the server answered {line:?}")));
        }
        Ok(Instant::now())
    };
    (0..count).map(read_one).collect()
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    const USAGE: &str = "usage: fixed-rate HOST:PORT KEYS VALUE_BYTES [RATE SECONDS]";
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [address, keys, value_len, timing @ ..] = &arguments[..] else { return Err(USAGE.into()) };
    let value_len = value_len.parse()?;
    let noise = (0..NOISE_LEN + value_len).map(|_| fastrand::u8(..)).collect();
    let load = Load { address: address.clone(), keys: keys.parse()?, value_len, noise };
    let Outcome { began, latencies } = match timing {
        [] => return Ok(load.fill()?),
        [rate, seconds] => load.run(rate.parse()?, seconds.parse()?)?,
        _ => return Err(USAGE.into()),
    };
    let mut out = BufWriter::new(io::stdout().lock());
    writeln!(out, "{}", began.duration_since(UNIX_EPOCH)?.as_micros())?;
    latencies.iter().try_for_each(|latency| writeln!(out, "{}", latency.as_micros()))?;
    Ok(out.flush()?)
}
