//! Tests the formats that later builds must still read: commands in logs, and states in snapshots. The expected bytes
//! here never change. For a new format, add new bytes and keep the old bytes.

use data_encoding::HEXLOWER;
use lock_model::{Command, ModelVersion, StoredCommand};

use crate::checked::encode;
use crate::commands::{Words, command};
use crate::scripts::Runner;

/// Every command, in the order of the variants, and its encoding. `07x16` means the byte 07, repeated 16 times.
const COMMANDS: &str = "
    bootstrap cluster=7 floor=100 version=3 | 00 07x16 64 SETTINGS 03
    tick | 01
    open A ttl=5000 owner=alice k:v | 02 41x16 8827 05616c696365 01016b0176
    acquire A job as=r1 body=187 ttl=5000 owner=alice wait=300 value=here \
        | 03 41x16 027231 bbx16 01036a6f6200 018827 05616c696365 ac02 010468657265 00
    acquire A a b:shared c:2/5 as=r1 body=187 ttl=5000 owner=alice value=here delay=1000 \
        | 03 41x16 027231 bbx16 03 016100 016201 0163020205 018827 05616c696365 00 010468657265 e807
    renew A B | 04 02 41x16 42x16
    release A 101 | 05 41x16 0165
    cancel A r1 | 06 41x16 027231
    revoke A | 07 41x16
    update A 101 value=here | 08 41x16 65 010468657265
    force-release job 101 A now | 09 036a6f62 65 41x16 01
    revoke-by-id A | 0a 41x16 00
    settings | 0b SETTINGS
    model-version 3 | 0c 03
    restore-cluster cluster=7 floor=100 hold=1000 | 0d 07x16 64 e807
    acquire A job as=r1 body=187 ttl=5000 owner=alice wait=300 value=here by=ci hold=1000 \
        | 0e 41x16 027231 bbx16 01036a6f6200 018827 05616c696365 ac02 010468657265 00 01026369 e807
    open A ttl=5000 owner=alice by=ci | 0f 026369 41x16 8827 05616c696365 00
    cancel A r1 by=ci | 10 026369 41x16 027231
    end-delay free | 11 0466726565
    quota | 12 c8d007 a0c21e a08d06
    change w free grant A v never + x 7@70 release + y 8@70 ttl 9 + z free owner=alice by=ci \
        | 13 01026369 05616c696365 04 0177 00 0100 41x16 00 0176 0178 010746 0101 0179 010846 01020109 017a 00 00
    quota locks_max=7 | 14 c8d007 a0c21e a08d06 07
    token-add ops 1 admin | 15 00 036f7073 01x32 02 00
    token-add ci 2 lock jobs/ | 15 00 026369 02x32 01 01056a6f62732f
    token-rotate ci 3 overlap=1000 | 15 01 026369 03x32 e807
    token-remove other | 15 02 056f74686572
    end-restore-hold | 16
    deliveries ended A r1 300.2 + B r2 4.0 | 17 02 41x16 027231 ac02 02 42x16 027232 04 00 00
    deliveries abandoned | 17 00 01
    deliveries lost | 17 00 02
    deliveries withdrawn | 17 00 03
    acquire A job as=r1 body=187 ttl=5000 owner=alice wait=300 value=here by=ci hold=1000 at=7 \
        | 18 07 41x16 027231 bbx16 01036a6f6200 018827 05616c696365 ac02 010468657265 00 01026369 e807
    token-lead 300 | 19 ac02
    raise-tokens 300 | 1a ac02
    acquire A job as=r1 body=187 ttl=5000 owner=alice wait=300 value=here by=ci hold=1000 at=7 needs=one \
        | 1b 07 41x16 027231 bbx16 01036a6f6200 018827 05616c696365 ac02 010468657265 00 01026369 e807
    revoke A since=300.2@70 | 1c ac02 02 46 07 41x16
    start A job as=r1 body=187 by=ci hold=1000 at=7 once=v1 attempts=5 retry=1 date=300 \
        | 1d 07 41x16 027231 bbx16 01036a6f6200 00 00 00 00 00 01026369 e807 01 027631 05 01 ac02
    finish A job 101 failed no date=300 | 1e 036a6f62 41x16 65 01 01026e6f ac02
    forget job v1 | 1f 036a6f62 01027631
    date 300 | 20 ac02
    start A job as=r1 body=187 by=ci hold=1000 at=7 once=v1 attempts=5 retry=1 date=300 due=9 this=4 next=8 \
        | 21 07 41x16 027231 bbx16 01036a6f6200 00 00 00 00 00 01026369 e807 01 027631 05 01 01 09 010408 ac02
    note A job 101 no | 22 036a6f62 41x16 65 026e6f
    retire job | 23 036a6f62
    forget-all job | 24 01 036a6f62
    token-rotate ci 3 expires=300 | 25 01 026369 03x32 00 00 ac02 01 09x32 07
    revoke A repeated=1 | 26 07 41x16
    token-add pod 4 lock subject=s keys=k | 25 00 03706f64 04x32 01 00 01 0169 0161 0173 01016b
    settings run_retention_ms=3600000 | 27 SETTINGS 80dddb01
    time-zone job UTC | 28 036a6f62 03555443
    restore-date 300 | 29 ac02";

const SETTINGS: &str = "d00f80dddb01987580b89929e807904eb0ea01c0843d4090a10fc0843d904ee8078004800280208020\
                        80dddb01";

/// Expands the short notation of [`COMMANDS`] to plain hexadecimal digits.
fn written(words: &str) -> String {
    let word = |word: &str| match word.split_once('x') {
        Some((byte, times)) => byte.repeat(times.parse().unwrap()),
        None => word.replace("SETTINGS", SETTINGS),
    };
    words.split_whitespace().map(word).collect()
}

#[test]
fn encoding_of_commands_does_not_change() {
    let mut variants = 0;
    for row in COMMANDS.trim().lines() {
        let (line, expected) = row.split_once(" | ").unwrap();
        let command = command(&mut Words::of(line)).unwrap();
        let bytes = postcard::to_vec(&command).unwrap();
        assert_eq!(HEXLOWER.encode(&bytes), written(expected), "{line}");
        assert_eq!(
            postcard::from_bytes::<StoredCommand>(&bytes).unwrap(),
            command
        );
        let working: Command = postcard::from_bytes(&bytes).unwrap();
        assert_eq!(postcard::to_vec(&working).unwrap(), bytes, "{line}");
        variants = variants.max(bytes[0] + 1);
    }
    // Decoding the next variant number must fail as "unknown variant". Missing bytes would be a different error.
    let next = postcard::from_bytes::<StoredCommand>(&[variants]);
    let is_unknown = matches!(next, Err(postcard::DeserializerError::Custom(_)));
    assert!(is_unknown, "a command has no line in COMMANDS: {next:?}");
}

#[test]
fn model_version_rejects_an_unknown_number() {
    let version = postcard::from_bytes::<ModelVersion>(&[3]).unwrap();
    assert_eq!(version, ModelVersion::V3);
    assert!(postcard::from_bytes::<ModelVersion>(&[99]).is_err());
}

/// A snapshot of each format that this build writes.
const SNAPSHOTS: &str = include_str!("../snapshots.hex");

#[test]
fn encoding_of_snapshots_does_not_change() {
    let mut runner = Runner::default();
    let mut snapshot_after = |lines: &[&str]| {
        for line in lines {
            let said = runner.run(line).join("\n");
            assert!(!said.contains("refused"), "{line}: {said}");
        }
        HEXLOWER.encode(&encode(&runner.checked.table))
    };
    let written = [
        snapshot_after(&[
            "bootstrap cluster=7 floor=100 version=3",
            "now=10 open A ttl=5000 owner=alice k:v",
            "now=20 acquire A job as=r1 ttl=5000 value=here",
            "now=30 acquire B job as=r1 ttl=5000 owner=alice value=here wait=60000",
            "now=40 acquire C a b:shared c:2/5 as=r1 ttl=5000 delay=1000",
            "now=50 revoke-by-id C",
            "now=60 acquire D job as=r1 ttl=5000 wait=300 by=ci hold=1000",
            "now=70 open E ttl=5000 by=ci",
            "now=80 cancel F r1 by=ci",
            "now=90 quota",
            "now=100 change w free grant G v never owner=alice by=ci",
        ]),
        snapshot_after(&[
            "now=110 model-version 4",
            "now=120 quota locks_max=7",
            // The minimum hold of H is a delay that counts against the quota of `ci`.
            "now=130 acquire H other as=r1 ttl=5000 by=ci hold=1000",
        ]),
        snapshot_after(&[
            "now=140 model-version 6",
            "now=150 token-add ops 1 admin",
            "now=160 token-add ci 2 lock jobs/",
            "now=170 token-rotate ci 3 overlap=1000",
        ]),
        snapshot_after(&[
            "now=180 model-version 7",
            "now=190 acquire I other as=r1 ttl=5000 wait=60000",
            "now=200 acquire J other as=r1 ttl=5000 wait=60000",
            "now=210 acquire J other as=r1 ttl=5000 wait=60000",
            "now=220 deliveries ended J r1 22.0",
            "now=230 acquire K more as=r1 ttl=5000",
        ]),
        snapshot_after(&[
            "now=240 model-version 8",
            "now=250 acquire J other as=r1 ttl=5000 wait=60000 at=7",
            "now=260 acquire L long as=r1 ttl=5000 delay=9000",
            "now=270 token-lead 300",
            "now=280 acquire M long other as=r1 ttl=5000 wait=60000 at=7 needs=one",
        ]),
        snapshot_after(&[
            "now=290 model-version 9",
            "now=300 settings decided_max=1",
            "now=320 cancel E r1",
            "now=330 cancel E r2",
            "now=340 start N nightly as=r1 ttl=5000 once=v1 by=ci date=300",
            "now=350 finish N nightly 109 succeeded fine date=310",
            "now=360 start O nightly as=r1 ttl=5000 once=v2 date=320",
            "now=370 start P nightly as=r1 ttl=5000 once=v2 wait=60000 date=330",
            "now=380 acquire Q long other as=r1 ttl=5000 wait=60000 at=7 needs=one",
        ]),
        snapshot_after(&[
            "now=390 model-version 10",
            "now=400 note O nightly 110 slow",
            "now=410 start R nightly as=r1 ttl=5000 once=v3 wait=60000 date=340 due=900 this=300 next=800",
            "now=420 start S weekly as=r1 ttl=5000 date=350 due=2000",
            "now=430 retire weekly",
            "now=440 token-rotate ci 4 expires=300",
            "now=450 token-add pod 5 lock subject=s keys=k",
        ]),
        snapshot_after(&[
            "now=460 model-version 13",
            "now=470 settings run_retention_ms=3600000",
            "now=480 time-zone nightly Europe/Berlin",
            "now=490 restore-date 300",
        ]),
    ];
    let (newest, older) = written.split_last().unwrap();
    let mut stored = SNAPSHOTS.lines();
    assert!(
        older.iter().all(|it| stored.next() == Some(it.as_str())),
        "an older snapshot format has changed, but released builds use it: store new state in the newest format only"
    );
    if std::env::var_os("UPDATE_SCRIPTS").is_some() {
        std::fs::write("tests/snapshots.hex", written.join("\n")).unwrap();
        return;
    }
    assert!(
        stored.next() == Some(newest.as_str()),
        "the newest snapshot format has changed. If a released build has it, add another. Otherwise, UPDATE_SCRIPTS=1 \
         stores the new bytes"
    );
}
