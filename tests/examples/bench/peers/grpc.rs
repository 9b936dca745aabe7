//! The calls and messages of etcd's gRPC interface that the comparison uses. gRPC is etcd's fastest interface.
//!
//! The messages have only the fields that we need, with the numbers of etcd's `rpc.proto` and `v3lock.proto`. They are
//! written as structs, so that a build needs no `protoc`.

use std::io;
use std::net::SocketAddr;

use hyper::http::uri::PathAndQuery;
use prost::Message;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;

pub struct Grpc(tonic::client::Grpc<Channel>);

impl Grpc {
    pub async fn connect(address: SocketAddr) -> io::Result<Self> {
        let endpoint =
            Endpoint::from_shared(format!("http://{address}")).map_err(io::Error::other)?;
        let channel = endpoint.connect().await.map_err(io::Error::other)?;
        Ok(Self(tonic::client::Grpc::new(channel)))
    }

    pub async fn call<R: Request>(&mut self, request: R) -> io::Result<R::Response> {
        self.0.ready().await.map_err(io::Error::other)?;
        let path = PathAndQuery::from_static(R::PATH);
        self.0
            .unary(tonic::Request::new(request), path, ProstCodec::default())
            .await
            .map(tonic::Response::into_inner)
            .map_err(io::Error::other)
    }
}

pub trait Request: Message + 'static {
    const PATH: &str;
    /// `()` if we read nothing of the response.
    type Response: Message + Default + 'static;
}

#[derive(Message)]
pub struct Status {}

impl Request for Status {
    const PATH: &str = "/etcdserverpb.Maintenance/Status";
    type Response = StatusResponse;
}

#[derive(Message)]
pub struct StatusResponse {
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
    #[prost(uint64, tag = "4")]
    pub leader: u64,
}

#[derive(Message)]
pub struct ResponseHeader {
    #[prost(uint64, tag = "2")]
    pub member_id: u64,
}

#[derive(Message)]
pub struct LeaseGrant {
    #[prost(int64, tag = "1")]
    pub ttl_seconds: i64,
    #[prost(int64, tag = "2")]
    pub id: i64,
}

impl Request for LeaseGrant {
    const PATH: &str = "/etcdserverpb.Lease/LeaseGrant";
    type Response = ();
}

#[derive(Message)]
pub struct LeaseRevoke {
    #[prost(int64, tag = "1")]
    pub id: i64,
}

impl Request for LeaseRevoke {
    const PATH: &str = "/etcdserverpb.Lease/LeaseRevoke";
    type Response = ();
}

#[derive(Clone, Message)]
pub struct Range {
    #[prost(bytes, tag = "1")]
    pub key: Vec<u8>,
    #[prost(bytes, tag = "2")]
    pub range_end: Vec<u8>,
    #[prost(int64, tag = "3")]
    pub limit: i64,
    #[prost(int32, tag = "5")]
    pub sort_order: i32,
    #[prost(int32, tag = "6")]
    pub sort_target: i32,
}

impl Range {
    pub const ASCENDING: i32 = 1;
    pub const BY_CREATION: i32 = 2;

    pub fn of_key(key: impl Into<Vec<u8>>) -> Self {
        Self {
            key: key.into(),
            ..Self::default()
        }
    }
}

impl Request for Range {
    const PATH: &str = "/etcdserverpb.KV/Range";
    type Response = ();
}

#[derive(Message)]
pub struct DeleteRange {
    #[prost(bytes, tag = "1")]
    pub key: Vec<u8>,
}

impl Request for DeleteRange {
    const PATH: &str = "/etcdserverpb.KV/DeleteRange";
    type Response = ();
}

#[derive(Message)]
pub struct Txn {
    #[prost(message, repeated, tag = "1")]
    pub compare: Vec<Compare>,
    #[prost(message, repeated, tag = "2")]
    pub success: Vec<Operation>,
    #[prost(message, repeated, tag = "3")]
    pub failure: Vec<Operation>,
}

impl Request for Txn {
    const PATH: &str = "/etcdserverpb.KV/Txn";
    type Response = TxnResponse;
}

#[derive(Message)]
pub struct TxnResponse {
    #[prost(bool, tag = "2")]
    pub succeeded: bool,
}

/// Holds if the key's `target` equals the given value.
#[derive(Message)]
pub struct Compare {
    #[prost(int32, tag = "2")]
    pub target: i32,
    #[prost(bytes, tag = "3")]
    pub key: Vec<u8>,
    #[prost(int64, optional, tag = "5")]
    pub create_revision: Option<i64>,
}

impl Compare {
    pub const CREATION: i32 = 1;
}

/// Exactly one field is set.
#[derive(Message)]
pub struct Operation {
    #[prost(message, optional, tag = "1")]
    range: Option<Range>,
    #[prost(message, optional, tag = "2")]
    put: Option<Put>,
}

impl Operation {
    pub fn read(range: Range) -> Self {
        Self {
            range: Some(range),
            put: None,
        }
    }

    /// Puts a key without a value.
    pub fn put(key: impl Into<Vec<u8>>, lease: i64) -> Self {
        let key = key.into();
        Self {
            range: None,
            put: Some(Put { key, lease }),
        }
    }
}

#[derive(Message)]
struct Put {
    #[prost(bytes, tag = "1")]
    key: Vec<u8>,
    #[prost(int64, tag = "3")]
    lease: i64,
}

#[derive(Message)]
pub struct Lock {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(int64, tag = "2")]
    pub lease: i64,
}

impl Request for Lock {
    const PATH: &str = "/v3lockpb.Lock/Lock";
    type Response = LockResponse;
}

#[derive(Message)]
pub struct LockResponse {
    /// The key that holds the lock.
    #[prost(bytes, tag = "2")]
    pub key: Vec<u8>,
}
