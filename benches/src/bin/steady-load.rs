//! Sends a command at a steady rate, and measures every reply from the moment when the command was
//! due: `steady-load HOST:PORT CLIENTS RATE SECONDS WORD…`. In the words, `__rand__` stands for a
//! random number with 12 digits.
//!
//! A program that waits for a late reply before it sends the next command does not see that all
//! the commands it should have sent meanwhile would have waited, too ("coordinated omission"). Here
//! they count. It uses one core fully, because timers are not precise enough.
//!
//! Prints lines of a name and a number: percentiles in microseconds, then `us COUNT` for each
//! bucket of the histogram, by its upper end in microseconds.
#![allow(clippy::print_stdout, clippy::cast_precision_loss)]

use std::collections::VecDeque;
use std::error::Error;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

/// Replies to commands of this first part are not counted, while caches warm up.
const WARM_UP: Duration = Duration::from_millis(500);
/// Stands for a random number.
const RANDOM: &str = "__rand__";
/// Number of different random numbers.
const NUMBERS: u64 = 1_000_000;
/// Buckets per doubling of the time.
const BUCKETS: f64 = 4.0;

/// A request in RESP, with the offsets of its random numbers.
struct Request {
    bytes: Vec<u8>,
    random_at: Vec<usize>,
    state: u64,
}

impl Request {
    fn new(words: &[String]) -> Self {
        let mut request = Self { bytes: Vec::new(), random_at: Vec::new(), state: 1 };
        request.bytes.extend_from_slice(format!("*{}\r\n", words.len()).as_bytes());
        for word in words {
            let word = word.replace(RANDOM, "____________");
            request.bytes.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
            let start = request.bytes.len();
            let found = word.match_indices("____________").map(|(at, _)| start + at);
            request.random_at.extend(found);
            request.bytes.extend_from_slice(word.as_bytes());
            request.bytes.extend_from_slice(b"\r\n");
        }
        request
    }

    /// The next request, with new random numbers (xorshift).
    fn next(&mut self) -> &[u8] {
        for at in &self.random_at {
            self.state ^= self.state << 13;
            self.state ^= self.state >> 7;
            self.state ^= self.state << 17;
            let number = format!("{:012}", self.state % NUMBERS);
            self.bytes[*at..at + 12].copy_from_slice(number.as_bytes());
        }
        &self.bytes
    }
}

/// Reads what has arrived. Replies are short, so each arrives as a whole.
fn read(stream: &mut TcpStream) -> Result<(), Box<dyn Error>> {
    let mut buffer = [0; 16 << 10];
    match stream.read(&mut buffer) {
        Ok(0) => Err("the server closed the connection".into()),
        Ok(len) if buffer[0] == b'-' => {
            Err(String::from_utf8_lossy(&buffer[..len]).trim().to_owned().into())
        }
        Ok(_) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Returns the time of each reply in nanoseconds.
fn run(
    mut clients: Vec<TcpStream>,
    rate: f64,
    seconds: f64,
    request: &mut Request,
) -> Result<Vec<u64>, Box<dyn Error>> {
    let began = Instant::now();
    let end = WARM_UP + Duration::from_secs_f64(seconds);
    let step = Duration::from_secs_f64(1.0 / rate);
    let mut next_due = Duration::ZERO;
    let mut due = VecDeque::new();
    let mut idle: Vec<usize> = (0..clients.len()).collect();
    // Clients that wait for a reply, and when their command was due.
    let mut waiting: Vec<(usize, Duration)> = Vec::new();
    let mut times = Vec::with_capacity((rate * seconds) as usize + 1);
    loop {
        // A server that wakes up on this core would otherwise wait for the scheduler's next tick.
        std::thread::yield_now();
        let now = began.elapsed();
        while next_due <= now && next_due < end {
            due.push_back(next_due);
            next_due += step;
        }
        while let Some(at) = due.front().copied()
            && let Some(client) = idle.pop()
        {
            due.pop_front();
            clients[client].write_all(request.next())?;
            waiting.push((client, at));
        }
        if waiting.is_empty() {
            if next_due >= end {
                return Ok(times);
            }
            continue;
        }
        let mut fds: Vec<PollFd<'_>> = waiting
            .iter()
            .map(|(client, _)| PollFd::new(&clients[*client], PollFlags::IN))
            .collect();
        match poll(&mut fds, Some(&Timespec { tv_sec: 0, tv_nsec: 0 })) {
            Ok(0) | Err(rustix::io::Errno::INTR) => continue,
            Ok(_) => {}
            Err(error) => return Err(std::io::Error::from(error).into()),
        }
        let ready: Vec<bool> = fds.iter().map(|fd| !fd.revents().is_empty()).collect();
        let arrived = began.elapsed();
        for at in (0..ready.len()).rev().filter(|at| ready[*at]) {
            let (client, due) = waiting.swap_remove(at);
            read(&mut clients[client])?;
            idle.push(client);
            if due >= WARM_UP {
                times.push((arrived - due).as_nanos() as u64);
            }
        }
    }
}

fn connect(address: &str) -> std::io::Result<TcpStream> {
    let stream = TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(Duration::from_secs(30)))?;
    Ok(stream)
}

fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [address, clients, rate, seconds, words @ ..] = args.as_slice() else {
        return Err("usage: steady-load HOST:PORT CLIENTS RATE SECONDS WORD…".into());
    };
    let (rate, seconds) = (rate.parse::<f64>()?, seconds.parse::<f64>()?);
    let count = clients.parse::<usize>()?;
    if words.is_empty() || count == 0 || rate <= 0.0 || seconds <= 0.0 {
        return Err(std::io::Error::new(ErrorKind::InvalidInput, "nothing to do").into());
    }
    let clients = (0..count).map(|_| connect(address)).collect::<Result<Vec<_>, _>>()?;
    let mut times = run(clients, rate, seconds, &mut Request::new(words))?;
    times.sort_unstable();
    let Some(most) = times.last().copied() else { return Err("no reply was counted".into()) };
    for (name, part) in
        [("p50", 0.5), ("p90", 0.9), ("p99", 0.99), ("p99.9", 0.999), ("p99.99", 0.9999)]
    {
        let at = ((times.len() as f64 * part) as usize).min(times.len() - 1);
        println!("{name} {:.1}", times[at] as f64 / 1e3);
    }
    println!("max {:.1}", most as f64 / 1e3);
    let mut left = times.as_slice();
    for bucket in 0.. {
        let upper = 2_f64.powf(f64::from(bucket) / BUCKETS) * 1e3;
        let count = left.partition_point(|time| (*time as f64) <= upper);
        if count > 0 {
            println!("us {:.1} {count}", upper / 1e3);
        }
        left = &left[count..];
        if left.is_empty() {
            return Ok(());
        }
    }
    Ok(())
}
