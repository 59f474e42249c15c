//! Ties each request to the type of its reply. Only this file and `requests` know which [`Response`] carries which type.

use bytes::Bytes;
use holdfast_engine::{CommandError, Reply};
use holdfast_raft::types::NodeId;

use super::message::{Request, Response};
use crate::entry::codec::Wire;
use crate::entry::outcome::Refusal;
use crate::error::OperationError;

/// A request to another member.
pub trait Rpc: Sync {
    /// What it is answered with.
    type Reply: RpcReply;

    /// Its form on the wire.
    fn to_request(&self) -> Request;
}

/// The reply to an [`Rpc`].
pub trait RpcReply: Sized + Send {
    /// Its form on the wire.
    fn into_response(self) -> Response;

    /// Reads that form.
    ///
    /// # Errors
    /// If the member has answered with something else.
    fn from_response(response: Response) -> Result<Self, RpcError>;
}

/// Why a request has no reply.
#[derive(Debug, Clone, PartialEq)]
pub enum RpcError {
    /// It was not sent.
    NotSent,
    /// It was sent and may have arrived.
    NoReply,
    /// The member cannot serve it now.
    Refused(Refusal),
    /// The member has answered with this error.
    Failed(CommandError),
    /// The answer has another type.
    Malformed,
}

impl From<Response> for RpcError {
    fn from(unexpected: Response) -> Self {
        match unexpected {
            Response::Refused(refusal) => Self::Refused(refusal),
            Response::Reply(Reply::Error(error)) => Self::Failed(*error),
            _ => Self::Malformed,
        }
    }
}

impl From<Refusal> for RpcError {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl From<OperationError> for RpcError {
    fn from(error: OperationError) -> Self {
        Self::Failed(error.into())
    }
}

impl RpcError {
    /// What a client is told. `otherwise` is for a request that the member has not refused.
    #[must_use]
    pub fn refusal_or(self, otherwise: Refusal) -> Refusal {
        if let Self::Refused(refusal) = self { refusal } else { otherwise }
    }

    /// What a batch has ended with that may write.
    pub(crate) fn refusal_of_write(self) -> Refusal {
        if self == Self::NotSent { Refusal::NotSent } else { self.refusal_or(Refusal::Unknown) }
    }

    /// What an operator is told of a request to this node.
    pub(crate) fn at(self, node: NodeId) -> OperationError {
        if let Self::Failed(error) = self { error.into() } else { OperationError::NoReply(node) }
    }

    pub(crate) fn into_response(self) -> Response {
        match self {
            Self::Failed(error) => Response::Reply(Reply::error(error)),
            error => Response::Refused(error.refusal_or(Refusal::Unknown)),
        }
    }
}

/// The answer to a request of the type `Q`.
pub(crate) fn respond<Q: Rpc>(reply: Q::Reply) -> Response {
    reply.into_response()
}

/// Implements [`RpcReply`] by pairs of a value and its response, each both a pattern and an expression.
macro_rules! reply_as {
    ($name:ty: $([$($value:tt)*] = [$($response:tt)*]),+) => {
        impl RpcReply for $name {
            fn into_response(self) -> Response {
                match self { $($($value)* => $($response)*,)+ }
            }

            fn from_response(response: Response) -> Result<Self, RpcError> {
                match response {
                    $($($response)* => Ok($($value)*),)+
                    other => Err(other.into()),
                }
            }
        }
    };
}

/// Defines requests that travel as [`Request::Groups`]: a number, then the fields.
macro_rules! numbered_requests {
    ($($(#[$doc:meta])* $number:literal => $name:ident { $($field:ident: $type:ty),* } -> $reply:ty;)*) => {$(
        $(#[$doc])*
        pub(crate) struct $name { $(pub(crate) $field: $type),* }

        impl $name {
            pub(crate) const NUMBER: u8 = $number;
        }

        impl $crate::entry::codec::Wire for $name {
            fn put(&self, out: &mut Vec<u8>) {
                out.push($number);
                $($crate::entry::codec::Wire::put(&self.$field, out);)*
            }

            fn read(from: &mut holdfast_raft::wire::Reader<'_>) -> Result<Self, holdfast_raft::wire::Malformed> {
                from.u8("request")?;
                Ok(Self { $($field: $crate::entry::codec::Wire::read(from)?),* })
            }
        }

        impl $crate::protocol::rpc::Rpc for $name {
            type Reply = $reply;

            fn to_request(&self) -> $crate::protocol::message::Request {
                $crate::protocol::message::Request::Groups($crate::entry::codec::Wire::encoded(self))
            }
        }
    )*};
}

pub(crate) use {numbered_requests, reply_as};

/// Whether a request is settled, or another one must follow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Completion {
    Done,
    Pending,
}

reply_as!(Completion: [Self::Done] = [Response::Reply(Reply::Ok)], [Self::Pending] = [Response::Reply(Reply::Nil)]);
reply_as!((): [()] = [Response::Reply(Reply::Ok)]);
reply_as!(bool: [value] = [Response::Reply(Reply::Bool(value))]);
reply_as!(i64: [value] = [Response::Reply(Reply::Integer(value))]);
reply_as!(Reply: [reply] = [Response::Reply(reply)]);
reply_as!(Vec<u64>: [counts] = [Response::Counts(counts)]);

impl RpcReply for Option<Bytes> {
    fn into_response(self) -> Response {
        Response::Reply(self.map_or(Reply::Nil, |bytes| Reply::Bulk(bytes.into())))
    }

    fn from_response(response: Response) -> Result<Self, RpcError> {
        match response {
            Response::Reply(Reply::Nil) => Ok(None),
            Response::Reply(Reply::Bulk(bytes)) => Ok(Some(Bytes::copy_from_slice(&bytes))),
            other => Err(other.into()),
        }
    }
}

/// A reply that travels as one string, in its [`Wire`] encoding.
pub trait EncodedReply: Wire + Send {}

impl<T: EncodedReply> RpcReply for T {
    fn into_response(self) -> Response {
        Some(self.encoded()).into_response()
    }

    fn from_response(response: Response) -> Result<Self, RpcError> {
        let Response::Reply(Reply::Bulk(bytes)) = response else { return Err(response.into()) };
        Self::decoded(&bytes).map_err(|_| RpcError::Malformed)
    }
}
