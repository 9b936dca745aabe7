//! Tests the name by which nodes list this client.

use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::TcpListener;

use crate::support::http_builder;

#[tokio::test]
async fn user_agent_names_library_and_version_unless_the_program_sets_it() {
    let default = concat!("palisade-rust/", env!("CARGO_PKG_VERSION"));
    for own in [None, Some("billing/2")] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut builder = http_builder(&[&format!("http://{}", listener.local_addr().unwrap())]);
        if let Some(own) = own {
            builder = builder.header("User-Agent", own);
        }
        let client = builder.build().unwrap();
        let receive = async {
            let mut lines = BufReader::new(listener.accept().await.unwrap().0).lines();
            let mut agents = Vec::new();
            while let Some(line) = lines.next_line().await.unwrap().filter(|it| !it.is_empty()) {
                agents.extend(line.strip_prefix("user-agent: ").map(str::to_owned));
            }
            agents
        };
        tokio::select! {
            agents = receive => assert_eq!(agents, [own.unwrap_or(default)]),
            result = client.version() => panic!("no request has arrived: {result:?}"),
        }
    }
}
