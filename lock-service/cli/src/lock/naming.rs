//! Checks the name of a run against the job's history: before the request, and again under the lock, where no other machine
//! can change the result. `jobs::calendar` decides.

use lock_api::{ErrorCode, HistoryResponse, LockName, TimeZoneRequest};
use lock_client::{Client, LockGuard};

use crate::exit::{self, Failure};
use crate::hold::acquisition::HOLDER_TIMEOUT;
use crate::jobs::calendar::Naming;

fn check(naming: &Naming, history: &HistoryResponse) -> Result<(), Failure> {
    let rejected = |error| Failure::usage(format_args!("\"{}\": {error:#}", history.lock));
    naming.check(history).map_err(rejected)
}

/// Keeps a wrong request from moving the job's due date. Passes if the cluster does not respond, because the request
/// can wait through an outage.
pub(super) async fn check_before_request(
    client: &Client,
    lock: &LockName,
    naming: &Naming,
) -> Result<(), Failure> {
    match tokio::time::timeout(HOLDER_TIMEOUT, client.history(lock, None)).await {
        Ok(Ok(history)) => check(naming, &history),
        Ok(Err(_)) | Err(_) => Ok(()),
    }
}

/// Returns the job's history without this hold.
pub(super) async fn check_under_lock(
    client: &Client,
    held: &LockGuard,
    lock: &LockName,
    naming: &Naming,
) -> Result<HistoryResponse, Failure> {
    let mut history = client.history(lock, None).await.map_err(|error| {
        let message = format!(
            "\"{lock}\": cannot check the run against its history, so nothing was run: {error}"
        );
        Failure::new(exit::UNAVAILABLE, message)
    })?;
    history
        .holds
        .retain(|hold| hold.token != held.token_unchecked());
    accept(client, naming, &history).await?;
    Ok(history)
}

/// Checks the run, and stores the job's time zone if it has none or the user changes it.
pub(super) async fn accept(
    client: &Client,
    naming: &Naming,
    history: &HistoryResponse,
) -> Result<(), Failure> {
    check(naming, history)?;
    let Some(time_zone) = naming.zone_to_store(history) else {
        return Ok(());
    };
    let lock = history.lock.clone();
    match client
        .set_time_zone(&TimeZoneRequest { lock, time_zone })
        .await
    {
        // Until its upgrade is finished, a cluster has no zones, and the check relies on the job's last run.
        Err(error)
            if !matches!(
                error.code(),
                Some(ErrorCode::NotFound | ErrorCode::InvalidRequest)
            ) =>
        {
            let message = format!(
                "\"{}\": cannot store the time zone, so nothing was run: {error}",
                history.lock
            );
            Err(Failure::new(exit::UNAVAILABLE, message))
        }
        _ => Ok(()),
    }
}
