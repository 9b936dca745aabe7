//! Encodes and decodes the bodies as JSON. This code is in this crate so that it is compiled only once. Otherwise,
//! every edit to a program that uses the bodies would compile an encoder and a decoder for each body again.

use serde::de::DeserializeOwned;

use crate::*;

/// A body that the server receives.
pub trait RequestBody: Sized {
    /// Decodes the body.
    ///
    /// # Errors
    /// [`InvalidRequest`] names the field that is unknown, missing, duplicate, out of range or of the
    /// wrong type.
    fn from_json(body: &[u8]) -> Result<Self, InvalidRequest>;
}

/// A body that the server sends.
pub trait ResponseBody {
    /// Encodes the body. This cannot fail for the bodies of this crate.
    fn to_json(&self) -> serde_json::Result<String>;

    /// Decodes the body.
    fn decode(json: &[u8]) -> serde_json::Result<Self>
    where
        Self: Sized;
}

macro_rules! request_bodies {
    ($($name:ident),* $(,)?) => {
        $(impl RequestBody for $name {
            fn from_json(body: &[u8]) -> Result<Self, InvalidRequest> {
                decode_request(body)
            }
        })*
    };
}

macro_rules! response_bodies {
    ($($name:ident),* $(,)?) => {
        $(impl ResponseBody for $name {
            fn to_json(&self) -> serde_json::Result<String> {
                encode_body(self)
            }

            fn decode(json: &[u8]) -> serde_json::Result<Self> {
                serde_json::from_slice(json)
            }
        })*
    };
}

request_bodies! {
    AcquireRequest, AddressRequest, CancelRequest, ChangeQuotaRequest, EndDelayRequest, ChangeSettingsRequest, CreateLeaseRequest,
    FenceBatchRequest, FinishChangeRequest, ForceReleaseRequest, MemberRequest, ModelVersionRequest,
    EndRestoreHoldRequest, ReleaseRequest, RemoveTokenRequest, RenewRequest, ReplaceRequest, RevokeLeaseRequest,
    NewTokenRequest, ReplaceTokenRequest, SnapshotRequest,
    CompareRequest, TransferRequest, UpdateRequest,
    FinishRequest, ForgetOldRequest, ForgetRequest, NoteRequest, RetireRequest, StartRequest, TimeZoneRequest,
}

response_bodies! {
    CancelResponse, ClockResponse, ClusterResponse, EndDelayResponse, QuotaResponse, FenceBatchResponse, FenceResponse,
    GrantedResponse, HeartbeatEvent, LeaseCreatedResponse, LeasePage, LeaseResponse, LockEvent,
    LockPage, LockResponse, MembershipResponse, ModelVersionResponse, NodeResponse, Problem,
    CompareResponse, ReadyResponse, ReleaseResponse, RenewManyResponse, RenewResponse, RevokeLeaseResponse,
    SettingsResponse, SnapshotResponse, TokensChangedResponse, TokensResponse, TransferResponse, UpdateResponse, VersionResponse,
    DatedEvent, FinishResponse, ForgetOldResponse, ForgetResponse, HistoryPage, HistoryResponse, NoteResponse,
    RetireResponse, StartedResponse, TimeZoneResponse, ClientsResponse, RecordPage, TopResponse,
}

// The server encodes and hashes an acquire request to recognise a repeat of that request.
response_bodies!(AcquireRequest);

/// Most responses fit into a buffer of this size, so the buffer rarely has to grow.
const INITIAL_BUFFER_BYTES: usize = 512;

fn encode_body(body: &impl serde::Serialize) -> serde_json::Result<String> {
    let mut text = Vec::with_capacity(INITIAL_BUFFER_BYTES);
    serde_json::to_writer(&mut text, body)?;
    String::from_utf8(text).map_err(serde::ser::Error::custom)
}

/// Decodes any type as [`RequestBody::from_json`] does.
#[doc(hidden)]
pub fn decode_request<T: DeserializeOwned>(body: &[u8]) -> Result<T, InvalidRequest> {
    // Editors on Windows begin files with a byte-order mark.
    let body = body.strip_prefix(b"\xef\xbb\xbf").unwrap_or(body);
    // Without this check, serde would accept an array as a struct, with one element for each field.
    if body.trim_ascii_start().first() != Some(&b'{') {
        return Err(InvalidRequest {
            field: None,
            detail: "expected a JSON object".to_owned(),
        });
    }
    serde_json::from_slice(body).map_err(|error| {
        // Decode a second time to find the path. Tracking paths in the first pass would slow down every request.
        let path = path_of_error::<T>(body);
        let detail = remove_location(&error.to_string());
        let field = match error.classify() {
            serde_json::error::Category::Data => quoted_field(&detail).or(path),
            _ => path,
        };
        let detail = match &field {
            Some(field) if quoted_field(&detail).is_none() => format!("`{field}`: {detail}"),
            _ => detail,
        };
        InvalidRequest { field, detail }
    })
}

/// Returns the path of the invalid value, such as `locks[0].mode`; `None` if the body as a whole is invalid.
fn path_of_error<T: DeserializeOwned>(body: &[u8]) -> Option<String> {
    let mut json = serde_json::Deserializer::from_slice(body);
    let error = serde_path_to_error::deserialize::<_, T>(&mut json).err()?;
    let path = error.path().to_string();
    // `?` is a value that has no name yet.
    (!matches!(path.as_str(), "." | "?")).then_some(path)
}

/// Finds the name of a missing, unknown or duplicate field in serde's message, which quotes the name. The path of such
/// an error does not help, because it names only the object that contains the field.
fn quoted_field(detail: &str) -> Option<String> {
    let rest = ["missing field `", "unknown field `", "duplicate field `"]
        .iter()
        .find_map(|start| detail.strip_prefix(start))?;
    rest.split('`').next().map(str::to_owned)
}

/// Removes the line and column from a message of serde_json. They help little, because most bodies have one line.
fn remove_location(message: &str) -> String {
    match message.rfind(" at line ") {
        Some(end) => message[..end].to_owned(),
        None => message.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused<T: DeserializeOwned + std::fmt::Debug>(body: &str) -> InvalidRequest {
        decode_request::<T>(body.as_bytes()).unwrap_err()
    }

    /// Each line of `cases` has a body, then the name of its invalid field. `LEASE` stands for a lease secret.
    fn names_the_field<T: DeserializeOwned + std::fmt::Debug>(cases: &str) {
        for case in cases.trim().lines() {
            let (body, field) = case.trim().rsplit_once(' ').unwrap();
            let error = refused::<T>(&body.replace("LEASE", &"0".repeat(32)));
            assert_eq!(error.field.as_deref(), Some(field), "{case}: {error}");
            let name = field.split('[').next().unwrap();
            assert!(error.detail.contains(name), "{error}");
        }
    }

    #[test]
    fn decode_request_names_the_invalid_field() {
        for number in "0 -1 100000000000000000000 1e20 1.5 \"15s\" [] true".split(' ') {
            names_the_field::<AcquireRequest>(&format!(
                r#"{{"lock":"a","ttl_ms":{number}}} ttl_ms"#
            ));
            names_the_field::<CreateLeaseRequest>(&format!(r#"{{"ttl_ms":{number}}} ttl_ms"#));
        }
        for number in ["-1", "100000000000000000000", "0.5", "{}"] {
            names_the_field::<AcquireRequest>(&format!(
                r#"{{"lock":"a","wait_ms":{number}}} wait_ms"#
            ));
            let tokens = format!(r#"{{"lease":"LEASE","tokens":[1,{number}]}} tokens[1]"#);
            names_the_field::<ReleaseRequest>(&tokens);
        }
        for (field, length) in [("lock", 513), ("request_id", 65), ("value", 65_537)] {
            let text = "a".repeat(length);
            names_the_field::<AcquireRequest>(&format!(r#"{{"{field}":"{text}"}} {field}"#));
        }
        names_the_field::<AcquireRequest>(
            r#"
            {"lock":""} lock
            {"lock":"a\nb"} lock
            {"lock":"a","lease":"short"} lease
            {"lock":"a","lease":5} lease
            {"lock":"a","metadata":{"":"x","team":"b"}} metadata
            {"lock":"a","request_id":""} request_id
            {"lock":"a","mode":"intent"} mode
            {"lock":"a","mode":7} mode
            {"lock":"a","lock":"twice"} lock
            {"lock":"a","colour":"red"} colour
            {"locks":[{"name":"b","mode":"intent"}]} locks[0].mode
            {"lock":"a","lock_delay_ms":-5} lock_delay_ms"#,
        );
        names_the_field::<MemberRequest>(
            r#"
            {} node_id
            {"node_id":5} node_id
            {"node_id":"n2"} node_id
            {"node_id":"a","if_membership":"3"} if_membership
            {"node_id":"a","node":"b"} node"#,
        );
        names_the_field::<RenewRequest>(r#"{"leases":["LEASE","x"]} leases[1]"#);
        let error = decode_request::<AcquireRequest>(b"{\"lock\":\"a\xff\"}").unwrap_err();
        assert_eq!(error.field.as_deref(), Some("lock"), "{error}");
    }

    /// Each line of `cases` has two bodies that must decode to the same request. `LEASE` stands for a lease secret.
    fn mean_the_same<T: DeserializeOwned + PartialEq + std::fmt::Debug>(cases: &str) {
        let cases = cases.replace("LEASE", &"0".repeat(32));
        for case in cases.trim().lines() {
            let (typed, plain) = case.trim().split_once(" = ").unwrap();
            let decode = |body: &str| decode_request::<T>(body.as_bytes()).unwrap();
            assert_eq!(decode(typed), decode(plain), "{case}");
        }
    }

    #[test]
    fn decode_request_accepts_decimal_points_and_null() {
        let options = "mode permits limit locks lease ttl_ms owner wait_ms value lock_delay_ms minimum_hold_ms request_id";
        for option in options.split(' ') {
            let null = format!(r#"{{"lock":"a","{option}":null}} = {{"lock":"a"}}"#);
            mean_the_same::<AcquireRequest>(&null);
        }
        for number in "permits limit ttl_ms wait_ms lock_delay_ms minimum_hold_ms".split(' ') {
            let typed = format!("\u{feff}{{\"{number}\":5e3}} = {{\"{number}\":5000}}");
            mean_the_same::<AcquireRequest>(&typed);
        }
        mean_the_same::<CreateLeaseRequest>(
            r#"{"ttl_ms":null,"owner":null,"metadata":null,"lease":null} = {}"#,
        );
        mean_the_same::<ReleaseRequest>(
            r#"{"lease":"LEASE","tokens":[7.0],"token":null} = {"lease":"LEASE","tokens":[7]}"#,
        );
        mean_the_same::<UpdateRequest>(
            r#"{"lease":"LEASE","token":7.0,"value":null} = {"lease":"LEASE","token":7,"value":null}"#,
        );
        mean_the_same::<ChangeSettingsRequest>(
            r#"{"events_max":7.0,"ttl_min_ms":null} = {"events_max":7}"#,
        );
        mean_the_same::<ChangeQuotaRequest>(
            r#"{"leases_max":7.0,"locks_max":null} = {"leases_max":7}"#,
        );
        mean_the_same::<ModelVersionRequest>(r#"{"model_version":4.0} = {"model_version":4}"#);
        mean_the_same::<FenceBatchRequest>(
            r#"{"checks":[{"lock":"a","token":9007199254740991.0}],"consistency":null} = {"checks":[{"lock":"a","token":9007199254740991}]}"#,
        );
    }

    #[test]
    fn targets_rejects_modes_that_do_not_fit() {
        let cases = r#"
            {"lock":"a"} = [Exclusive]
            {"lock":"a","mode":"exclusive"} = [Exclusive]
            {"lock":"a","mode":"permits","limit":2} = [Permits { permits: 1, limit: 2 }]
            {"locks":[{"name":"b","mode":"shared"},{"name":"a"}]} = [Shared, Exclusive]
            {"lock":"a","locks":[{"name":"b"}]} = locks
            {"locks":[]} = locks
            {"locks":[{"name":"b"},{"name":"b","mode":"shared"}]} = locks
            {"locks":[{"name":"b"}],"mode":"shared"} = mode
            {"locks":[{"name":"b"}],"limit":2} = limit
            {"locks":[{"name":"b","permits":1}]} = permits
            {"lock":"a","permits":2} = permits
            {"lock":"a","mode":"shared","limit":2} = limit
            {"lock":"a","mode":"permits"} = limit
            {"lock":"a","mode":"permits","limit":0} = limit
            {"lock":"a","mode":"permits","limit":2,"permits":3} = permits
            {"lock":"a","mode":"permits","limit":2,"permits":0} = permits"#;
        for case in cases.trim().lines() {
            let (body, expected) = case.trim().split_once(" = ").unwrap();
            let request: AcquireRequest = decode_request(body.as_bytes()).unwrap();
            let found = match request.targets() {
                Ok(targets) => {
                    let modes: Vec<_> = targets.into_iter().map(|(_, mode)| mode).collect();
                    format!("{modes:?}")
                }
                Err(error) => error.field.unwrap(),
            };
            assert_eq!(found, expected, "{body}");
        }
    }

    #[test]
    fn decode_request_shows_how_a_nested_object_looks() {
        let error = refused::<AcquireRequest>(r#"{"locks":["a"]}"#);
        assert!(error.detail.contains(r#"{"name": "jobs/a"}"#), "{error}");
        let error = refused::<FenceBatchRequest>(r#"{"checks":[7]}"#);
        assert!(error.detail.contains(r#""token": 7}"#), "{error}");
    }

    #[test]
    fn decode_request_refuses_broken_json() {
        for body in r#" { null [] ["a"] 7 "a" {"lock":"a"}x {"lock":"a"}{}"#.split(' ') {
            refused::<AcquireRequest>(body);
        }
        refused::<AcquireRequest>(&"[".repeat(60_000));
    }
}
