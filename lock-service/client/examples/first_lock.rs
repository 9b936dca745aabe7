//! Takes one lock in the cluster of `make run`.
#![expect(clippy::print_stdout, reason = "an example shows what it does")]

use std::time::Duration;

use lock_client::Client;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::connect(["http://127.0.0.1:7101"]).await?;
    let request = client.lock("invoices").wait(Duration::from_secs(30));
    let guard = request.acquire().await?;
    let token = guard.token()?;
    let work = async { println!("nobody else is here; fencing token {token}") };
    // `run` drops the future as soon as the lock is lost.
    guard.run(work).await?;
    guard.release().await?;
    Ok(())
}
