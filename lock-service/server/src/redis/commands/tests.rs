use itertools::Itertools;
use lock_model::{FencingToken, SeenHolder, Timestamp};

use super::super::protocol::Version;
use super::*;
use crate::cluster_clock::unix_ms;
use crate::service::Holder;

const LEASE: LeaseId = LeaseId([1; 16]);

/// Parses a lock. `a` is free, and `a?` is free but cannot be acquired. `a=v` is held with the value `v` for 900 ms,
/// `a=v:5` for 5 ms, and `a=v:ever` forever. `a!=v` was acquired over HTTP.
fn lock(text: &str) -> SeenLock {
    let (name, held) = text.split_once('=').unzip();
    let name = name.unwrap_or(text);
    let holder = held.map(|held| {
        let (value, ms) = held.split_once(':').unwrap_or((held, "900"));
        Holder {
            lease: LEASE,
            seen: SeenHolder {
                token: FencingToken(7),
                deadline: Timestamp(1),
            },
            value: Some(LockValue::new(value).unwrap()),
            remaining_ms: ms.parse().unwrap_or(NEVER_MS),
            has_secret: name.ends_with('!'),
        }
    });
    SeenLock {
        lock: LockName::new(name.trim_end_matches(['?', '!'])).unwrap(),
        holder,
        is_unavailable: name.ends_with('?'),
    }
}

/// The keys of database 0 for these locks.
fn keys_for<'a>(seen: &'a [SeenLock], repeated: &'a [LeaseId], limits: TtlLimits) -> Keys<'a> {
    Keys {
        usable: seen.iter().map(|seen| seen.lock.clone()).zip(0..).collect(),
        ..Keys::new(seen, repeated, limits)
    }
}

/// Runs commands on locks. Returns the last reply and the changes.
fn run(locks: &str, commands: &str) -> (String, String) {
    run_again(locks, &[], commands)
}

/// Like [`run`], but earlier runs created the `repeated` leases, and their replies never reached the client.
fn run_again(locks: &str, repeated: &[LeaseId], commands: &str) -> (String, String) {
    let seen: Vec<_> = locks.split(' ').map(lock).collect();
    let mut keys = keys_for(&seen, repeated, TtlLimits::default());
    let mut reply = Vec::new();
    for command in commands.split("; ") {
        let words: Vec<Vec<u8>> = command.split(' ').map(Vec::from).collect();
        let name = String::from_utf8(words[0].clone()).unwrap();
        reply.clear();
        keys.run(&name, &words[1..]).write(Version::Two, &mut reply);
    }
    let ms = |ms: Option<u64>| ms.map_or("ever".to_owned(), |ms| ms.to_string());
    let mut changes =
        seen.iter()
            .zip(keys.changes)
            .filter_map(|(SeenLock { lock, .. }, change)| {
                Some(match change? {
                    LockChange::Release => format!("release {lock}"),
                    LockChange::SetTtl { ttl_ms } => format!("keep {lock} {}", ms(ttl_ms)),
                    LockChange::Grant { ttl_ms, value, .. } => {
                        format!("take {lock}={value} {}", ms(ttl_ms))
                    }
                })
            });
    let reply = String::from_utf8(reply).unwrap().replace("\r\n", " ");
    (reply.trim_end().to_owned(), changes.join(", "))
}

#[test]
fn run_replies_like_redis() {
    let cases = "
        a                  | SET a v NX PX 5000                   | +OK      | take a=v 5000
        a                  | SET a v ex 5 nx                      | +OK      | take a=v 5000
        a                  | SET a v NX                           | +OK      | take a=v ever
        a                  | SETEX a 5 v                          | +OK      | take a=v 5000
        a                  | SET a v                              | +OK      | take a=v ever
        a                  | SET a v XX EX 5                      | $-1      |
        a                  | SET a v IFEQ v                       | $-1      |
        a=v                | SET a v NX PX 5000                   | $-1      |
        a=v                | SET a w NX GET PX 5000               | $1 v     |
        a=v                | SETNX a v                            | :0       |
        a?                 | SET a v NX                           | $-1      |
        a?                 | SET a v NX GET                       | $20 palisade:unavailable |
        a?                 | GET a                                | $-1      |
        a?                 | EXISTS a                             | :1       |
        a=v                | SET a v PX 5000                      | +OK      | keep a 5000
        a=v                | SET a v XX EX 5                      | +OK      | keep a 5000
        a=v                | SET a v KEEPTTL                      | +OK      |
        a=v                | SET a v IFEQ v PX 5000               | +OK      | keep a 5000
        a=v                | SET a w IFEQ w PX 5000               | $-1      |
        a!=v               | GET a                                | $1 v     |
        a=v                | MGET a a                             | *2 $1 v $1 v |
        a=v                | GETDEL a                             | $1 v     | release a
        a=v                | DELEX a IFEQ v                       | :1       | release a
        a=v                | DELEX a IFEQ w                       | :0       |
        a=v                | DELEX a IFNE v                       | :0       |
        a=v                | DELIFEQ a v                          | :1       | release a
        a=v                | DELIFEQ a w                          | :0       |
        a=v:1499           | TTL a                                | :1       |
        a=v:1499           | PTTL a                               | :1499    |
        a=v:ever           | TTL a                                | :-1      |
        a=v:ever           | PTTL a                               | :-1      |
        a                  | TTL a                                | :-2      |
        a=v b=v c          | EXISTS a b c a                       | :3       |
        a=v b=v c          | DEL a c b                            | :2       | release a, release b
        a=v                | PALISADE.TOKEN a                     | :7       |
        a=v                | PALISADE.TOKEN a v                   | :7       |
        a=v                | PALISADE.TOKEN a w                   | $-1      |
        a                  | PEXPIRE a 1                          | :0       |
        a=v                | PEXPIRE a 100                        | :1       | keep a 100
        a=v:ever           | EXPIRE a 2                           | :1       | keep a 2000
        a=v                | EXPIRE a 0                           | :1       | release a
        a=v                | PEXPIREAT a 1                        | :1       | release a
        a                  | SET a v PXAT 1                       | +OK      |
        a                  | SET a v NX PXAT 1; GET a             | $-1      |
        a=v                | SET a v PXAT 1                       | +OK      | release a
        a                  | SET a v NX; SET a v PXAT 1; GET a    | $-1      |
        a=v                | PUBLISH channel a                    | :0       |
        a=v:5000           | PEXPIRE a 6000 NX                    | :0       |
        a=v:ever           | PEXPIRE a 6000 NX                    | :1       | keep a 6000
        a=v:5000           | PEXPIRE a 6000 XX                    | :1       | keep a 6000
        a=v:ever           | PEXPIRE a 6000 XX                    | :0       |
        a=v:5000           | PEXPIRE a 6000 GT                    | :1       | keep a 6000
        a=v:5000           | PEXPIRE a 4000 gt                    | :0       |
        a=v:ever           | PEXPIRE a 6000 GT                    | :0       |
        a=v:5000           | PEXPIRE a 6000 LT                    | :0       |
        a=v:5000           | EXPIRE a 4 LT                        | :1       | keep a 4000
        a=v:ever           | PEXPIRE a 6000 LT                    | :1       | keep a 6000
        a=v:ever           | PEXPIRE a 6000 XX LT                 | :0       |
        a=v:5000           | PEXPIRE a 0 GT                       | :0       |
        a=v:5000           | PERSIST a                            | :1       | keep a ever
        a=v:ever           | PERSIST a                            | :0       |
        a                  | SET a v NX PX 10; PEXPIRE a 20; PTTL a | :20    | take a=v 20
        a                  | SET a v NX; DEL a; GET a             | $-1      |
        a=v                | DEL a; GET a                         | $-1      | release a";
    for case in cases.trim().lines() {
        let columns: Vec<_> = case.split('|').map(str::trim).collect();
        let (reply, changes) = run(columns[0], columns[1]);
        assert_eq!([&reply, &changes], [columns[2], columns[3]], "{case}");
    }
}

#[test]
fn run_rejects_wrong_arguments() {
    for (lock, command, words) in [
        ("a", "GET", "wrong number of arguments for 'get'"),
        ("a", "SET a v PX", "syntax error"),
        ("a", "SET a v NX XX", "syntax error"),
        ("a", "SET a v PX 0", "invalid expire time"),
        ("a", "SET a v PX 1.5", "not an integer"),
        ("a=v", "PEXPIRE a 99999999999999999", "out of range"),
        ("a", "SET a v NX IFEQ v", "syntax error"),
        ("a", "SET a v EX 5 PXAT 5", "syntax error"),
        ("a", "SET a v PXAT -5", "invalid expire time"),
        ("a", "EXPIRE a 1 NEVER", "Unsupported option NEVER"),
        ("a", "EXPIRE a 1 NX GT", "not compatible"),
        ("a", "EXPIRE a 1 GT LT", "not compatible"),
        ("a", "DELEX a IFDEQ 0", "supports IFEQ and IFNE"),
        ("a", "DELEX a IFEQ", "wrong number"),
        ("a", "GET b", "not in its KEYS"),
        ("a", "LPUSH a 1", "for locks"),
        ("a=v", "SET a w", "would take it from its holder"),
        ("a!=v", "DEL a", "force-release"),
        ("a!=v", "PEXPIRE a 5", "force-release"),
        ("a!=v", "PEXPIRE a 0", "force-release"),
        ("a!=v", "SET a v PX 5", "force-release"),
    ] {
        let (reply, changes) = run(lock, command);
        let is_named = reply.starts_with("-ERR") && reply.contains(words);
        assert!(is_named, "{command}: {reply}");
        assert_eq!(changes, "", "{command}");
    }
    let (reply, _) = run("a=v", "DEL a; SET a w NX");
    assert!(reply.contains("released and taken"), "{reply}");
}

#[test]
fn encode_accepts_any_bytes() {
    for value in [
        &b"\x80\x05K\x01."[..],
        b"base64:AA==",
        b"",
        "grün".as_bytes(),
    ] {
        assert_eq!(decode(&encode(value).unwrap()), value);
    }
    assert_eq!(encode(b"\xff").unwrap().as_str(), "base64:/w==");
}

#[test]
fn must_expire_rejects_locks_without_a_timeout() {
    let seen = [lock("a")];
    let limits = TtlLimits {
        must_expire: true,
        max_ms: None,
    };
    let mut keys = keys_for(&seen, &[], limits);
    let mut run = |name, words: &str| {
        let words: Vec<_> = words.split(' ').map(|it| it.as_bytes().to_vec()).collect();
        keys.run(name, &words)
    };
    for command in ["a v NX", "a v KEEPTTL"] {
        let reply = run("SET", command);
        assert!(
            matches!(&reply, Reply::Error(error) if error.contains("--redis-must-expire")),
            "{command}: {reply:?}"
        );
    }
    assert_eq!(run("SET", "a v NX PX 5"), Reply::ok());
    assert!(matches!(run("PERSIST", "a"), Reply::Error(_)));
}

#[test]
fn run_accepts_times_as_dates() {
    let in_a_minute_ms = unix_ms() + 60_000;
    let in_a_minute = in_a_minute_ms / 1_000 + 1;
    for (lock, command) in [
        ("a", format!("SET a v NX PXAT {in_a_minute_ms}")),
        ("a", format!("SET a v EXAT {in_a_minute}")),
        ("a=v", format!("PEXPIREAT a {in_a_minute_ms}")),
        ("a=v", format!("EXPIREAT a {in_a_minute}")),
    ] {
        let (_, change) = run(lock, &command);
        let ttl_ms = change.rsplit(' ').next().unwrap().parse().unwrap();
        assert!((50_000..=61_000).contains(&ttl_ms), "{command}: {change}");
    }
}

#[test]
fn run_gives_a_repeated_command_its_unanswered_lock() {
    let again = |lease, commands: &str| run_again("a=v b=v", &[LeaseId([lease; 16])], commands);
    for obtain in ["SET a v NX PX 5000", "SET a v PX 5000"] {
        let expected = ("+OK".to_owned(), "keep a 5000".to_owned());
        let obtained = again(1, &format!("EXISTS a; {obtain}"));
        assert_eq!(obtained, expected, "{obtain}");
    }
    assert_eq!(again(1, "EXISTS a b").0, ":0");
    let refused = ("$-1".to_owned(), String::new());
    assert_eq!(again(2, "SET a v NX PX 5000"), refused);
    let (reply, changes) = again(1, "SET a w NX");
    assert!(reply.starts_with("-ERR") && changes.is_empty(), "{reply}");
}

#[test]
fn run_with_undoes_changes_only_after_a_refusal() {
    let seen = [lock("a=v"), lock("b=v")];
    let mut keys = Keys::new(&seen, &[], TtlLimits::default());
    let only = |at: usize| BTreeMap::from([(seen[at].lock.clone(), at)]);
    let key = |name: &str| name.as_bytes().to_vec();
    let reply = keys.run_with(only(0), |keys| {
        assert_eq!(keys.run("DEL", &[key("a")]), Reply::Integer(1));
        Ok(keys.run("GET", &[]))
    });
    assert!(matches!(&reply, Reply::Error(error) if error.contains("wrong number")));
    let reply = keys.run_with(only(1), |keys| {
        assert_eq!(keys.run("DEL", &[key("b")]), Reply::Integer(1));
        keys.run("GET", &[key("a")]);
        Ok(Reply::ok())
    });
    assert!(matches!(&reply, Reply::Error(error) if error.contains("not in its KEYS")));
    assert_eq!(keys.changes, [Some(LockChange::Release), None]);
}

#[test]
fn run_rejects_ttls_above_the_limit() {
    let limits = TtlLimits {
        must_expire: false,
        max_ms: Some(5_000),
    };
    for (held, command, is_accepted) in [
        ("a", "SET a v NX PX 5000", true),
        ("a", "SET a v NX PX 5001", false),
        ("a", "SETNX a v", false),
        ("a", "SETEX a 6 v", false),
        ("a=v", "PEXPIRE a 5000", true),
        ("a=v", "EXPIRE a 6", false),
        ("a=v", "PERSIST a", false),
        ("a=v:ever", "DEL a", true),
    ] {
        let seen = [lock(held)];
        let mut keys = keys_for(&seen, &[], limits);
        let (name, words) = command.split_once(' ').unwrap();
        let reply = keys.run(name, &words.split(' ').map(Vec::from).collect_vec());
        let is_rejected = matches!(&reply, Reply::Error(why) if why.contains("within 5000 ms"));
        assert_eq!(is_rejected, !is_accepted, "{command}: {reply:?}");
        assert_eq!(keys.changes[0].is_some(), is_accepted, "{command}");
    }
}
