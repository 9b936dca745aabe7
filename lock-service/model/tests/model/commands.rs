//! Parses the commands of the test scripts. Each line has one command.
//!
//! `now=N` before a command sets the cluster clock, which does not move otherwise. `index=N` sets the index of the
//! command's entry. `since=POSITION@CLOCK` puts `IfUnchanged` around the command, and `repeated=1` `IfRepeated`.
//! A lease is written as one capital letter.
//!
//! ```text
//! bootstrap [floor=N] [cluster=N] [version=N] [SETTING=N]...       tick
//! open LEASE ttl=MS [owner=O] [KEY:VALUE]... [by=PRINCIPAL]        renew LEASE...
//! acquire LEASE LOCK... as=REQUEST [ttl=MS] [wait=MS] [delay=MS] [hold=MS] [owner=O] [value=V] [body=N] [by=PRINCIPAL]
//!     [at=NODE] [needs=one]
//! start LEASE LOCK as=REQUEST [once=RUN [attempts=N] [retry=1]] [date=MS] [due=MS [this=MS next=MS]] [what acquire takes]
//! note LEASE LOCK TOKEN TEXT     retire LOCK     forget-all LOCK...     time-zone LOCK ZONE
//! finish LEASE LOCK TOKEN succeeded|failed [MESSAGE] [date=MS]     forget LOCK [RUN]       date MS
//! release LEASE TOKEN...             cancel LEASE REQUEST [by=PRINCIPAL]       update LEASE TOKEN [value=V]
//! force-release LOCK TOKEN LEASE [now]         revoke LEASE        revoke-by-id LEASE [now]
//! change LOCK SEEN [CHANGE] [+ LOCK SEEN [CHANGE]]... [owner=O] [by=PRINCIPAL]
//! settings [SETTING=N]...            model-version N               end-delay LOCK
//! quota [leases_max=N] [tombstones_max=N] [queue_places_max=N] [locks_max=N]
//! restore-cluster [cluster=N] [floor=N] [hold=MS]                  end-restore-hold        token-lead N    restore-date MS
//! deliveries ended|abandoned|lost|withdrawn LEASE REQUEST POSITION [+ LEASE REQUEST POSITION]...
//! token-add NAME HASH ROLE [PREFIX]...    token-rotate NAME HASH [overlap=MS]    token-remove NAME
//!     (to add or rotate with terms: [expires=MS] or [subject=TEXT [keys=TEXT]])
//! ```
//!
//! A lock is `NAME` (exclusive), `NAME:shared`, or `NAME:2/5` for two of five permits. `hold` is a minimum hold.
//!
//! For `change`, SEEN is `free` or `TOKEN@DEADLINE`. CHANGE is `grant LEASE VALUE MS`, `release` or `ttl MS`, where MS
//! can be `never`. TOKEN is a fencing token. The HASH of an access token is a number up to 255.

use std::collections::BTreeMap;

use crate::model::*;
use serde_json::json;

/// A line, split into plain words and `key=value` pairs.
pub struct Words<'a> {
    pub plain: Vec<&'a str>,
    /// The pairs that have not been used yet.
    pub pairs: BTreeMap<&'a str, &'a str>,
}

impl<'a> Words<'a> {
    pub fn of(line: &'a str) -> Self {
        let (pairs, plain): (Vec<&str>, Vec<&str>) =
            line.split_whitespace().partition(|word| word.contains('='));
        let pairs = pairs.into_iter().map(|pair| pair.split_once('=').unwrap());
        Self {
            plain,
            pairs: pairs.collect(),
        }
    }

    pub fn number(&mut self, key: &str) -> Option<u64> {
        self.pairs.remove(key).map(number)
    }

    fn owner(&mut self) -> Owner {
        Owner::new(self.pairs.remove("owner").unwrap_or_default()).unwrap()
    }

    fn value(&mut self) -> Option<Value> {
        let value = self.pairs.remove("value");
        value.map(|value| Value::new(value).unwrap())
    }

    fn principal(&mut self) -> Option<Principal> {
        self.pairs.remove("by").map(principal)
    }

    fn cluster_id(&mut self, otherwise: u8) -> ClusterId {
        let number = self.number("cluster");
        ClusterId([number.map_or(otherwise, |number| number as u8); 16])
    }

    /// Returns `defaults`, with each field replaced for which the line has a pair.
    fn replace_in(&mut self, mut defaults: serde_json::Value) -> serde_json::Value {
        for (name, field) in defaults.as_object_mut().unwrap() {
            if let Some(number) = self.number(name) {
                *field = number.into();
            }
        }
        defaults
    }

    fn settings(&mut self) -> Settings {
        let fields = self.replace_in(json!(Settings::default()));
        serde_json::from_value(fields).unwrap()
    }
}

fn number(text: &str) -> u64 {
    text.parse()
        .unwrap_or_else(|_| panic!("{text} is not a number"))
}

pub fn lease(name: &str) -> LeaseId {
    match name.as_bytes() {
        [letter @ b'A'..=b'Z'] => LeaseId([*letter; 16]),
        _ => panic!("{name} is not a lease: one capital letter"),
    }
}

pub fn lock(name: &str) -> LockName {
    LockName::new(name).unwrap()
}

fn principal(name: &str) -> Principal {
    Principal::new(name).unwrap()
}

fn hash(text: &str) -> TokenHash {
    TokenHash([number(text) as u8; 32])
}

fn model_version(number: u64) -> ModelVersion {
    (number as u32).try_into().unwrap()
}

/// The number of milliseconds; `None` for `never`.
fn ms(text: &str) -> Option<u64> {
    (text != "never").then(|| number(text))
}

fn lock_request(word: &str) -> LockRequest {
    let (name, mode) = word.split_once(':').unwrap_or((word, ""));
    let mode = match (mode, mode.split_once('/')) {
        ("", _) => Mode::Exclusive,
        ("shared", _) => Mode::Shared,
        (_, Some((permits, limit))) => Mode::Permits {
            permits: number(permits) as u32,
            limit: number(limit) as u32,
        },
        _ => panic!("{word} is not a lock"),
    };
    let lock = lock(name);
    LockRequest { lock, mode }
}

fn acquire(words: &mut Words<'_>) -> StoredCommand {
    let (principal, minimum_hold_ms) = (words.principal(), words.number("hold").unwrap_or(0));
    let request = words.pairs.remove("as").expect("acquire needs as=REQUEST");
    let acquire = StoredAcquire {
        lease: lease(words.plain[1]),
        request: RequestId::new(request).unwrap(),
        body: BodyHash([words.number("body").unwrap_or(0) as u8; 16]),
        locks: words.plain[2..].iter().map(|it| lock_request(it)).collect(),
        ttl_ms: words.number("ttl"),
        owner: words.owner(),
        wait_ms: words.number("wait").unwrap_or(0),
        value: words.value(),
        lock_delay_ms: words.number("delay").unwrap_or(0),
    };
    if words.plain[0] == "start" {
        let once = words.pairs.remove("once").map(|run| Once {
            run: RunName::new(run).unwrap(),
            max_attempts: words.number("attempts").unwrap_or(3) as u32,
            retry_failed: words.number("retry") == Some(1),
        });
        let starts = words.number("this").zip(words.number("next"));
        let schedule = words.number("due").map(|next_due_unix_ms| Schedule {
            next_due_unix_ms,
            starts: starts.map(|(this_unix_ms, next_unix_ms)| ScheduledStarts {
                this_unix_ms,
                next_unix_ms,
            }),
        });
        let node = NodeNumber(words.number("at").unwrap_or(0));
        let (job, unix_ms) = (
            Job { once, schedule }.into(),
            words.number("date").unwrap_or(0),
        );
        return match schedule {
            Some(_) => StoredCommand::StartScheduled {
                node,
                acquire,
                principal,
                minimum_hold_ms,
                job,
                unix_ms,
            },
            None => StoredCommand::Start {
                node,
                acquire,
                principal,
                minimum_hold_ms,
                job,
                unix_ms,
            },
        };
    }
    if words.pairs.remove("needs") == Some("one") {
        return StoredCommand::AcquireOneOf {
            node: NodeNumber(words.number("at").unwrap_or(0)),
            acquire,
            principal,
            minimum_hold_ms,
        };
    }
    if let Some(node) = words.number("at") {
        return StoredCommand::AcquireAt {
            node: NodeNumber(node),
            acquire,
            principal,
            minimum_hold_ms,
        };
    }
    if principal.is_none() && minimum_hold_ms == 0 {
        return StoredCommand::Acquire(acquire);
    }
    StoredCommand::AcquireFor {
        acquire,
        principal,
        minimum_hold_ms,
    }
}

/// `LEASE REQUEST POSITION`
fn delivery(words: &[&str]) -> Delivery {
    Delivery {
        lease: lease(words[0]),
        request: RequestId::new(words[1]).unwrap(),
        position: words[2].parse().unwrap(),
    }
}

/// `LOCK SEEN [CHANGE]`
fn compared(words: &[&str]) -> ComparedLock {
    let seen = |(token, deadline): (&str, &str)| SeenHolder {
        token: FencingToken(number(token)),
        deadline: ms(deadline).map_or(Timestamp::NEVER, Timestamp),
    };
    ComparedLock {
        lock: lock(words[0]),
        holder: words[1].split_once('@').map(seen),
        change: match words[2..] {
            [] => None,
            ["release"] => Some(LockChange::Release),
            ["ttl", ttl] => Some(LockChange::SetTtl { ttl_ms: ms(ttl) }),
            ["grant", id, value, ttl] => Some(LockChange::Grant {
                lease: lease(id),
                ttl_ms: ms(ttl),
                value: Value::new(value).unwrap(),
            }),
            _ => panic!("{words:?} is not a change"),
        },
    }
}

/// Parses the command of a line; `None` if the line is not a command.
pub fn command(words: &mut Words<'_>) -> Option<StoredCommand> {
    if words.pairs.remove("repeated").is_some() {
        let command = command(words)?.into();
        return Some(StoredCommand::IfRepeated { command });
    }
    if let Some(since) = words.pairs.remove("since") {
        let (position, clock) = since.split_once('@').expect("since=POSITION@CLOCK");
        let (position, clock) = (position.parse().unwrap(), Timestamp(number(clock)));
        return Some(StoredCommand::IfUnchanged {
            since: Moment { position, clock },
            command: command(words)?.into(),
        });
    }
    let plain = words.plain.clone();
    Some(match plain[..] {
        ["bootstrap"] => StoredCommand::Bootstrap {
            cluster_id: words.cluster_id(1),
            token_floor: FencingToken(words.number("floor").unwrap_or(0)),
            model_version: words
                .number("version")
                .map_or(ModelVersion::LATEST, model_version),
            settings: words.settings(),
        },
        ["tick"] => StoredCommand::Tick,
        ["open", id, ref metadata @ ..] => {
            let entries = metadata
                .iter()
                .map(|entry| entry.split_once(':').unwrap())
                .map(|(key, value)| (key.to_owned(), value.to_owned()));
            let metadata = Metadata::new(entries.collect()).unwrap();
            let ttl_ms = words.number("ttl").expect("open needs ttl=MS");
            let (lease, owner) = (lease(id), words.owner());
            match words.principal() {
                None => StoredCommand::OpenLease {
                    lease,
                    ttl_ms,
                    owner,
                    metadata,
                },
                Some(principal) => StoredCommand::OpenLeaseFor {
                    principal,
                    lease,
                    ttl_ms,
                    owner,
                    metadata,
                },
            }
        }
        ["acquire" | "start", ..] => acquire(words),
        ["finish", id, name, token, result, ref message @ ..] => StoredCommand::Finish {
            lock: lock(name),
            lease: lease(id),
            token: FencingToken(number(token)),
            report: Report {
                result: serde_json::from_value(json!(result)).unwrap(),
                message: message.first().map(|it| ResultMessage::shortened(it)),
            },
            unix_ms: words.number("date").unwrap_or(0),
        },
        ["forget", name, ref run @ ..] => StoredCommand::Forget {
            lock: lock(name),
            run: run.first().map(|run| RunName::new(run).unwrap()),
        },
        ["forget-all", ref names @ ..] => StoredCommand::ForgetAll {
            locks: names.iter().map(|name| lock(name)).collect(),
        },
        ["note", id, name, token, note] => StoredCommand::Note {
            lock: lock(name),
            lease: lease(id),
            token: FencingToken(number(token)),
            note: ResultMessage::shortened(note),
        },
        ["retire", name] => StoredCommand::Retire { lock: lock(name) },
        ["time-zone", name, zone] => StoredCommand::SetTimeZone {
            lock: lock(name),
            zone: TimeZoneName::new(zone).unwrap(),
        },
        ["restore-date", unix_ms] => StoredCommand::SetRestoreDate {
            unix_ms: number(unix_ms),
        },
        ["date", unix_ms] => StoredCommand::SetDate {
            unix_ms: number(unix_ms),
        },
        ["renew", ref leases @ ..] => StoredCommand::Renew {
            leases: leases.iter().map(|name| lease(name)).collect(),
        },
        ["release", id, ref tokens @ ..] => StoredCommand::Release {
            lease: lease(id),
            tokens: tokens
                .iter()
                .map(|token| FencingToken(number(token)))
                .collect(),
        },
        ["cancel", id, request] => {
            let (lease, request) = (lease(id), RequestId::new(request).unwrap());
            match words.principal() {
                None => StoredCommand::Cancel { lease, request },
                Some(principal) => StoredCommand::CancelFor {
                    principal,
                    lease,
                    request,
                },
            }
        }
        ["revoke", id] => StoredCommand::Revoke { lease: lease(id) },
        ["update", id, token] => StoredCommand::Update {
            lease: lease(id),
            token: FencingToken(number(token)),
            value: words.value(),
        },
        ["force-release", name, token, id, ref now @ ..] => StoredCommand::ForceRelease {
            lock: lock(name),
            token: FencingToken(number(token)),
            lease: lease(id),
            now: now == ["now"],
        },
        ["revoke-by-id", id, ref now @ ..] => StoredCommand::RevokeById {
            lease: lease(id),
            now: now == ["now"],
        },
        ["end-delay", name] => StoredCommand::EndDelay { lock: lock(name) },
        ["change", ref locks @ ..] => StoredCommand::CompareAndChange {
            principal: words.principal(),
            owner: words.owner(),
            locks: {
                locks
                    .split(|it| *it == "+")
                    .filter(|it| !it.is_empty())
                    .map(compared)
                    .collect()
            },
        },
        ["quota"] => {
            let fields = words.replace_in(json!(Quota::default()));
            let quota = serde_json::from_value(fields).unwrap();
            match words.number("locks_max") {
                None => StoredCommand::ChangeQuota { quota },
                Some(locks_max) => StoredCommand::ChangeCompleteQuota {
                    quota: Quota { locks_max, ..quota },
                },
            }
        }
        ["settings"] => match (words.settings(), words.number("run_retention_ms")) {
            (settings, None) => StoredCommand::ChangeSettings { settings },
            (others, Some(run_retention_ms)) => StoredCommand::ChangeCompleteSettings {
                settings: Settings {
                    run_retention_ms,
                    ..others
                },
            },
        },
        ["model-version", version] => StoredCommand::RaiseModelVersion {
            model_version: model_version(number(version)),
        },
        ["restore-cluster"] => StoredCommand::Restore {
            cluster_id: words.cluster_id(2),
            token_floor: FencingToken(words.number("floor").unwrap_or(0)),
            hold_ms: words.number("hold").unwrap_or(0),
        },
        ["token-lead", lead] => StoredCommand::SetTokenLead { lead: number(lead) },
        ["raise-tokens", floor] => StoredCommand::RaiseTokens {
            floor: FencingToken(number(floor)),
        },
        ["end-restore-hold"] => StoredCommand::EndRestoreHold,
        ["deliveries", state, ref deliveries @ ..] => StoredCommand::ReportDeliveries {
            deliveries: {
                deliveries
                    .split(|word| *word == "+")
                    .filter(|it| !it.is_empty())
                    .map(delivery)
                    .collect()
            },
            state: match state {
                "ended" => DeliveryState::Ended,
                "abandoned" => DeliveryState::Abandoned,
                "lost" => DeliveryState::Lost,
                "withdrawn" => DeliveryState::Withdrawn,
                _ => panic!("{state} is not the state of a delivery"),
            },
        },
        ["token-add", name, token, role, ref prefixes @ ..] => {
            let is_it = |known: &Role| known.as_str() == role;
            with_terms(
                words,
                TokenChange::Add {
                    name: principal(name),
                    hash: hash(token),
                    role: Role::ALL.into_iter().find(is_it).expect("a role"),
                    prefixes: prefixes.iter().map(|prefix| lock(prefix)).collect(),
                },
            )
        }
        ["token-rotate", name, token] => {
            let change = TokenChange::Rotate {
                name: principal(name),
                hash: hash(token),
                overlap_ms: words.number("overlap").unwrap_or(0),
            };
            with_terms(words, change)
        }
        ["token-remove", name] => StoredCommand::ChangeTokens(TokenChange::Remove {
            name: principal(name),
        }),
        _ => return None,
    })
}

/// Adds `expires=UNIX_MS`, or `subject=TEXT` and `keys=TEXT`.
fn with_terms(words: &mut Words, change: TokenChange) -> StoredCommand {
    let terms = match (words.number("expires"), words.pairs.remove("subject")) {
        (Some(unix_ms), _) => TokenTerms::Expires {
            unix_ms,
            old: vec![(hash("9"), 7)],
        },
        (None, Some(subject)) => TokenTerms::Workload {
            workload: lock_api::Workload {
                issuer: "i".to_owned(),
                audience: "a".to_owned(),
                subject: subject.to_owned(),
            },
            keys: words.pairs.remove("keys").map(str::to_owned),
        },
        (None, None) => return StoredCommand::ChangeTokens(change),
    };
    let terms = Box::new(terms);
    StoredCommand::ChangeTokensWithTerms { change, terms }
}
