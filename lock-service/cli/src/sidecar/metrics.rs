//! The metrics of `GET /metrics`.

use lock_client::{FencingToken, LossCause};
use metrics::{counter, describe_counter, describe_gauge, gauge};
use metrics_exporter_prometheus::{BuildError, PrometheusBuilder, PrometheusHandle};

use super::arguments::SidecarArguments;
use super::contact::Contact;
use super::resignation::Resignation;

const INFO: &str = "palisade_sidecar_info";
const IS_LEADER: &str = "palisade_sidecar_is_leader";
const FENCING_TOKEN: &str = "palisade_sidecar_fencing_token";
const CLUSTER: &str = "palisade_sidecar_cluster";
const APP_HEALTHY: &str = "palisade_sidecar_app_healthy";
const APP_POLLING: &str = "palisade_sidecar_app_polling";
const LEADERS: &str = "palisade_sidecar_leaders_seen_total";
const ELECTIONS: &str = "palisade_sidecar_elections_won_total";
const LOSSES: &str = "palisade_sidecar_losses_total";
const RESIGNATIONS: &str = "palisade_sidecar_resignations_total";
const HOOK_FAILURES: &str = "palisade_sidecar_hook_failures_total";

#[derive(Debug, Clone, Copy)]
pub(super) enum Hook {
    Elected,
    Lost,
    Leader,
}

impl Hook {
    fn label(self) -> &'static str {
        match self {
            Self::Elected => "on_elected",
            Self::Lost => "on_lost",
            Self::Leader => "on_leader",
        }
    }
}

/// Call this once, before any other function of this module.
pub(super) fn install(arguments: &SidecarArguments) -> Result<PrometheusHandle, BuildError> {
    let handle = PrometheusBuilder::new()
        .add_global_label("election", arguments.election.to_string())
        .install_recorder()?;
    describe();
    let (id, version) = (arguments.id.to_string(), env!("CARGO_PKG_VERSION"));
    gauge!(INFO, "id" => id, "version" => version).set(1);
    create_series();
    Ok(handle)
}

fn describe() {
    describe_gauge!(
        INFO,
        "1, with this candidate's id and the version of the sidecar."
    );
    describe_gauge!(IS_LEADER, "1 if /is-leader returns 200.");
    describe_gauge!(
        FENCING_TOKEN,
        "Fencing token of the last leader that the sidecar has seen; 0 before the first."
    );
    describe_gauge!(
        CLUSTER,
        "1 for the result of the last read from the cluster."
    );
    describe_gauge!(
        APP_HEALTHY,
        "1 if the app passes the check of --health-url."
    );
    describe_gauge!(
        APP_POLLING,
        "1 if the app has polled within --poll-timeout."
    );
    describe_counter!(
        LEADERS,
        "Leaderships of any candidate that the sidecar has seen."
    );
    describe_counter!(ELECTIONS, "Elections that this candidate has won.");
    describe_counter!(LOSSES, "Leaderships that this candidate has lost.");
    describe_counter!(
        RESIGNATIONS,
        "Leaderships that this candidate has given up."
    );
    describe_counter!(
        HOOK_FAILURES,
        "Hooks that have failed or timed out, without the watchdog's retries."
    );
}

/// Prometheus's `increase` misses the first event of a series that does not begin with 0.
fn create_series() {
    gauge!(FENCING_TOKEN).set(0);
    for state in Contact::LABELS {
        gauge!(CLUSTER, "state" => state).set(0);
    }
    counter!(LEADERS).increment(0);
    counter!(ELECTIONS).increment(0);
    let causes = [
        LossCause::Rejected,
        LossCause::Paused,
        LossCause::Unreachable,
    ];
    for cause in causes.map(Some).into_iter().chain([None]) {
        counter!(LOSSES, "cause" => loss_label(cause)).increment(0);
    }
    for resignation in Resignation::ALL {
        counter!(RESIGNATIONS, "cause" => resignation.label()).increment(0);
    }
    for hook in [Hook::Elected, Hook::Lost, Hook::Leader] {
        counter!(HOOK_FAILURES, "hook" => hook.label()).increment(0);
    }
}

/// A loss without a cause was reported by the cluster before the local deadline.
fn loss_label(cause: Option<LossCause>) -> &'static str {
    cause.map_or("revoked", LossCause::as_str)
}

pub(super) fn set_is_leader(is_leader: bool) {
    gauge!(IS_LEADER).set(u8::from(is_leader));
}

pub(super) fn set_contact(contact: &Contact) {
    for state in Contact::LABELS {
        gauge!(CLUSTER, "state" => state).set(u8::from(state == contact.label()));
    }
}

pub(super) fn set_app_healthy(is_healthy: bool) {
    gauge!(APP_HEALTHY).set(u8::from(is_healthy));
}

pub(super) fn set_app_polling(is_polling: bool) {
    gauge!(APP_POLLING).set(u8::from(is_polling));
}

pub(super) fn record_new_leader(token: FencingToken) {
    // This is exact, because fencing tokens are below 2^53.
    gauge!(FENCING_TOKEN).set(token.0 as f64);
    counter!(LEADERS).increment(1);
}

pub(super) fn count_election() {
    counter!(ELECTIONS).increment(1);
}

pub(super) fn count_loss(cause: Option<LossCause>) {
    counter!(LOSSES, "cause" => loss_label(cause)).increment(1);
}

pub(super) fn count_resignation(resignation: Resignation) {
    counter!(RESIGNATIONS, "cause" => resignation.label()).increment(1);
}

pub(super) fn count_hook_failure(hook: Hook) {
    counter!(HOOK_FAILURES, "hook" => hook.label()).increment(1);
}
