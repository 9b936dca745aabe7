//! OpenAPI schemas of the types that have their own encoding. The schemas of plain structs are derived.

use std::borrow::Cow;

use utoipa::openapi::schema::{ObjectBuilder, Schema, SchemaType, Type};
use utoipa::openapi::{KnownFormat, RefOr, SchemaFormat};
use utoipa::{PartialSchema, ToSchema};

use crate::{
    BlockReason, CancelResult, ClusterId, EndReason, ErrorCode, EventPosition, EventType,
    FenceVerdict, FencingToken, GapReason, LeaseId, LeaseSecret, LockMode, LockName, LockValue,
    MemberRole, MemberSickness, MembershipVersion, Metadata, NodeId, Owner, Position, Principal,
    RequestId, ResultMessage, RunName, RunState, SpanEnd, SpanKind, StallKind, TimeZoneName,
    TokenHash, TokenRole,
};

fn text(description: &str) -> ObjectBuilder {
    ObjectBuilder::new()
        .schema_type(SchemaType::Type(Type::String))
        .description(Some(description))
}

macro_rules! schemas {
    ($($name:ident: $schema:expr;)*) => {
        $(
            impl PartialSchema for $name {
                fn schema() -> RefOr<Schema> {
                    $schema.build().into()
                }
            }

            impl ToSchema for $name {
                fn name() -> Cow<'static, str> {
                    Cow::Borrowed(stringify!($name))
                }
            }
        )*
    };
}

/// A JSON Schema pattern that matches every text without control characters.
const NO_CONTROLS: &str = r"^[^\u0000-\u001F\u007F-\u009F]*$";

macro_rules! open_enums {
    ($($name:ident: $description:literal;)*) => {
        schemas! {
            $($name: text($description)
                .enum_values(Some($name::ALL.iter().map(|value| value.as_str().to_owned())));)*
        }
    };
}

open_enums! {
    LockMode: "How a lock is held.";
    BlockReason: "Why a lock cannot be granted.";
    CancelResult: "The result of a cancel.";
    FenceVerdict: "Whether a fencing token is current, which can change at any time, or superseded, which is final.";
    ErrorCode: "The kind of error.";
    EventType: "What happened.";
    EndReason: "Why a wait, a hold or a lease ended.";
    RunState: "The state of a run, or of one of its attempts.";
    TokenRole: "What an access token allows. Each role includes the roles that are listed before it.";
    MemberRole: "The role that a member reports for itself.";
    MemberSickness: "Why a reachable member is unhealthy.";
    SpanKind: "Whether a lease held a lock or waited for it.";
    SpanEnd: "Why a hold or a wait ended.";
    StallKind: "How a node was stalled.";
    GapReason: "Why spans are missing from the record.";
}

schemas! {
    LockName: text("The name of a lock: 1 to 512 bytes of UTF-8 without control characters.")
        .min_length(Some(1)).max_length(Some(512)).pattern(Some(NO_CONTROLS));
    Owner: text("The human-readable name of a lease's owner: 1 to 256 bytes of UTF-8 by default settings, \
        without control characters.")
        .min_length(Some(1)).max_length(Some(Owner::MAX_BYTES)).pattern(Some(NO_CONTROLS));
    Principal: text("The name of an access token.").min_length(Some(1)).max_length(Some(Principal::MAX_BYTES));
    RequestId: text("A request's id, unique within its lease: 1 to 64 bytes of UTF-8 without \
        control characters.")
        .min_length(Some(1)).max_length(Some(64)).pattern(Some(NO_CONTROLS));
    LockValue: text("The value that a holder attaches to its lock: at most 4,096 bytes of UTF-8 by default \
        settings.").max_length(Some(LockValue::MAX_BYTES));
    RunName: text("The name of a run: 1 to 128 bytes of UTF-8 without control characters.")
        .min_length(Some(1)).max_length(Some(RunName::MAX_BYTES)).pattern(Some(NO_CONTROLS));
    TimeZoneName: text("The name of a time zone, such as `Europe/Berlin`: 1 to 64 bytes of UTF-8 without control characters.")
        .min_length(Some(1)).max_length(Some(TimeZoneName::MAX_BYTES)).pattern(Some(NO_CONTROLS));
    ResultMessage: text("A holder's result message: at most 512 bytes of UTF-8.")
        .max_length(Some(ResultMessage::MAX_BYTES));
    Metadata: ObjectBuilder::new()
        .schema_type(SchemaType::Type(Type::Object))
        .description(Some("Arbitrary key-value metadata."))
        .additional_properties(Some(ObjectBuilder::new().schema_type(SchemaType::Type(Type::String))));
    LeaseSecret: text("The secret of a lease: 128 random bits.")
        .pattern(Some("^[0-9a-f]{32}$")).format(Some(SchemaFormat::KnownFormat(KnownFormat::Password)));
    LeaseId: text("The id of a lease, a hash of its secret.").pattern(Some("^[0-9a-f]{32}$"));
    TokenHash: text("The SHA-256 of an access token.").pattern(Some("^[0-9a-f]{64}$"));
    ClusterId: text("The id of a cluster.").pattern(Some("^[0-9a-f]{32}$"));
    NodeId: text("The id of a node.").pattern(Some("^[0-9a-f]{1,16}$"));
    MembershipVersion: text("A version of the membership, TERM-INDEX.")
        .pattern(Some("^[0-9]+-[0-9]+$"));
    Position: text("A position, INDEX.ORDINAL: a Raft log index and a number within that entry.")
        .pattern(Some(r"^[0-9]+\.[0-9]+$")).examples(["4711.0"]);
    EventPosition: text("A position, and optionally its cluster: INDEX.ORDINAL@CLUSTER.")
        .pattern(Some(r"^[0-9]+\.[0-9]+(@.+)?$"));
    FencingToken: ObjectBuilder::new()
        .schema_type(SchemaType::Type(Type::Integer))
        .description(Some(
            "A fencing token: larger is newer. Issued fencing tokens are below 2^53."
        ))
        .minimum(Some(0));
}
