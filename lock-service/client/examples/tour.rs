//! Shows what the client can do, with one function for each feature. docs/reference/rust-client.md quotes some of these
//! functions. A test runs them against a real cluster, and compares their output with that page.
//!
//! ```text
//! tour PART [ENDPOINTS]
//! ```
#![allow(clippy::print_stdout, reason = "what it prints is what it is for")]

use std::error::Error as StdError;
use std::pin::pin;
use std::time::Duration;

use futures::StreamExt;
use lock_client::{Client, DEFAULT_ENDPOINTS, Error, EventType, FencingToken, JobResult, LockName};

type Step = Result<(), Box<dyn StdError>>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Step {
    let mut arguments = std::env::args().skip(1);
    let part = arguments.next().unwrap_or_default();
    let given = arguments.next();
    let endpoints = given.as_deref().unwrap_or(DEFAULT_ENDPOINTS);
    let client = Client::connect(endpoints.split(',')).await?;
    match part.as_str() {
        "once" => once(&client).await,
        "modes" => modes(&client).await,
        "refusal" => refusal(&client).await,
        "sessions" => sessions(&client).await,
        "elections" => elections(&client).await,
        "watches" => watches(&client).await,
        "fences" => fences(&client).await,
        _ => Err("usage: tour once|modes|refusal|sessions|elections|watches|fences".into()),
    }
}

async fn bill(token: FencingToken) {
    println!("billed under token {token}");
}

async fn once(client: &Client) -> Step {
    let request = client.lock("billing").once("2026-12");
    match request.wait(Duration::from_secs(3_600)).acquire().await {
        Ok(guard) => {
            guard.run(bill(guard.token()?)).await?;
            guard.finish(JobResult::Succeeded, None).await?;
        }
        Err(error) if error.is_run_done() => println!("already billed"),
        Err(error) => return Err(error.into()),
    }
    Ok(())
}

async fn modes(client: &Client) -> Step {
    let request = client.lock("catalogue").shared();
    let guard = request.and("api-quota").permits(2, 10).acquire().await?;
    for hold in guard.holds() {
        println!("{} ({}), token {}", hold.lock, hold.mode, hold.token);
    }
    guard.release().await?;
    Ok(())
}

async fn refusal(client: &Client) -> Step {
    let guard = client.lock("orders").acquire().await?;
    match client.lock("orders").acquire().await {
        // The cluster has refused the request. It had no effect, and never will.
        Err(Error::Refused { problem }) => println!("refused: {}", problem.code),
        // No node could serve the request in time. It had no effect.
        Err(Error::Unavailable { failures }) => println!("cluster unreachable: {failures:?}"),
        // Perhaps the request was granted. If so, the lock becomes free after the TTL.
        Err(Error::Unknown { request_id, .. }) => println!("what became of {request_id:?}?"),
        Err(other) => return Err(other.into()),
        Ok(_) => println!("never: somebody else holds it"),
    }
    guard.release().await?;
    Ok(())
}

async fn sessions(client: &Client) -> Step {
    let session = client.session().ttl(Duration::from_secs(10)).open().await?;
    let reader = session.lock("catalogue").shared().acquire().await?;
    let writer = session.lock("orders").and("invoices").acquire().await?;
    println!("one lease: {}", reader.lease_id() == writer.lease_id());
    writer.release().await?;
    session.close().await?; // This also releases the lock of `reader`.
    Ok(())
}

async fn elections(client: &Client) -> Step {
    let election = client.election("billing/leader".parse()?);
    let candidate = election.candidate("one".parse()?);
    let leadership = candidate.value("10.0.0.1:80".parse()?).campaign().await?;
    println!("leader with token {}", leadership.token()?);
    if let Some(leader) = election.leader().await?.leader {
        println!("its value: {:?}", leader.value);
    }
    // Lead until `leadership.lost()`. Stop leading before you resign.
    leadership.resign().await?;
    Ok(())
}

async fn watches(client: &Client) -> Step {
    let name: LockName = "orders".parse()?;
    let view = client.lock_view(&name).await?;
    client.lock("orders").acquire().await?.release().await?;
    // The events begin directly after the position of the view, so none is missed.
    let events = client.watch_lock(name).after(view.position.into());
    let mut events = pin!(events.stream());
    while let Some(event) = events.next().await {
        let event = event?;
        println!("{} {}", event.lock, event.event_type);
        if event.event_type == EventType::Released {
            break;
        }
    }
    Ok(())
}

async fn fences(client: &Client) -> Step {
    let name: LockName = "orders".parse()?;
    let old = client.lock("orders").acquire().await?;
    let token = old.token()?;
    old.release().await?;
    let new = client.lock("orders").acquire().await?;
    println!("{}", client.fence(&name, token).await?.verdict);
    new.release().await?;
    Ok(())
}
