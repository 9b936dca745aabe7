//! Answers a request without TLS on a TLS port with an explanation. Otherwise, people would only see an invalid
//! response.
//!
//! API requests get no explanation: the client libraries recognise the invalid response, and try the next node.

use std::io;

use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, sink};
use tokio::net::TcpStream;

/// How many bytes of a request are searched for the header `host`.
const PEEKED_BYTES: usize = 1_024;
/// How much more of a request is read and discarded. Unread data would make the kernel reset the
/// connection, and the client could miss the answer.
const DISCARDED_BYTES: u64 = 8 << 10;

/// Answers a request that was sent without TLS, in HTTP or the Redis protocol. Returns `false`, and reads nothing, if
/// the client begins a handshake or uses the API. `address` is where this node serves HTTPS.
pub async fn answer_without_tls(stream: &mut TcpStream, address: &str) -> io::Result<bool> {
    let mut begin = [0; PEEKED_BYTES];
    let bytes = stream.peek(&mut begin).await?;
    let Some(answer) = answer(&String::from_utf8_lossy(&begin[..bytes]), address) else {
        return Ok(false);
    };
    stream.write_all(answer.as_bytes()).await?;
    stream.shutdown().await?;
    let _ = copy(&mut stream.take(DISCARDED_BYTES), &mut sink()).await;
    Ok(true)
}

fn answer(request: &str, address: &str) -> Option<String> {
    if request.starts_with('*') {
        let answer = "-ERR this port requires TLS (redis-cli: --tls --cacert FILE)\r\n";
        return Some(answer.to_owned());
    }
    let target = request.split(' ').nth(1).unwrap_or_default();
    if !request.starts_with(|c: char| c.is_ascii_uppercase()) || target.starts_with("/v1/") {
        return None;
    }
    let host = find_host(request).unwrap_or(address);
    let sentence = format!(
        "This port serves HTTPS. Use https://{host}/\n\nIf your browser or client does not know the certificate, give \
         it the CA certificate, http-ca.crt, which `palisaded setup` has written into the directory `operator`.\n"
    );
    Some(format!(
        "HTTP/1.1 400 Bad Request\r\ncontent-type: text/plain; charset=utf-8\r\ncontent-length: {}\r\nconnection: \
         close\r\n\r\n{sentence}",
        sentence.len()
    ))
}

/// The host and port to which the client has connected, perhaps through a port that is forwarded.
fn find_host(request: &str) -> Option<&str> {
    // The last line may be cut.
    let (_, host) = request
        .split_inclusive('\n')
        .filter_map(|line| line.strip_suffix("\r\n")?.split_once(':'))
        .find(|(name, _)| name.eq_ignore_ascii_case("host"))?;
    let host = host.trim();
    let is_plain = |c: char| c.is_ascii_alphanumeric() || ".-:[]_".contains(c);
    (!host.is_empty() && host.chars().all(is_plain)).then_some(host)
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    async fn answer_to(request: &'static str) -> (bool, String) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        client.write_all(request.as_bytes()).await.unwrap();
        let (mut accepted, _) = listener.accept().await.unwrap();
        let client = async move {
            let mut answer = String::new();
            // Without an answer, the connection is reset.
            let _ = client.read_to_string(&mut answer).await;
            answer
        };
        let served = async move { answer_without_tls(&mut accepted, "a.example:7101").await };
        let (answered, answer) = tokio::join!(served, client);
        (answered.unwrap(), answer)
    }

    #[tokio::test]
    async fn answer_without_tls_names_the_address_that_works() {
        for (request, expected) in [
            (
                "GET / HTTP/1.1\r\nhost: 10.0.0.1:7101\r\n\r\n",
                "https://10.0.0.1:7101/",
            ),
            (
                "GET / HTTP/1.1\r\nhost: <b>\r\n\r\n",
                "https://a.example:7101/",
            ),
            ("*1\r\n$4\r\nPING\r\n", "-ERR this port requires TLS"),
        ] {
            let (answered, answer) = answer_to(request).await;
            assert!(answered && answer.contains(expected), "{answer}");
        }
        for left_alone in ["\x16\x03\x01", "POST /v1/acquire HTTP/1.1\r\n\r\n"] {
            assert_eq!(answer_to(left_alone).await, (false, String::new()));
        }
    }
}
