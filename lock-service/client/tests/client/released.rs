//! Calls the hidden methods that released programs may use. The list of interfaces cannot see them.

use lock_api::{AddTokenRequest, RotateTokenRequest};
use serde_json::{from_value, json};

use crate::fake_server::{FakeServer, answer};
use crate::support::client;

#[tokio::test(start_paused = true)]
async fn add_token_and_rotate_token_send_their_requests() {
    let changed = json!({"repeated": false, "unconfirmed": ["c"], "position": "9.0"});
    let server = FakeServer::start(move |_| answer(changed.clone()));
    let (client, hash) = (client(&[&server]), "ab".repeat(32));

    let body = json!({"name": "shop", "sha256": hash, "role": "lock", "prefixes": ["shop/"]});
    let add: AddTokenRequest = from_value(body.clone()).unwrap();
    assert_eq!(client.add_token(&add).await.unwrap().unconfirmed, ["c"]);
    assert_eq!(server.requests("/v1/tokens")[0].body, body);

    let body = json!({"name": "shop", "sha256": hash, "overlap_ms": 500});
    let rotate: RotateTokenRequest = from_value(body.clone()).unwrap();
    client.rotate_token(&rotate).await.unwrap();
    assert_eq!(server.requests("/v1/tokens/rotate")[0].body, body);
}
