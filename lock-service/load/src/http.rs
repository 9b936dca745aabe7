//! A minimal HTTP/1.1 client, for benchmarks and for tests of malformed requests and broken connections.

use std::io;
use std::net::SocketAddr;

use httparse::Status;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

const MAX_HEAD_BYTES: usize = 64 * 1024;

/// One connection, kept alive over many requests.
#[derive(Debug)]
pub struct RawConnection<S = TcpStream> {
    stream: S,
    buffer: Vec<u8>,
}

/// A complete answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RawReply {
    /// The HTTP status.
    pub status: u16,
    /// The body, of any type.
    pub body: Vec<u8>,
    /// Whether the server will close the connection.
    pub closes: bool,
}

impl RawConnection {
    /// Connects, with `TCP_NODELAY`.
    pub async fn open(address: SocketAddr) -> io::Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Self::over(stream))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> RawConnection<S> {
    /// Uses a stream that is already connected.
    pub fn over(stream: S) -> Self {
        Self {
            stream,
            buffer: Vec::with_capacity(4096),
        }
    }

    /// Sends bytes as they are.
    pub async fn send(&mut self, request: &[u8]) -> io::Result<()> {
        self.stream.write_all(request).await?;
        // TLS may still hold some of the bytes.
        self.stream.flush().await
    }

    /// Sends a request and reads the answer. Fails if the answer is not HTTP/1.1 with a content length.
    pub async fn call(&mut self, request: &[u8]) -> io::Result<RawReply> {
        self.send(request).await?;
        self.receive().await
    }

    /// Reads one answer, and skips any `100 Continue` before it. Fails with `UnexpectedEof` if the server has closed
    /// the connection, and with `InvalidData` if the answer is not HTTP/1.1 with a content length.
    pub async fn receive(&mut self) -> io::Result<RawReply> {
        let head = loop {
            match parse_head(&self.buffer)? {
                Some(head) if head.status >= 200 => break head,
                Some(head) => drop(self.buffer.drain(..head.length)),
                None if self.buffer.len() > MAX_HEAD_BYTES => {
                    return Err(invalid("the head has no end"));
                }
                None => self.read_more().await?,
            }
        };
        let end = head.length + head.content_length;
        while self.buffer.len() < end {
            self.read_more().await?;
        }
        let body = self.buffer[head.length..end].to_vec();
        self.buffer.drain(..end);
        Ok(RawReply {
            status: head.status,
            body,
            closes: head.closes,
        })
    }

    async fn read_more(&mut self) -> io::Result<()> {
        match self.stream.read_buf(&mut self.buffer).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }
}

/// Returns the bytes of a POST request. `headers` are complete lines, each with its `\r\n`.
pub fn post(path: &str, headers: &str, body: &[u8]) -> Vec<u8> {
    let mut request = format!(
        "POST {path} HTTP/1.1\r\nhost: palisade\r\n{headers}content-length: {}\r\n\r\n",
        body.len()
    )
    .into_bytes();
    request.extend_from_slice(body);
    request
}

/// Returns the bytes of a GET request. `headers` are complete lines, each with its `\r\n`.
pub fn get(path_and_query: &str, headers: &str) -> Vec<u8> {
    format!("GET {path_and_query} HTTP/1.1\r\nhost: palisade\r\n{headers}\r\n").into_bytes()
}

/// Returns the bytes of a POST request with a JSON body.
pub fn post_json(path: &str, body: &[u8]) -> Vec<u8> {
    post(path, "content-type: application/json\r\n", body)
}

struct Head {
    /// The length of the head in bytes, including the empty line at its end.
    length: usize,
    status: u16,
    content_length: usize,
    closes: bool,
}

/// Returns `None` if `bytes` do not contain the complete head yet.
fn parse_head(bytes: &[u8]) -> io::Result<Option<Head>> {
    let mut headers = [httparse::EMPTY_HEADER; 32];
    let mut response = httparse::Response::new(&mut headers);
    let Status::Complete(length) = response.parse(bytes).map_err(invalid)? else {
        return Ok(None);
    };
    let mut head = Head {
        length,
        status: response.code.unwrap_or_default(),
        content_length: 0,
        closes: false,
    };
    for header in response.headers {
        if header.name.eq_ignore_ascii_case("content-length") {
            let value = std::str::from_utf8(header.value).map_err(invalid)?;
            head.content_length = value.parse().map_err(invalid)?;
        } else if header.name.eq_ignore_ascii_case("connection") {
            head.closes = header.value.eq_ignore_ascii_case(b"close");
        } else if header.name.eq_ignore_ascii_case("transfer-encoding") {
            return Err(invalid("a body without a content length"));
        }
    }
    Ok(Some(head))
}

fn invalid(why: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}
