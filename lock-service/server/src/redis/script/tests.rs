use std::collections::BTreeMap;

use super::super::protocol::Version;
use super::*;

/// Runs a script that can read and delete keys. Only the key `a` exists, with the value `mine`.
fn run(text: &str, keys: &[&str], arguments: &[&str]) -> Result<Reply, ScriptError> {
    let mut values = BTreeMap::from([(b"a".to_vec(), b"mine".to_vec())]);
    let bytes = |texts: &[&str]| -> Vec<Vec<u8>> {
        texts.iter().map(|text| text.as_bytes().to_vec()).collect()
    };
    let mut call = |words: Vec<Vec<u8>>| match words[0].as_slice() {
        b"get" => values
            .get(&words[1])
            .cloned()
            .map_or(Reply::Nil, Reply::Bulk),
        b"del" => Reply::Integer(i64::from(values.remove(&words[1]).is_some())),
        b"echo" => Reply::Bulk(words[1].clone()),
        _ => Reply::Error("ERR no such command".to_owned()),
    };
    Script::parse(text)?.run(&bytes(keys), &bytes(arguments), &mut 0, &mut call)
}

#[track_caller]
fn fails(text: &str, problem: &str) {
    let error = run(text, &["a"], &[]).unwrap_err().to_string();
    assert!(error.contains(problem), "{text}: {error}");
}

#[test]
fn run_deletes_a_lock_only_by_its_value() {
    let script = r#"
        -- Only the holder may release.
        local holder = redis.call("get", KEYS[1])
        if holder ~= ARGV[1] then
            return 0
        else
            return redis.call("del", KEYS[1])
        end"#;
    assert_eq!(run(script, &["a"], &["mine"]), Ok(Reply::Integer(1)));
    assert_eq!(run(script, &["a"], &["yours"]), Ok(Reply::Integer(0)));
    assert_eq!(run(script, &["b"], &["mine"]), Ok(Reply::Integer(0)));
}

/// Each line is `SCRIPT -> REPLY`. Checks that the script returns this reply, written in the Redis protocol.
#[track_caller]
fn all_return(scripts: &str) {
    for line in scripts.trim().lines() {
        let (script, expected) = line.trim().split_once(" -> ").unwrap();
        let mut reply = Vec::new();
        let returned = run(script, &["a", "b"], &["mine", "12"]).unwrap();
        returned.write(Version::Two, &mut reply);
        let reply = String::from_utf8(reply).unwrap().replace("\r\n", " ");
        assert_eq!(reply.trim_end(), expected, "{script}");
    }
}

#[test]
fn run_evaluates_expressions_like_lua() {
    all_return(
        r#"return 1 + 2 * 3 - 4 / 2 -> :5
        return (1 + 2) * 3 -> :9
        return ARGV[2] + 1 -> :13
        return -5 % 3 -> :1
        return #KEYS * 10 + #'abc' -> :23
        return 3.9 -> :3
        return tonumber('0x10') + tonumber(' 5 ') -> :21
        return not nil and 1 or 2 -> :1
        return false or nil == nil and 7 -> :7
        local a, b = 1 return b == nil and a -> :1
        return redis.call('get', 'none') == false and 4 -> :4
        return ('1' == 1) and 1 or 2 -> :2
        return 'b' > 'a' and 1 ~= 2 and 5 -> :5
        return 'a' .. 1 .. 2.5 -> $5 a12.5
        return (0.1 + 0.2) .. '' -> $3 0.3
        return 100 / 3 .. '' -> $15 33.333333333333
        return 1 / 1e5 .. '' -> $5 1e-05
        return 1882437372084225 .. '' -> $16 1882437372084225
        return redis.call('echo', 0.1 + 0.2) -> $19 0.30000000000000004
        return redis.call('echo', 0.1) -> $3 0.1
        return redis.call('echo', ARGV[2] + 0) -> $2 12
        return {1, 'a', nil, 3} -> *2 :1 $1 a
        return {redis.call('echo', unpack(KEYS))} -> *1 $1 a
        return redis.status_reply('OK') -> +OK
        return redis.pcall('nonsense').err -> $19 ERR no such command
        --[[ nothing ]] -> $-1"#,
    );
}

#[test]
fn functions_use_all_their_arguments_and_results() {
    all_return(
        "return {unpack(KEYS, 2)} -> *1 $1 b
        return redis.call('del', unpack(KEYS, 2)) -> :0
        return {unpack(KEYS), 1} -> *2 $1 a :1
        return {(unpack(KEYS))} -> *1 $1 a
        return unpack(KEYS) -> $1 a
        return #{1, redis.log(redis.LOG_DEBUG, 'x')} -> :1
        return tonumber('10', 16) -> :16
        return redis.error_reply('busy') -> -ERR busy
        return redis.pcall('get', {}).err -> $37 ERR commands take strings and numbers",
    );
    fails("local type = 1 return type(2)", "a function is needed");
}

#[test]
fn tables_have_holes_and_an_identity() {
    all_return(
        "local n = 0 for i, v in ipairs({1, nil, 3}) do n = n + v end return n -> :1
        local n = 0 for i, v in pairs({1, nil, 3}) do n = n + v end return n -> :4
        return {#{1, nil, 3}, #{1, nil, 3, nil}, #{nil}} -> *3 :3 :1 :0
        local a = {} local b = a return {a == b, a == {}} -> *2 :1 $-1
        return redis.pcall('get', 'a').err == nil -> :1
        return {err = 'BUSY now'} -> -BUSY now",
    );
}

#[test]
fn is_refusal_tells_our_limits_from_errors_of_lua() {
    for (script, is_refusal) in [
        ("return math.floor(1)", true),
        ("return tostring({})", true),
        ("return 1 / 0", true),
        ("while true do end", true),
        ("return unknown", false),
        ("return {} + 1", false),
        ("KEYS = 1", false),
        ("error('no')", false),
    ] {
        let error = run(script, &[], &[]).unwrap_err();
        assert_eq!(error.is_refusal(), is_refusal, "{script}: {error}");
    }
}

#[test]
fn loops_and_blocks_have_variables_of_their_own() {
    all_return(
        "local sum = 0 for i = 1, 4 do sum = sum + i end return sum -> :10
        for i = 3, 1, -1 do if i == 2 then return i end end -> :2
        local n = 0 while true do n = n + 1 if n > 4 then break end end return n -> :5
        local a = 1 do local a = 2 end return a -> :1
        for i, key in ipairs(KEYS) do if redis.call('get', key) ~= ARGV[1] then return i end end -> :2",
    );
    fails("do local a = 2 end return a", "`a` is not declared");
    fails("a = 1", "not declared");
}

#[test]
fn run_stops_scripts_that_do_not_end() {
    for endless in [
        "while true do end",
        "while true do local a, a, a, a, a, a, a, a, a, a, a, a end",
        "for i = 1, 1e15 do end",
        "for i = 1, 2, 0.000000000001 do end",
        "local s = 'aaaaaaaaaaaaaaaa' while true do s = s .. s end",
        "local s = {1, 2} while true do s = {s, s} end",
        "local s = {} while true do s = {s} end",
        "local s = {} while true do s = {ok = s} end",
        "while true do unpack(KEYS, 1, 5000) end",
    ] {
        fails(endless, "too long");
    }
}

#[test]
fn parse_limits_the_depth_of_a_script() {
    let deep = "(".repeat(500);
    fails(&format!("return {deep}"), "too deeply");
    fails(&format!("return {}1", "not ".repeat(500)), "too deeply");
    fails(&"if 1 then ".repeat(500), "too deeply");
    // The deepest tree that the limits allow.
    let row = " and 1".repeat(998);
    all_return(&format!("return 1{row} -> :1"));
    for row in ["+ 1", ".a", "[1]", " and 1"] {
        let script = format!("return KEYS{}", row.repeat(5_000));
        fails(&script, "more than 2000 words and symbols");
    }
}

#[test]
fn errors_of_a_script_name_the_line() {
    fails(
        "\n\nreturn 1 +",
        "line 3 of the script: the end where a name is expected",
    );
    fails("local function f() end", "`function`");
    fails("return string.format('x')", "`string` is not supported");
    fails("return 'a", "line 1");
    fails("return 1 2", "the end of the block");
    fails("return $", "`$`");
    fails("return 1 < 'a'", "cannot compare number with string");
    fails("return redis.call('nonsense')", "no such command");
    fails("return redis.call({})", "strings and numbers");
}
