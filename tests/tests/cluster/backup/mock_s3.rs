//! An S3 server on loopback with one bucket in memory, and with the faults that a test gives it. It checks no signature.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};

pub(super) const URL: &str = "s3://bucket/prefix";

/// Gets the request line and the headers in lower case, and may change them or answer by itself.
type Fault = Box<dyn FnMut(&mut String) -> Option<Refusal> + Send>;

pub(super) enum Refusal {
    Status(u16, &'static str),
    Silence,
    /// The right answer, without its last byte.
    Stall,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) objects: BTreeMap<String, Vec<u8>>,
    /// The head of each request.
    pub(super) requests: Vec<String>,
    fault: Option<Fault>,
}

pub(super) struct MockS3 {
    pub(super) endpoint: String,
    state: Arc<Mutex<State>>,
}

impl MockS3 {
    pub(super) fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mock = Self {
            endpoint: format!("http://{}", listener.local_addr().unwrap()),
            state: Arc::default(),
        };
        let state = Arc::clone(&mock.state);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let (state, mut stream) = (Arc::clone(&state), BufReader::new(stream));
                std::thread::spawn(move || while serve(&mut stream, &state).is_some() {});
            }
        });
        mock
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub(super) fn set_fault(
        &self,
        fault: impl FnMut(&mut String) -> Option<Refusal> + Send + 'static,
    ) {
        self.state().fault = Some(Box::new(fault));
    }
}

fn serve(stream: &mut BufReader<TcpStream>, state: &Mutex<State>) -> Option<()> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        stream.read_line(&mut head).ok().filter(|len| *len > 0)?;
    }
    head = head.to_lowercase().replace("%2f", "/");
    let len = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; len.unwrap_or(0)];
    stream.read_exact(&mut body).ok()?;
    let mut state = state.lock().unwrap();
    state.requests.push(head.clone());
    let refusal = state.fault.as_mut().and_then(|fault| fault(&mut head));
    let withheld_len = usize::from(matches!(refusal, Some(Refusal::Stall)));
    let (status, body) = match refusal {
        Some(Refusal::Silence) => return Some(()),
        Some(Refusal::Status(status, text)) => (status, text.into()),
        None | Some(Refusal::Stall) => state.answer(&head, body),
    };
    drop(state);
    let headers = format!(
        "HTTP/1.1 {status} Mock\r\nETag: \"1\"\r\nLast-Modified: Thu, 01 Jan 2026 00:00:00 GMT\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    let body = if head.starts_with("head") {
        &[]
    } else {
        &body[..body.len().saturating_sub(withheld_len)]
    };
    stream.get_mut().write_all(&[headers.as_bytes(), body].concat()).ok()
}

impl State {
    fn answer(&mut self, head: &str, body: Vec<u8>) -> (u16, Vec<u8>) {
        let words: Vec<_> = head.splitn(3, ' ').collect();
        let (path, query) = words[1].split_once('?').unwrap_or((words[1], ""));
        let key = path.strip_prefix("/bucket/").unwrap_or_default();
        match (words[0], self.objects.get(key)) {
            ("get", _) if key.is_empty() => return (200, self.list(query).into()),
            ("get" | "head", Some(object)) => return (200, object.clone()),
            ("get" | "head", None) => return (404, Vec::new()),
            ("put", Some(_)) if head.contains("if-none-match: *") => return (412, Vec::new()),
            ("put", _) => self.objects.insert(key.to_owned(), body),
            ("delete", _) => self.objects.remove(key),
            // Also DeleteObjects.
            _ => return (400, "NotImplemented".into()),
        };
        (200, Vec::new())
    }

    fn list(&self, query: &str) -> String {
        let value =
            |name| query.split('&').find_map(|pair| pair.strip_prefix(name)).unwrap_or_default();
        let (prefix, after) = (value("prefix="), value("start-after="));
        let found =
            self.objects.iter().filter(|(key, _)| key.starts_with(prefix) && key.as_str() > after);
        let items: BTreeSet<_> = found
            .map(|(key, object)| match key[prefix.len()..].split_once('/') {
                Some((folder, _)) if query.contains("delimiter") => {
                    format!("<CommonPrefixes><Prefix>{prefix}{folder}/</Prefix></CommonPrefixes>")
                }
                _ => format!(
                    "<Contents><Key>{key}</Key><Size>{}</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>",
                    object.len()
                ),
            })
            .collect();
        format!("<ListBucketResult>{}</ListBucketResult>", items.into_iter().collect::<String>())
    }
}
