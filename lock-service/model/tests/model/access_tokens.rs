//! Tests the limits of access tokens.

use lock_model::*;

use crate::checked::next_entry;
use crate::commands::{Words, command};

fn hash(number: u32) -> TokenHash {
    let mut hash = [0; 32];
    hash[..4].copy_from_slice(&number.to_be_bytes());
    TokenHash(hash)
}

#[test]
fn change_tokens_enforces_its_limits() {
    let mut table = LockTable::new();
    let mut apply =
        |command: StoredCommand| table.apply(next_entry(&table, 0), &command.into()).response;
    apply(command(&mut Words::of("bootstrap")).unwrap());
    let mut change = |change| apply(StoredCommand::ChangeTokens(change));
    let changed = Response::TokensChanged { repeated: false };
    let refused = |refusal| Response::Refused(Refusal::Tokens(refusal));
    let name = |number: u32| Principal::new(number.to_string()).unwrap();
    let add = |number, prefixes| TokenChange::Add {
        name: name(number),
        hash: hash(number),
        role: Role::Admin,
        prefixes: vec![LockName::new("jobs/").unwrap(); prefixes],
    };
    let too_many_prefixes = TokenRefusal::TooManyPrefixes { given: 65, max: 64 };
    assert_eq!(change(add(0, 65)), refused(too_many_prefixes));
    for number in 0..100_000 {
        let prefixes = if number == 1 { 64 } else { 0 };
        assert_eq!(change(add(number, prefixes)), changed);
    }
    let too_many = TokenRefusal::TooMany { max: 100_000 };
    assert_eq!(change(add(100_000, 0)), refused(too_many));

    let rotate = |number, overlap_ms| TokenChange::Rotate {
        name: name(7),
        hash: hash(number),
        overlap_ms,
    };
    let max_ms = 30 * 24 * 3_600_000;
    let given_ms = max_ms + 1;
    let too_long = TokenRefusal::OverlapTooLong { given_ms, max_ms };
    assert_eq!(change(rotate(200_000, given_ms)), refused(too_long));
    for number in 200_000..200_008 {
        assert_eq!(change(rotate(number, max_ms)), changed);
    }
    let too_many_old = TokenRefusal::TooManyOld {
        name: name(7),
        max: 8,
    };
    assert_eq!(change(rotate(200_008, 1_000)), refused(too_many_old));
    assert_eq!(change(rotate(200_008, 0)), changed);
    let token = table.access_tokens().get(&name(7)).unwrap();
    assert_eq!(token.hashes().count(), 1);
}
