//! Cuts the power of a learner while it starts, applies, syncs, purges, or installs a snapshot. Its leader runs in the test's
//! process, and increments a counter. The machine fails if an increment does not follow the one before.
//!
//! `PALISADE_CASES` sets the number of rounds. The timing varies, so a seed repeats the choices, but not always a failure.

use std::future::pending;
use std::time::Duration;

use anyhow::Result;

use super::machine::COUNTER;
use super::victim::{PURGE, Settings, Victim};
use super::*;

const CHILD_TEST: &str = "disk::power_cuts::follow_until_power_cut";
const MISTAKES: [Mistake; 3] = [
    Mistake::None,
    Mistake::CommitsCheckpointSeparately,
    Mistake::DoesNotSync,
];

/// Words in the learner's log, soon after which the power is cut.
const APPLY: &str = "counting to";
const START: &str = "syncing at the start";
const SYNC: &str = "syncing commands";
const RECEIVE: &str = "receiving a snapshot";
const RESTORE: &str = "restoring";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "the process of the other tests in this file"]
async fn follow_until_power_cut() {
    let Some(settings) = Settings::of_child() else {
        return;
    };
    let is_named = |it: &Mistake| settings.mistake == Some(format!("{it:?}"));
    let mistake = MISTAKES.into_iter().find(is_named).unwrap();
    let open = move |directory: &Path| Machine::<1>::open(directory, with_mistake(mistake));
    settings.run(open, async |_| pending().await).await;
}

async fn run_round(learner: &mut Victim, leader: &TestNode, with_copy: bool) -> Result<()> {
    for words in [START, APPLY, START, SYNC, APPLY, PURGE, SYNC, APPLY] {
        learner.cut_after(&[words]).await?;
    }
    if with_copy {
        // The learner must lack an entry that is purged.
        leader.propose(put("other", ""), deadline()).await?;
        purge(leader).await;
        learner.cut_after(&[RECEIVE]).await?;
        for _ in 0..4 {
            // `APPLY` is for the case that the last cut came after the installation.
            learner.cut_after(&[RESTORE, APPLY]).await?;
        }
    }
    // The next increments show whether the last cut has done harm.
    learner.cut_after(&[PURGE]).await.map(drop)
}

async fn count(leader: &TestNode) -> Result<()> {
    let session = leader.open_session(deadline()).await?;
    for sequence in 1..u64::MAX {
        let increment = || Command::CompareAndSet {
            key: COUNTER.to_owned(),
            old: (sequence > 1).then(|| (sequence - 1).to_string()),
            value: sequence.to_string(),
        };
        write_once(leader, CommandId { session, sequence }, increment).await;
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}

async fn run(rounds: u32, mistake: Mistake) -> Result<()> {
    let place = Place::new("leader", Start::Alone);
    let leader = start(&place).await;
    let mut learner = Victim::new(CHILD_TEST, Some(&place))?;
    learner.settings.mistake = Some(format!("{mistake:?}"));
    let cut_power = async {
        for _ in 0..rounds {
            // A copy would hide the effects of a mistake.
            run_round(&mut learner, &leader, mistake == Mistake::None).await?;
        }
        Ok(())
    };
    tokio::select! { ended = count(&leader) => ended, ended = cut_power => ended }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn power_cuts_neither_lose_nor_repeat_a_command() {
    run(test_support::properties::cases(1), Mistake::None)
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn checkpoint_that_is_committed_separately_is_caught() {
    let error = run(50, Mistake::CommitsCheckpointSeparately)
        .await
        .unwrap_err();
    assert!(error.to_string().contains("lost or repeated"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn machine_that_does_not_sync_is_caught() {
    let error = run(50, Mistake::DoesNotSync).await.unwrap_err().to_string();
    let reasons = ["`sync` has not made them durable", "checkpoint is missing"];
    assert!(reasons.iter().any(|it| error.contains(it)), "{error}");
}
