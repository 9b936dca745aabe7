//! Decides when a piece may leave a proxy, by the rule of its direction.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::watch;

use crate::links::Rule;

/// The gate of one direction of one connection.
pub(crate) struct Gate {
    rng: StdRng,
    /// Whether the bytes go to the end that dialled.
    is_reply: bool,
    /// The last [`Rule::OneByOne`], and the moment at which this gate opens under it.
    opening: Option<(Rule, Instant)>,
    large_pieces: Arc<AtomicU64>,
}

impl Gate {
    pub(crate) fn new(seed: u64, is_reply: bool, large_pieces: Arc<AtomicU64>) -> Self {
        Gate {
            rng: StdRng::seed_from_u64(seed),
            is_reply,
            opening: None,
            large_pieces,
        }
    }

    /// Waits until a piece of `length` bytes may pass. The length 0 is the end of the stream. Fails if the proxies
    /// have ended.
    pub(crate) async fn pass<S>(
        &mut self,
        length: usize,
        state: &mut watch::Receiver<S>,
        rule_of: impl Fn(&S) -> Rule,
    ) -> Result<(), watch::error::RecvError> {
        loop {
            let rule = rule_of(&state.borrow());
            let changed = async { state.wait_for(|now| rule_of(now) != rule).await.map(drop) };
            match rule {
                Rule::Blackhole | Rule::HalfOpen => changed.await?,
                Rule::SmallOnly { max_bytes } if length > max_bytes => {
                    self.large_pieces.fetch_add(1, Ordering::Relaxed);
                    changed.await?;
                }
                Rule::OneByOne { from, within } => {
                    let opens = match self.opening {
                        Some((known, opens)) if known == rule => opens,
                        _ if self.is_reply => {
                            from + within.mul_f64(self.rng.random_range(0.0..0.5))
                        }
                        _ => from + within.mul_f64(self.rng.random_range(0.5..1.0)),
                    };
                    self.opening = Some((rule, opens));
                    match tokio::time::timeout_at(opens.into(), changed).await {
                        Ok(changed) => changed?,
                        Err(_) => return Ok(()),
                    }
                }
                Rule::Pass | Rule::Delay { .. } | Rule::Reset | Rule::SmallOnly { .. } => {
                    return Ok(());
                }
            }
        }
    }
}
