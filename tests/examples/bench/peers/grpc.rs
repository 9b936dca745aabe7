//! A gRPC client that makes one call at a time. gRPC is etcd's fastest interface.

use std::io;
use std::net::SocketAddr;

use h2::client::{SendRequest, handshake};
use hyper::Request;
use hyper::body::Bytes;
use tokio::net::TcpStream;

pub struct Grpc {
    requests: SendRequest<Bytes>,
    address: SocketAddr,
}

impl Grpc {
    pub async fn connect(address: SocketAddr) -> io::Result<Self> {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        let (requests, connection) = handshake(socket).await.map_err(io::Error::other)?;
        // The task ends after the last request.
        tokio::spawn(connection);
        Ok(Self { requests, address })
    }

    pub async fn call(&mut self, path: &str, message: &[u8]) -> io::Result<Vec<u8>> {
        let request = Request::post(format!("http://{}{path}", self.address))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(())
            .map_err(io::Error::other)?;
        let length = u32::try_from(message.len()).map_err(io::Error::other)?;
        let data = [&[0][..], &length.to_be_bytes(), message].concat();
        let exchange = async {
            let mut requests = self.requests.clone().ready().await?;
            let (answer, mut body) = requests.send_request(request, false)?;
            body.send_data(data.into(), true)?;
            let mut answer = answer.await?.into_body();
            let mut received = Vec::new();
            while let Some(piece) = answer.data().await {
                let piece = piece?;
                answer.flow_control().release_capacity(piece.len())?;
                received.extend_from_slice(&piece);
            }
            Ok::<_, h2::Error>(received)
        };
        let answer = exchange.await.map_err(io::Error::other)?;
        // An answer without a message is an error, whose text etcd logs.
        match answer.split_first_chunk::<5>() {
            Some((_, message)) => Ok(message.to_vec()),
            None => Err(io::Error::other(format!("etcd refused {path}"))),
        }
    }
}

/// Builds a message of Protocol Buffers.
#[derive(Default)]
pub struct Message(Vec<u8>);

impl Message {
    pub fn number(mut self, field: u8, value: u64) -> Self {
        self.0.push(field << 3);
        self.varint(value);
        self
    }

    pub fn bytes(mut self, field: u8, value: impl AsRef<[u8]>) -> Self {
        self.0.push(field << 3 | 2);
        self.varint(value.as_ref().len() as u64);
        self.0.extend_from_slice(value.as_ref());
        self
    }

    fn varint(&mut self, mut value: u64) {
        while value >= 0x80 {
            self.0.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.0.push(value as u8);
    }
}

impl AsRef<[u8]> for Message {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Value<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

/// Finds the first field with this number. `None` means that the field is absent, and so has its default value.
pub fn field(mut message: &[u8], wanted: u64) -> Option<Value<'_>> {
    while !message.is_empty() {
        let key = varint(&mut message)?;
        let value = match key & 7 {
            0 => Value::Number(varint(&mut message)?),
            2 => {
                let length = usize::try_from(varint(&mut message)?).ok()?;
                let (value, rest) = message.split_at_checked(length)?;
                message = rest;
                Value::Bytes(value)
            }
            _ => return None,
        };
        if key >> 3 == wanted {
            return Some(value);
        }
    }
    None
}

fn varint(message: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let (byte, rest) = message.split_first()?;
        *message = rest;
        value |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_found_by_their_numbers() {
        let inner = Message::default().bytes(1, "key").number(5, 0);
        let message = Message::default().number(2, 300).bytes(3, &inner);
        // 300 takes two bytes, the lower seven bits first.
        assert_eq!(message.as_ref()[..3], [0x10, 0xac, 0x02]);
        assert_eq!(field(message.as_ref(), 2), Some(Value::Number(300)));
        assert_eq!(
            field(message.as_ref(), 3),
            Some(Value::Bytes(inner.as_ref()))
        );
        assert_eq!(field(inner.as_ref(), 5), Some(Value::Number(0)));
        assert_eq!(field(message.as_ref(), 4), None);
        let cut = &message.as_ref()[..5];
        assert_eq!(field(cut, 3), None, "a cut message has no such field");
    }
}
