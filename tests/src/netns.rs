//! Simulated machines: network namespaces on one bridge, with links that can be cut, slow, lossy or narrow.
//!
//! Each direction of a link is set by the hardware address that one namespace has for the other. The
//! right one costs nothing. One that nobody has loses all packets silently. A third kind leads
//! through `relay.c`, which delays and drops single packets, so TCP's own handshakes and
//! retransmissions take their real time. The test itself always reaches all namespaces directly.
//! Needs root, a C compiler and the program `ip`; see [`Net::new`].

use std::fmt::{self, Write as _};
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::Ipv4Addr;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use crate::cluster::Place;
use crate::preload;
use crate::process::Process;

/// Most namespaces in one net.
const COUNT_MAX: usize = 16;
/// The subnets 10.100.0.0/24 to 10.199.255.0/24.
const SUBNETS: u32 = 100 * 256;
/// How many subnets are tried, because other tests may have some.
const SUBNET_ATTEMPTS: usize = 64;

/// What happens to the packets that one namespace sends to another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Link {
    /// The least time that each takes. A round trip adds that of the other direction.
    pub delay_ms: u16,
    /// The most time that one takes beyond the delay.
    pub jitter_ms: u8,
    /// How many are dropped silently.
    pub loss_percent: u8,
    /// Whether those of over 1,450 bytes are dropped silently, as with a wrong MTU.
    pub is_narrow: bool,
}

impl Link {
    /// Passes everything at once.
    pub const UP: Self = Self { delay_ms: 0, jitter_ms: 0, loss_percent: 0, is_narrow: false };
    /// Passes nothing.
    pub const CUT: Self = Self { loss_percent: 100, ..Self::UP };
    /// Passes only small packets.
    pub const NARROW: Self = Self { is_narrow: true, ..Self::UP };

    /// One direction of a link with this round trip.
    #[must_use]
    pub fn with_round_trip(ms: u16) -> Self {
        Self { delay_ms: ms / 2, ..Self::UP }
    }

    /// Whether it passes nothing.
    #[must_use]
    pub fn is_cut(self) -> bool {
        self.loss_percent >= 100
    }

    /// The hardware address that has this effect on packets for a namespace. See `relay.c`.
    fn hardware_addr(self, to: usize) -> String {
        let Self { delay_ms, jitter_ms, loss_percent, is_narrow } = self;
        let host = to | usize::from(is_narrow) << 7;
        let [high, low] = delay_ms.to_be_bytes();
        match self {
            Self::UP => format!("02:00:00:00:01:{to:02x}"),
            _ if self.is_cut() => "02:00:00:00:00:01".to_owned(),
            _ => format!("06:{host:02x}:{high:02x}:{low:02x}:{jitter_ms:02x}:{loss_percent:02x}"),
        }
    }
}

impl fmt::Display for Link {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { delay_ms, jitter_ms, loss_percent, is_narrow } = self;
        write!(out, "delay {delay_ms} ms, jitter {jitter_ms} ms, loss {loss_percent} %")?;
        out.write_str(if *is_narrow { ", no large packets" } else { "" })
    }
}

/// A group of connected namespaces. Deleted on drop, so it must outlive all that connects to them.
#[derive(Debug)]
pub struct Net {
    /// The number of its subnet, which is part of the names of all namespaces and devices.
    subnet: u32,
    /// By sender, then by receiver.
    links: Vec<Vec<Link>>,
    relay: Option<Child>,
}

/// Starts `ip` with one command in each line of `lines`.
fn begin_ip(options: &[&str], lines: &str) -> Result<Child, String> {
    let mut command = Command::new("ip");
    command.args(options).args(["-batch", "-"]).stdin(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(|error| format!("ip: {error}"))?;
    if let Some(mut input) = child.stdin.take() {
        // If it has ended already, its status says why.
        let _ = input.write_all(lines.as_bytes());
    }
    Ok(child)
}

fn end_ip(child: Child) -> Result<(), String> {
    let done = child.wait_with_output().map_err(|error| format!("ip: {error}"))?;
    match done.status.success() {
        true => Ok(()),
        false => Err(format!("ip: {}", String::from_utf8_lossy(&done.stderr).trim())),
    }
}

fn ip(options: &[&str], lines: &str) -> Result<(), String> {
    end_ip(begin_ip(options, lines)?)
}

/// Creates the bridge of a subnet that no other net has. Returns the subnet's number.
fn claim_subnet() -> Result<u32, String> {
    static SERIAL: AtomicU32 = AtomicU32::new(0);
    let mut why = String::new();
    for _ in 0..SUBNET_ATTEMPTS {
        let serial = SERIAL.fetch_add(1, Ordering::Relaxed);
        let subnet = std::process::id().wrapping_mul(31).wrapping_add(serial) % SUBNETS;
        match ip(&[], &format!("link add hf{subnet}b address 02:00:00:00:03:00 type bridge\n")) {
            Ok(()) => return Ok(subnet),
            Err(error) if error.contains("exists") => why = error,
            Err(error) => return Err(error),
        }
    }
    Err(why)
}

impl Net {
    /// Creates `count` namespaces.
    ///
    /// # Errors
    /// Why it is not possible on this machine. The caller can then test less.
    ///
    /// # Panics
    /// If `count` is more than 16.
    pub fn new(count: usize) -> Result<Self, String> {
        assert!(count <= COUNT_MAX, "a net of {count}");
        let links = vec![vec![Link::CUT; count]; count];
        // If something fails, the drop removes what has been created.
        let mut net = Self { subnet: claim_subnet()?, links, relay: None };
        net.start_relay()?;
        net.make()?;
        net.heal();
        Ok(net)
    }

    fn start_relay(&mut self) -> Result<(), String> {
        let scratch = Process::new("relay");
        let program = preload::program(scratch.dir(), "relay", include_str!("relay.c"))?;
        let mut command = Command::new(program);
        command.arg(self.device("t")).stdin(Stdio::piped()).stdout(Stdio::piped());
        let relay = self.relay.insert(command.spawn().map_err(|error| format!("relay: {error}"))?);
        let mut line = String::new();
        if let Some(output) = relay.stdout.take() {
            let _ = BufReader::new(output).read_line(&mut line);
        }
        match line.trim() {
            "ready" => Ok(()),
            why => Err(format!("relay: {why}")),
        }
    }

    fn make(&self) -> Result<(), String> {
        let (bridge, tap, own) = (self.device("b"), self.device("t"), self.addr_of(254));
        let mut lines = format!(
            "addr add {own}/24 dev {bridge}\nlink set {bridge} up\n\
             link set {tap} master {bridge} txqueuelen 10000 up\n"
        );
        for place in 0..self.links.len() {
            let (space, link) = (self.space(place), self.device(&format!("v{place}")));
            let hardware = Link::UP.hardware_addr(place);
            let _ = write!(
                lines,
                "netns add {space}\n\
                 link add {link} type veth peer name eth0 address {hardware} netns {space}\n\
                 link set {link} master {bridge} up\n"
            );
        }
        ip(&[], &lines)?;
        (0..self.links.len()).try_for_each(|place| {
            let addr = self.addr(place);
            let lines = format!("addr add {addr}/24 dev eth0\nlink set eth0 up\nlink set lo up\n");
            ip(&["-n", &self.space(place)], &lines)
        })
    }

    fn device(&self, suffix: &str) -> String {
        format!("hf{}{suffix}", self.subnet)
    }

    /// The name of a namespace.
    #[must_use]
    pub fn space(&self, place: usize) -> String {
        self.device(&format!("n{place}"))
    }

    fn addr_of(&self, last: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, 100 + (self.subnet >> 8) as u8, self.subnet as u8, last)
    }

    /// The address of a namespace.
    #[must_use]
    pub fn addr(&self, place: usize) -> Ipv4Addr {
        self.addr_of(place as u8 + 1)
    }

    /// Returns the words that start a command line in a namespace.
    #[must_use]
    pub fn prefix(&self, place: usize) -> Vec<String> {
        ["ip", "netns", "exec", &self.space(place)].map(str::to_owned).to_vec()
    }

    /// Returns a place in each namespace, which is otherwise like `like`.
    #[must_use]
    pub fn places(&self, like: &Place) -> Vec<Place> {
        let place = |at| Place { host: self.addr(at), prefix: self.prefix(at), ..like.clone() };
        (0..self.links.len()).map(place).collect()
    }

    /// Sets every link to what `link` returns for its sender and its receiver.
    ///
    /// # Panics
    /// When the system refuses.
    pub fn set_links(&mut self, link: impl Fn(usize, usize) -> Link) {
        let count = self.links.len();
        let mut changes = Vec::new();
        for from in 0..count {
            let mut lines = String::new();
            for to in (0..count).filter(|to| *to != from) {
                let new = link(from, to);
                if std::mem::replace(&mut self.links[from][to], new) != new {
                    let (addr, hardware) = (self.addr(to), new.hardware_addr(to));
                    let _ = writeln!(
                        lines,
                        "neigh replace {addr} lladdr {hardware} nud permanent dev eth0"
                    );
                }
            }
            if !lines.is_empty() {
                changes.push(begin_ip(&["-n", &self.space(from)], &lines));
            }
        }
        for change in changes {
            change.and_then(end_ip).expect("setting links");
        }
    }

    /// Makes a namespace forget its TCP connections, as a power failure does. While its links are cut, their other
    /// ends stay open. On a kernel that cannot do this, they end late instead.
    pub fn forget_connections(&self, place: usize) {
        let _ = Command::new("ss").args(["--net", &self.space(place), "--kill", "--tcp"]).output();
    }

    /// Limits what a namespace receives, from the test too, to so many megabits a second.
    ///
    /// # Errors
    /// Why it is not possible on this machine.
    pub fn limit_rate(&self, place: usize, megabits: u32) -> Result<(), String> {
        let link = self.device(&format!("v{place}"));
        let line =
            format!("qdisc replace dev {link} root tbf rate {megabits}mbit burst 64k latency 50ms");
        let done = Command::new("tc").args(line.split(' ')).output();
        let done = done.map_err(|error| format!("tc: {error}"))?;
        match done.status.success() {
            true => Ok(()),
            false => Err(format!("tc: {}", String::from_utf8_lossy(&done.stderr).trim())),
        }
    }

    /// Restores every link.
    ///
    /// # Panics
    /// When the system refuses.
    pub fn heal(&mut self) {
        self.set_links(|_, _| Link::UP);
    }
}

impl Drop for Net {
    fn drop(&mut self) {
        if let Some(mut relay) = self.relay.take() {
            // This closes its standard input, which ends it.
            let _ = relay.wait();
        }
        let mut lines = String::new();
        for place in 0..self.links.len() {
            let (link, space) = (self.device(&format!("v{place}")), self.space(place));
            let _ = write!(lines, "link del {link}\nnetns del {space}\n");
        }
        let _ = writeln!(lines, "link del {}", self.device("b"));
        let _ = ip(&["-force"], &lines);
    }
}
