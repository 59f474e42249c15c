//! A client of etcd's gRPC API, with its own definitions of the few messages that it needs.

use std::str::FromStr as _;

use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::tokio_stream::{self, StreamExt as _};
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Streaming};
use tonic_prost::ProstCodec;

use crate::watch::{PREFIX, Watcher};
use crate::{Client, Failure};

/// More connections do not make etcd faster.
const CONNECTIONS_MAX: usize = 64;
/// TTL in seconds of the lease to which a client's locks belong.
const LEASE_S: i64 = 600;

#[derive(Clone, PartialEq, prost::Message)]
struct PutRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

/// Reads one key. The read is linearizable unless `serializable` is set.
#[derive(Clone, PartialEq, prost::Message)]
struct RangeRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct LeaseGrantRequest {
    #[prost(int64, tag = "1")]
    ttl_s: i64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct LeaseGrantResponse {
    #[prost(int64, tag = "2")]
    id: i64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct LockRequest {
    #[prost(bytes = "vec", tag = "1")]
    name: Vec<u8>,
    #[prost(int64, tag = "2")]
    lease: i64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct LockResponse {
    #[prost(bytes = "vec", tag = "2")]
    key: Vec<u8>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct UnlockRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Header {
    #[prost(uint64, tag = "2")]
    member_id: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct StatusResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<Header>,
    #[prost(uint64, tag = "4")]
    leader: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WatchRequest {
    #[prost(message, optional, tag = "1")]
    create: Option<KeyRange>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct KeyRange {
    #[prost(bytes = "vec", tag = "1")]
    first: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    end: Vec<u8>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WatchResponse {
    #[prost(bool, tag = "4")]
    is_canceled: bool,
    #[prost(message, repeated, tag = "11")]
    events: Vec<Event>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Event {
    #[prost(message, optional, tag = "2")]
    written: Option<KeyValue>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct KeyValue {
    #[prost(bytes = "vec", tag = "5")]
    value: Vec<u8>,
}

/// A reply whose content is not needed.
#[derive(Clone, Copy, PartialEq, prost::Message)]
struct Anything {}

/// One client. Several clients share a connection.
pub(crate) struct Etcd {
    grpc: Grpc<Channel>,
    lease: i64,
}

async fn open(addr: &str) -> Result<Grpc<Channel>, Failure> {
    let endpoint = Endpoint::from_str(&format!("http://{addr}"))?.tcp_nodelay(true);
    Ok(Grpc::new(endpoint.connect().await?))
}

impl Etcd {
    async fn call<Q, A>(&mut self, request: Q, path: &'static str) -> Result<A, Failure>
    where
        Q: prost::Message + Send + Sync + 'static,
        A: prost::Message + Default + Send + Sync + 'static,
    {
        self.grpc.ready().await?;
        let path = PathAndQuery::from_static(path);
        let codec = ProstCodec::<Q, A>::default();
        Ok(self.grpc.unary(Request::new(request), path, codec).await?.into_inner())
    }
}

impl Client for Etcd {
    async fn connect(addrs: &[String], count: usize) -> Result<Vec<Self>, Failure> {
        let mut leader = None;
        for addr in addrs {
            let mut asked = Self { grpc: open(addr).await?, lease: 0 };
            let path = "/etcdserverpb.Maintenance/Status";
            let status: StatusResponse = asked.call(Anything {}, path).await?;
            if status.header.is_some_and(|header| header.member_id == status.leader) {
                leader = Some(addr);
            }
        }
        let mut channels = Vec::new();
        for _ in 0..count.min(CONNECTIONS_MAX) {
            channels.push(open(leader.ok_or("no node leads")?).await?);
        }
        Ok(channels.into_iter().cycle().take(count).map(|grpc| Self { grpc, lease: 0 }).collect())
    }

    async fn put(&mut self, key: &str, value: &[u8]) -> Result<(), Failure> {
        let put = PutRequest { key: key.into(), value: value.into() };
        self.call::<_, Anything>(put, "/etcdserverpb.KV/Put").await.map(drop)
    }

    async fn get(&mut self, key: &str) -> Result<(), Failure> {
        let range = RangeRequest { key: key.into() };
        self.call::<_, Anything>(range, "/etcdserverpb.KV/Range").await.map(drop)
    }

    async fn lock(&mut self, name: &str) -> Result<(), Failure> {
        if self.lease == 0 {
            let grant = LeaseGrantRequest { ttl_s: LEASE_S };
            let path = "/etcdserverpb.Lease/LeaseGrant";
            self.lease = self.call::<_, LeaseGrantResponse>(grant, path).await?.id;
        }
        let lock = LockRequest { name: name.into(), lease: self.lease };
        let held: LockResponse = self.call(lock, "/v3lockpb.Lock/Lock").await?;
        let unlock = UnlockRequest { key: held.key };
        self.call::<_, Anything>(unlock, "/v3lockpb.Lock/Unlock").await.map(drop)
    }
}

/// A watch on a connection of its own.
pub(crate) struct Watch {
    responses: Streaming<WatchResponse>,
    _connection: Grpc<Channel>,
}

impl Watcher for Watch {
    async fn open(addr: &str) -> Result<Self, Failure> {
        let first = PREFIX.as_bytes().to_vec();
        let end = [&first[..], &[u8::MAX]].concat();
        let request = WatchRequest { create: Some(KeyRange { first, end }) };
        // The watch lasts as long as the stream of requests.
        let requests = tokio_stream::once(request).chain(tokio_stream::pending());
        let path = PathAndQuery::from_static("/etcdserverpb.Watch/Watch");
        let mut grpc = open(addr).await?;
        grpc.ready().await?;
        let call = grpc.streaming(Request::new(requests), path, ProstCodec::default());
        let mut watch = Self { responses: call.await?.into_inner(), _connection: grpc };
        // The first response has no events. It confirms the watch.
        watch.next().await?;
        Ok(watch)
    }

    async fn next(&mut self) -> Result<Vec<Vec<u8>>, Failure> {
        let response = self.responses.message().await?.filter(|response| !response.is_canceled);
        let events = response.ok_or("etcd has ended a watch")?.events;
        Ok(events.into_iter().filter_map(|event| Some(event.written?.value)).collect())
    }
}
