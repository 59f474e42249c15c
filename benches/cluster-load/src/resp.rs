//! A client of a Redis-protocol server, and a reader of the change feed `feed`.

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::watch::Watcher;
use crate::{Client, Failure};

/// One connection. It reads exactly one reply per command.
pub(crate) struct Resp {
    stream: TcpStream,
    request: Vec<u8>,
    buffer: Vec<u8>,
}

/// A reply that is no error. Nil is an empty string or array.
enum Reply {
    Text(Vec<u8>),
    Array(Vec<Reply>),
}

impl Reply {
    /// Takes one reply from the front of `bytes`. `None` if it is incomplete.
    fn parse(bytes: &mut &[u8]) -> Option<Self> {
        let end = bytes.windows(2).position(|pair| pair == b"\r\n")?;
        let (kind, line) = (bytes[0], &bytes[1..end]);
        *bytes = &bytes[end + 2..];
        let len = || std::str::from_utf8(line).ok()?.parse::<usize>().ok();
        match kind {
            b'$' => {
                let Some(len) = len() else { return Some(Self::Text(Vec::new())) };
                let (text, rest) = bytes.split_at_checked(len + 2)?;
                *bytes = rest;
                Some(Self::Text(text[..len].to_vec()))
            }
            b'*' => {
                let items = (0..len().unwrap_or(0)).map(|_| Self::parse(bytes));
                items.collect::<Option<_>>().map(Self::Array)
            }
            _ => Some(Self::Text(line.to_vec())),
        }
    }

    fn text(&self) -> &[u8] {
        if let Self::Text(text) = self { text } else { &[] }
    }

    fn items(&self) -> &[Self] {
        if let Self::Array(items) = self { items } else { &[] }
    }

    fn item(&self, index: usize) -> Result<&Self, Failure> {
        self.items().get(index).ok_or_else(|| "a reply has too few elements".into())
    }
}

impl Resp {
    async fn open(addr: &str) -> Result<Self, Failure> {
        let stream = TcpStream::connect(addr).await?;
        stream.set_nodelay(true)?;
        Ok(Self { stream, request: Vec::new(), buffer: Vec::with_capacity(4096) })
    }

    async fn ask(&mut self, words: &[&[u8]]) -> Result<Reply, Failure> {
        self.request.clear();
        self.request.extend_from_slice(format!("*{}\r\n", words.len()).as_bytes());
        for word in words {
            self.request.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
            self.request.extend_from_slice(word);
            self.request.extend_from_slice(b"\r\n");
        }
        self.stream.write_all(&self.request).await?;
        self.buffer.clear();
        loop {
            if self.stream.read_buf(&mut self.buffer).await? == 0 {
                return Err("the server closed the connection".into());
            }
            match Reply::parse(&mut self.buffer.as_slice()) {
                Some(error) if self.buffer[0] == b'-' => {
                    return Err(String::from_utf8_lossy(error.text()).into());
                }
                Some(reply) => return Ok(reply),
                None => {}
            }
        }
    }
}

impl Client for Resp {
    async fn connect(addrs: &[String], count: usize) -> Result<Vec<Self>, Failure> {
        let mut leader = None;
        for addr in addrs {
            let info = Self::open(addr).await?.ask(&[b"INFO", b"raft"]).await?;
            if String::from_utf8_lossy(info.text()).contains("raft_role:leader") {
                leader = Some(addr);
            }
        }
        let mut all = Vec::with_capacity(count);
        for _ in 0..count {
            all.push(Self::open(leader.ok_or("no node leads")?).await?);
        }
        Ok(all)
    }

    async fn put(&mut self, key: &str, value: &[u8]) -> Result<(), Failure> {
        self.ask(&[b"SET", key.as_bytes(), value]).await.map(drop)
    }

    async fn get(&mut self, key: &str) -> Result<(), Failure> {
        self.ask(&[b"GET", key.as_bytes()]).await.map(drop)
    }

    async fn lock(&mut self, name: &str) -> Result<(), Failure> {
        self.ask(&[b"LOCK.ACQUIRE", name.as_bytes(), b"me", b"10000"]).await?;
        match self.ask(&[b"LOCK.RELEASE", name.as_bytes(), b"me"]).await?.text() {
            b"1" => Ok(()),
            _ => Err(format!("{name} was not held").into()),
        }
    }
}

/// Follows the feed with XREAD BLOCK. The feed must exist, and carry values.
pub(crate) struct Reader {
    connection: Resp,
    last_id: Vec<u8>,
}

impl Watcher for Reader {
    async fn open(addr: &str) -> Result<Self, Failure> {
        let mut connection = Resp::open(addr).await?;
        let newest = connection.ask(&[b"XREVRANGE", b"feed", b"+", b"-", b"COUNT", b"1"]).await?;
        let last_id = match newest.items().first() {
            Some(entry) => entry.item(0)?.text().to_vec(),
            None => b"0".to_vec(),
        };
        Ok(Self { connection, last_id })
    }

    async fn next(&mut self) -> Result<Vec<Vec<u8>>, Failure> {
        let read: [&[u8]; 6] = [b"XREAD", b"BLOCK", b"0", b"STREAMS", b"feed", &self.last_id];
        let streams = self.connection.ask(&read).await?;
        let mut values = Vec::new();
        for entry in streams.item(0)?.item(1)?.items() {
            self.last_id = entry.item(0)?.text().to_vec();
            let mut fields = entry.item(1)?.items().as_chunks::<2>().0.iter();
            let value = fields.find(|pair| pair[0].text() == b"value");
            values.push(value.ok_or("an entry has no value")?[1].text().to_vec());
        }
        Ok(values)
    }
}
