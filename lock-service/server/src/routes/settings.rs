//! The routes that show and change the settings, the quota and the model version of the lock table.

use axum::extract::State;
use lock_api::{
    ChangeQuotaRequest, ChangeSettingsRequest, EndDelayResponse, EndRestoreHoldRequest,
    ModelVersionRequest, ModelVersionResponse, Quota, QuotaResponse, QuotaUsage, SettingsResponse,
};
use lock_model::{LockTable, ModelVersion, Operation, QuotaChange, Response};

use super::audit::log_unless_done;
use super::extract::{Call, RequestOptions};
use super::{App, Reply, service_for_read};
use crate::http::bodies;
use crate::http::json::Json;
use crate::http::problem::invalid_field;
use crate::service::unexpected;

pub async fn settings(State(app): State<App>, options: RequestOptions) -> Reply<SettingsResponse> {
    let (service, _) = service_for_read(&app, &options, None).await?;
    let settings = service.read(current_settings);
    Ok(Json::at(settings.position, &settings))
}

pub async fn change_settings(call: Call<ChangeSettingsRequest>) -> Reply<SettingsResponse> {
    let service = call.service()?;
    service.node().read_barrier(call.options.deadline()).await?;
    let mut body = service.read(current_settings);
    let merge = |table: &LockTable| {
        body = current_settings(table);
        body.settings = call.request.over(&body.settings);
        let settings = bodies::model_settings(&body.settings);
        let checked = settings.validate();
        checked.map_err(|error| invalid_field(&error.setting, &error))?;
        Ok(Operation::ChangeSettings { settings })
    };
    let (by, what) = (call.caller.name(), format!("{:?}", call.request));
    let (response, position) = log_unless_done(by, &what, call.propose_from(merge)).await?;
    if response != Response::SettingsChanged {
        return Err(unexpected(&response));
    }
    tracing::warn!(target: "audit", by, request = ?call.request, "changed settings");
    body.position = position;
    Ok(Json::at(position, &body))
}

fn current_settings(table: &LockTable) -> SettingsResponse {
    SettingsResponse {
        settings: bodies::settings(table.settings()),
        model_version: table.model_version().map_or(0, u32::from),
        position: table.last_position(),
    }
}

pub async fn quota(State(app): State<App>, options: RequestOptions) -> Reply<QuotaResponse> {
    let (service, _) = service_for_read(&app, &options, None).await?;
    let quota = service.read(quota_usage);
    Ok(Json::at(quota.position, &quota))
}

pub async fn change_quota(call: Call<ChangeQuotaRequest>) -> Reply<QuotaResponse> {
    let change = &call.request;
    let limits = [
        ("leases_max", change.leases_max),
        ("tombstones_max", change.tombstones_max),
        ("queue_places_max", change.queue_places_max),
        ("locks_max", change.locks_max),
    ];
    if let Some((field, _)) = limits.iter().find(|(_, max)| *max == Some(0)) {
        let why = "0 would lock every client out; a large number lifts the limit";
        return Err(invalid_field(field, why));
    }
    let service = call.service()?;
    service.node().read_barrier(call.options.deadline()).await?;
    let merge = |table: &LockTable| {
        let before = table.quota();
        Ok(Operation::ChangeQuota(QuotaChange {
            leases_max: change.leases_max.unwrap_or(before.leases_max),
            tombstones_max: change.tombstones_max.unwrap_or(before.tombstones_max),
            queue_places_max: change.queue_places_max.unwrap_or(before.queue_places_max),
            locks_max: change.locks_max,
        }))
    };
    let (by, what) = (call.caller.name(), format!("{change:?}"));
    let (response, _) = log_unless_done(by, &what, call.propose_from(merge)).await?;
    if response != Response::QuotaChanged {
        return Err(unexpected(&response));
    }
    tracing::warn!(target: "audit", by, request = ?call.request, "changed the quota");
    // This node has applied the change, so a local read returns the new quota.
    let changed = service.read(quota_usage);
    Ok(Json::at(changed.position, &changed))
}

fn quota_usage(table: &LockTable) -> QuotaResponse {
    let usage = table.usage().map(|(name, usage)| QuotaUsage {
        name: name.clone(),
        leases: usage.leases,
        tombstones: usage.tombstones,
        queue_places: usage.queue_places,
        locks: usage.locks,
    });
    let quota = table.quota();
    QuotaResponse {
        quota: Quota {
            leases_max: quota.leases_max,
            tombstones_max: quota.tombstones_max,
            queue_places_max: quota.queue_places_max,
            locks_max: quota.locks_max,
        },
        usage: usage.collect(),
        position: table.last_position(),
    }
}

pub async fn raise_model_version(call: Call<ModelVersionRequest>) -> Reply<ModelVersionResponse> {
    let model_version = ModelVersion::try_from(call.request.model_version).map_err(|error| {
        invalid_field("model_version", format_args!("{error}, on every member"))
    })?;
    let operation = Operation::RaiseModelVersion { model_version };
    let (by, what) = (call.caller.name(), format!("{:?}", call.request));
    let (response, position) = log_unless_done(by, &what, call.propose(&operation)).await?;
    let Response::ModelVersionRaised {
        model_version,
        repeated,
    } = response
    else {
        return Err(unexpected(&response));
    };
    if !repeated {
        tracing::warn!(target: "audit", by, request = ?call.request, "increased the model version");
    }
    let body = ModelVersionResponse {
        model_version: model_version.into(),
        repeated,
        position,
    };
    Ok(Json::at(position, &body))
}

pub async fn end_restore_hold(call: Call<EndRestoreHoldRequest>) -> Reply<EndDelayResponse> {
    let operation = Operation::EndRestoreHold;
    let (by, what) = (call.caller.name(), "end of the restore hold");
    let ended = log_unless_done(by, what, call.propose(&operation)).await?;
    let (Response::RestoreHoldEnded { remaining_ms }, position) = ended else {
        return Err(unexpected(&operation));
    };
    tracing::warn!(target: "audit", by, remaining_ms, "ended the restore hold");
    let body = EndDelayResponse {
        remaining_ms,
        position,
    };
    Ok(Json::at(position, &body))
}
