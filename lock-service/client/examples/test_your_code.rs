//! A job that needs a lock, its unit tests, and an observer. The handbook quotes this file.
#![allow(clippy::print_stdout, reason = "what it prints is what it is for")]

use lock_api::ErrorCode;
use lock_client::{Client, ClientBuilder, Error};

/// Returns whether the job has run.
async fn run_job(client: &Client, work: impl Future<Output = ()>) -> Result<bool, Error> {
    let guard = match client.lock("invoices").acquire().await {
        Err(error) if error.code() == Some(&ErrorCode::LockHeld) => return Ok(false),
        acquired => acquired?,
    };
    guard.run(work).await.map_err(Error::Lost)?;
    guard.release().await?;
    Ok(true)
}

fn with_observer(builder: ClientBuilder) -> ClientBuilder {
    builder.observer(|it| {
        println!(
            "{} {:?} after {:?}",
            it.kind.as_str(),
            it.locks,
            it.duration
        )
    })
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let client = with_observer(Client::builder()).build()?;
    run_job(&client, async { println!("writing invoices") }).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use lock_client::testing::FakeCluster;

    use super::*;

    #[tokio::test]
    async fn run_job_needs_its_lock() {
        let cluster = FakeCluster::new();
        let client = cluster.client();

        cluster.hold("invoices");
        assert!(!run_job(&client, async {}).await.unwrap());
        cluster.free("invoices");

        let result = run_job(&client, cluster.lose("invoices")).await;
        assert!(matches!(result, Err(Error::Lost(_))));
    }
}
