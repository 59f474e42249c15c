//! Limits on requests, and the protocol errors that end a connection.
//!
//! Texts and numbers are those of Redis 7. This module reads no bytes; see `parse`.

/// Maximum number of arguments of a command, as in Redis.
pub const ARGS_MAX_DEFAULT: usize = i32::MAX as usize;
/// A client may send this many arguments, however small its query buffer is.
const ARGS_ALWAYS_ALLOWED: usize = 1024 * 1024;
/// The bytes in which the parser notes the position of an argument.
const POSITION_LEN: usize = 16;
/// `proto-max-bulk-len`: 512 MB.
pub const BULK_LEN_MAX_DEFAULT: usize = 512 * 1024 * 1024;
/// Maximum length of an inline request or length line, without its line end.
pub const LINE_LEN_MAX: usize = 64 * 1024;
/// Maximum number of arguments before AUTH: enough for AUTH and HELLO, too few to do harm.
pub const UNAUTHENTICATED_ARGS_MAX: usize = 10;
/// Maximum length in bytes of an argument before AUTH.
pub const UNAUTHENTICATED_BULK_LEN_MAX: usize = 16 * 1024;

/// The limits of one connection. They change with AUTH, RESET and CONFIG SET.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    args_max: usize,
    bulk_len_max: usize,
    authenticated: bool,
}

impl Default for Limits {
    fn default() -> Self {
        Self { args_max: ARGS_MAX_DEFAULT, bulk_len_max: BULK_LEN_MAX_DEFAULT, authenticated: true }
    }
}

impl Limits {
    /// The limits of an authenticated client, with `proto-max-bulk-len` at `bulk_len_max`.
    #[must_use]
    pub fn with_bulk_len_max(bulk_len_max: usize) -> Self {
        // Two bytes of CRLF follow every bulk string, so a length near usize::MAX must not wrap.
        Self { bulk_len_max: bulk_len_max.min(isize::MAX as usize / 2), ..Self::default() }
    }

    /// The same limits with another maximum number of arguments.
    #[must_use]
    pub fn args_max(self, args_max: usize) -> Self {
        Self { args_max, ..self }
    }

    /// The same limits for a client whose `client-query-buffer-limit` is `len_max`. That also bounds
    /// the positions of the arguments, which take more memory than short arguments themselves.
    #[must_use]
    pub fn query_buffer(self, len_max: usize) -> Self {
        self.args_max((len_max / POSITION_LEN).clamp(ARGS_ALWAYS_ALLOWED, ARGS_MAX_DEFAULT))
    }

    /// The same limits for a client that has not authenticated yet.
    #[must_use]
    pub fn unauthenticated(self) -> Self {
        Self { authenticated: false, ..self }
    }

    /// The same limits for a client that has authenticated or need not.
    #[must_use]
    pub fn authenticated(self) -> Self {
        Self { authenticated: true, ..self }
    }

    /// Whether the limits of authenticated clients apply.
    #[must_use]
    pub fn is_authenticated(self) -> bool {
        self.authenticated
    }

    /// Greatest number of arguments that passes all checks. The hot path compares with this only.
    pub(super) fn args_allowed(self) -> usize {
        if self.authenticated { self.args_max } else { self.args_max.min(UNAUTHENTICATED_ARGS_MAX) }
    }

    /// Greatest bulk length that passes all checks.
    pub(super) fn bulk_len_allowed(self) -> usize {
        if self.authenticated {
            self.bulk_len_max
        } else {
            self.bulk_len_max.min(UNAUTHENTICATED_BULK_LEN_MAX)
        }
    }

    /// The error for `count` arguments, which are too many.
    #[cold]
    pub(super) fn args_error(self, count: usize) -> ProtocolError {
        if count > self.args_max {
            ProtocolError::InvalidMultibulkLength
        } else {
            ProtocolError::UnauthenticatedMultibulkLength
        }
    }

    /// The error for a bulk string of `len` bytes, which is too long.
    #[cold]
    pub(super) fn bulk_error(self, len: usize) -> ProtocolError {
        if len > self.bulk_len_max {
            ProtocolError::InvalidBulkLength
        } else {
            ProtocolError::UnauthenticatedBulkLength
        }
    }
}

/// Why a connection's bytes cannot be parsed any further. The error is sent and the connection
/// closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{}", String::from_utf8_lossy(&self.text()))]
pub enum ProtocolError {
    /// `*` without a valid count, or with one that is too great.
    InvalidMultibulkLength,
    /// More than ten arguments before AUTH.
    UnauthenticatedMultibulkLength,
    /// `$` without a valid length, or with one above `proto-max-bulk-len`.
    InvalidBulkLength,
    /// An argument of more than 16 KiB before AUTH.
    UnauthenticatedBulkLength,
    /// An argument begins with this byte instead of `$`.
    ExpectedBulk(u8),
    /// A `*` line that is too long.
    TooBigCountLine,
    /// A `$` line that is too long.
    TooBigBulkLine,
    /// An inline request that is too long.
    TooBigInline,
    /// An inline request with a quote that is not closed, or is closed in the middle of a word.
    UnbalancedQuotes,
    /// A TLS handshake.
    Tls,
}

impl ProtocolError {
    /// The text after `-ERR `, in Redis's words. It is bytes, because it can quote a byte of the
    /// client.
    #[must_use]
    pub fn text(self) -> Vec<u8> {
        let known: &[u8] = match self {
            Self::InvalidMultibulkLength => b"Protocol error: invalid multibulk length",
            Self::UnauthenticatedMultibulkLength => {
                b"Protocol error: unauthenticated multibulk length"
            }
            Self::InvalidBulkLength => b"Protocol error: invalid bulk length",
            Self::UnauthenticatedBulkLength => b"Protocol error: unauthenticated bulk length",
            Self::ExpectedBulk(got) => {
                let mut text = b"Protocol error: expected '$', got '".to_vec();
                // An error must be a single line. Redis also replaces a line end by a space.
                text.push(if matches!(got, b'\r' | b'\n') { b' ' } else { got });
                text.push(b'\'');
                return text;
            }
            Self::TooBigCountLine => b"Protocol error: too big mbulk count string",
            Self::TooBigBulkLine => b"Protocol error: too big bulk count string",
            Self::TooBigInline => b"Protocol error: too big inline request",
            Self::UnbalancedQuotes => b"Protocol error: unbalanced quotes in request",
            Self::Tls => b"Protocol error: this port does not accept TLS connections",
        };
        known.to_vec()
    }
}
