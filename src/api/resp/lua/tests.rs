//! Tests the sandbox, its libraries and its limits, with a command handler that echoes its arguments.

use std::sync::Arc;
use std::sync::mpsc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};

use super::time_slices::{Size, TimeSlice};
use super::{Failure, Job, Meter, TimeSlices, check, digest, run};
use crate::api::resp::limits::memory::{Account, ClientMemory};
use crate::api::resp::protocol::frame::{Frame, Version};

const MEMORY_BYTES: usize = 8 << 20;

/// Returns a client memory budget that has one time slice for scripts.
fn budget() -> Arc<ClientMemory> {
    Arc::new(ClientMemory::new(2 * MEMORY_BYTES))
}

fn job(source: &str) -> Job {
    job_on(source, &budget(), &Arc::default())
}

fn job_on(source: &str, memory: &Arc<ClientMemory>, slices: &Arc<TimeSlices>) -> Job {
    Job {
        id: digest(source.as_bytes()),
        pool: Arc::default(),
        source: Bytes::copy_from_slice(source.as_bytes()),
        keys: vec!["key".into()],
        arguments: vec!["one".into(), "2".into()],
        meter: Arc::new(Meter::new(MEMORY_BYTES, memory.clone(), slices.clone())),
    }
}

fn echo(arguments: Vec<Bytes>) -> Option<Frame> {
    match &arguments[0][..] {
        b"fail" => Some(Frame::error("WRONGTYPE wrong")),
        b"ok" => Some(Frame::OK),
        b"null" => Some(Frame::Null),
        b"stop" => None,
        _ => Some(Frame::Array(Frame::bulks(arguments))),
    }
}

/// Returns a script's reply in RESP2, with spaces for line ends.
fn reply(source: &str) -> String {
    reply_in(Version::Two, source)
}

fn reply_in(version: Version, source: &str) -> String {
    let mut out = BytesMut::new();
    run(&job(source), echo).unwrap_or_else(|failure| panic!("{source}: {failure:?}")).encode(version, &mut out);
    String::from_utf8_lossy(&out).replace("\r\n", " ").trim_end().to_string()
}

fn raised(source: &str) -> String {
    match run(&job(source), echo) {
        Err(Failure::Raised(text)) => text,
        other => panic!("{source}: {other:?}"),
    }
}

#[test]
fn values_are_converted_as_in_redis() {
    for (source, expected) in [
        ("return 3.9", ":3"),
        ("return {redis.REDIS_VERSION, redis.REDIS_VERSION_NUM == 0x070204}", "*2 $5 7.2.4 :1"),
        ("return {KEYS[1], ARGV[2], true, false, {}, nil, 1}", "*5 $3 key $1 2 :1 $-1 *0"),
        ("return", "$-1"),
        ("#!lua\nreturn redis.call('ok')", "+OK"),
        ("return redis.call('null') == false", ":1"),
        ("return redis.call('echo', 2^53, 0.1)", "*3 $4 echo $16 9007199254740992 $3 0.1"),
        ("return #redis.call('echo', string.byte(string.rep('x', 7000), 1, -1))", ":7001"),
        ("return redis.pcall('fail')", "-WRONGTYPE wrong"),
        ("return redis.pcall('echo', {})", "-ERR Lua redis lib command arguments must be strings or integers"),
        ("return {pcall(redis.call, 'fail')}", "*2 $-1 $15 WRONGTYPE wrong"),
        ("return {xpcall(function() error('x', 0) end, string.upper)}", "*2 $-1 $1 X"),
        ("return redis.status_reply('two\\r\\nlines')", "+two  lines"),
        ("return redis.error_reply('LIMIT reached')", "-LIMIT reached"),
        ("return redis.sha1hex('')", "$40 da39a3ee5e6b4b0d3255bfef95601890afd80709"),
        (
            "local t = {3, 1} table.insert(t, 2) table.insert(t, 1, 9) table.sort(t) table.remove(t) return t",
            "*3 :1 :2 :3",
        ),
    ] {
        assert_eq!(reply(source), expected, "{source}");
    }
    assert_eq!(digest(b"return 1")[..2], [0xe0, 0xe1]);
}

#[test]
fn typed_tables_are_converted_in_both_protocols() {
    for (table, two, three) in [
        ("{double = 3.5}", "$3 3.5", ",3.5"),
        ("{{double = 2}, {double = -1/0}, {double = 0/0}}", "*3 $1 2 $4 -inf $3 nan", "*3 ,2 ,-inf ,nan"),
        ("{map = {a = {set = {b = false}}}}", "*2 $1 a *1 $1 b", "%1 $1 a ~1 $1 b"),
        ("{big_number = '123'}", "$3 123", "$3 123"),
        ("{verbatim_string = {format = 'txt', string = 'hi'}}", "$2 hi", "=6 txt:hi"),
        ("{7, double = '1', map = 1, set = 1, big_number = 1, verbatim_string = {}}", "*1 :7", "*1 :7"),
    ] {
        let replies = [Version::Two, Version::Three].map(|version| reply_in(version, &format!("return {table}")));
        assert_eq!(replies, [two, three], "{table}");
    }
    assert!(raised("local t = {} t.map = t return t").contains("levels of tables"));
    assert!(raised("local t = {set = {}} t.set[t] = true return t").contains("levels of tables"));
}

#[test]
fn every_run_draws_other_numbers_unless_it_sets_a_seed() {
    let draws = "return math.random() .. ' ' .. math.random()";
    assert_eq!(reply("math.randomseed(0) return tostring(math.random())"), "$16 0.17082803611217");
    assert_ne!(reply(draws), reply(draws));
    let seeded = |seed: &str| reply(&format!("math.randomseed({seed}) {draws}"));
    assert_eq!(seeded("7"), seeded("'7.5'"));
    assert_ne!(seeded("7"), seeded("8"));
    let extremes = "math.randomseed(1) local a, b = {}, {} \
                    for i = 1, 200 do a[i], b[i] = math.random(3), math.random(-2, 2) end \
                    return {math.min(unpack(a)), math.max(unpack(a)), math.min(unpack(b)), math.max(unpack(b))}";
    assert_eq!(reply(extremes), "*4 :1 :3 :-2 :2");
    assert_eq!(raised("math.random(0)"), "ERR bad argument #1 to 'random' (interval is empty)");
    assert!(raised("math.random(1, 2, 3)").contains("wrong number of arguments"));
}

#[test]
fn errors_name_their_cause() {
    assert_eq!(raised("redis.call('fail')"), "WRONGTYPE wrong");
    assert_eq!(raised("\nerror('boom')"), "ERR user_script:2: boom");
    assert_eq!(raised("x = 1"), "ERR user_script:1: Attempt to modify a readonly table");
    assert_eq!(raised("string.find('a', '[a')"), "ERR malformed pattern (missing ']')");
    assert!(raised("local t = {} t[1] = t return t").contains("levels of tables"));
    assert!(raised("local function f() return 1 + f() end f()").contains("stack overflow"));
    assert!(
        matches!(check(b"return +", &job("").meter), Err(Failure::Syntax(text)) if text.starts_with("user_script:1:"))
    );
    assert_eq!(check(b"\x1bLuaQ", &job("").meter), Err(Failure::Syntax("bytecode is not accepted".into())));
    assert_eq!(check(b"while true do end", &job("").meter), Ok(()));
}

#[test]
fn a_script_reaches_nothing_outside_the_interpreter() {
    let names = "io os debug package require dofile loadfile load loadstring getfenv setfenv newproxy coroutine print";
    for name in names.split(' ') {
        assert!(raised(&format!("return {name}")).contains(&format!("nonexistent global variable '{name}'")));
    }
    assert_eq!(reply("return string.dump == nil and ('').gfind == nil"), ":1");
}

#[test]
fn an_interpreter_is_reused_unless_its_run_has_changed_it() {
    for (source, is_reused) in [
        ("KEYS[1], ARGV.x = 1, 2 math.randomseed(1) return cmsgpack.pack(bit.tobit(1), struct.size('i'))", true),
        ("local a, b = select, ipairs select, ipairs = error, error local _ = bit select, ipairs = a, b", true),
        ("redis.call('fail')", true),
        ("local s = string.rep('x', 2^21)", true),
        ("string.left = 1", false),
        ("math.pi = nil", false),
        ("redis.call = redis.pcall", false),
        ("cjson.null = false", false),
        ("bit.band = nil", false),
        ("rawset(_G, 'left', false)", false),
        ("next, rawget, rawequal, getmetatable = type, type, type, type", false),
        ("setmetatable(table, {})", false),
        ("setmetatable(math, {__metatable = false})", false),
        ("getmetatable('').__add = type", false),
        ("table.insert(string, 1) error('after the change')", false),
        ("pcall(redis.call, 'stop')", false),
    ] {
        let first = job(source);
        drop(run(&first, echo));
        let kept = first.pool.take();
        assert_eq!(kept.is_some(), is_reused, "{source}");
        kept.into_iter().for_each(|interpreter| first.pool.keep(interpreter));
        let second = Job { pool: first.pool, ..job("return redis.call(KEYS[1], ARGV.x or bit.band(3, 6))") };
        assert_eq!(run(&second, echo), Ok(Frame::Array(Frame::bulks(vec!["key".into(), "2".into()]))), "{source}");
    }
}

#[test]
fn a_reused_interpreter_draws_other_numbers() {
    let seeded = job("local first = math.random(2^30) math.randomseed(1) return first");
    let draws: Vec<_> = (0..4).map(|_| run(&seeded, echo).unwrap()).collect();
    assert!(draws[1] != draws[2] || draws[2] != draws[3], "{draws:?}");
}

/// Compares the sandbox's pattern matcher with Lua's own C matcher, run in an interpreter without the sandbox.
#[test]
fn patterns_behave_like_luas_own() {
    let source = r#"
        local texts = {"", "abc", "hello world 42", "f(a(b)c) x", "a.b-c]d^", "  key = value  ", "aaab", "THE (q) fox"}
        local patterns = {"", "^", "$", "a*", "a-b", "a+", "a?b", "%w+", "(%w+) (%w+)", "^%s*(.-)%s*$", "%b()", "[]^]",
            "[^%s]+", "[a-c-]", "()b()", "(a)%1", "%f[%a]%a+", "%d%d", "%.", "((a)(.))", "%U", "^a", "b$", "a$b", "."}
        local out = {}
        local function add(...)
            for at = 1, select('#', ...) do out[#out + 1] = tostring((select(at, ...))) end
            out[#out + 1] = "\n"
        end
        for _, text in ipairs(texts) do
            for _, pattern in ipairs(patterns) do
                add(text, pattern, text:find(pattern))
                add(text:find(pattern, -3))
                add(text:find(pattern, 99))
                add(text:find(pattern, 2, true))
                add(text:match(pattern, 2))
                add(text:gsub(pattern, "<%0%1%%>"))
                add(text:gsub(pattern, {a = "A", abc = false}, 2))
                add(text:gsub(pattern, function(...) return select('#', ...) end))
                for first, second in text:gmatch(pattern) do add(first, second) end
            end
        end
        return table.concat(out, "|")"#;
    let expected: String = mlua::Lua::new().load(source).eval().expect("valid Lua");
    let Ok(Frame::Bulk(actual)) = run(&job(source), echo) else { panic!("{:?}", run(&job(source), echo)) };
    let actual = String::from_utf8_lossy(&actual);
    actual.lines().zip(expected.lines()).for_each(|(actual, expected)| assert_eq!(actual, expected));
    assert_eq!(actual.len(), expected.len());
}

#[test]
fn cjson_encodes_and_decodes() {
    let json = r#"{"a":[1,2.5,null,true,"x\/\n\u0001é",{}]}"#;
    assert_eq!(reply(&format!("return cjson.encode(cjson.decode([==[{json}]==]))")), format!("${} {json}", json.len()));
    assert_eq!(reply("return cjson.decode('[null]')[1] == cjson.null"), ":1");
    assert_eq!(reply("return cjson.encode({[3] = 1})"), "$13 [null,null,1]");
    for (source, cause) in [
        ("cjson.decode('{')", "invalid JSON"),
        ("cjson.decode(string.rep('[', 1000))", "invalid JSON"),
        ("cjson.encode({[1000] = 1})", "sparse"),
        ("cjson.encode(1/0)", "NaN or Inf"),
        ("cjson.encode(type)", "type not supported"),
        ("local t = {} t.t = t cjson.encode(t)", "nesting"),
    ] {
        assert!(raised(source).contains(cause), "{source}");
    }
}

/// The expected texts are those of Redis 7.
#[test]
fn the_binary_libraries_behave_as_in_redis() {
    let hex = "local function hex(s) return (s:gsub('.', function(c) return bit.tohex(c:byte(), 2) end)) end";
    for (values, expected) in [
        ("bit.tobit(2^32 + 1.5), bit.band(-1, 0xff, '15'), bit.bxor(1), bit.bnot(0)", "2 15 1 -1"),
        ("bit.lshift(1, 63), bit.rshift(-1, 28), bit.arshift(-256, 4), bit.ror(1, 31)", "-2147483648 15 -16 2"),
        ("bit.tohex(bit.bswap(0xab)), bit.tohex(255, -3)", "ab000000 0FF"),
        ("hex(cmsgpack.pack(200, -33, 1.5, 0.1, nil, 'a'))", "ccc8d0dfca3fc00000cb3fb999999999999ac0a161"),
        ("hex(cmsgpack.pack({}, {true}, {[2] = 1}))", "9091c3810201"),
        ("cmsgpack.unpack(cmsgpack.pack({a = {-2^40}})).a[1], cmsgpack.unpack('12')", "-1099511627776 49 50"),
        ("cmsgpack.unpack_one('123', 1), cmsgpack.unpack_limit('123', 5, 1)", "2 -1 50 51"),
        ("hex(struct.pack('>hI3<fsc2', -2, 1, 1, 'a', 'bcd'))", "fffe0000010000803f61006263"),
        ("struct.size('!4bxd'), struct.unpack('>i3Bc0d', struct.pack('>i3Bc0d', -5, 2, 'ab', 0.1))", "12 -5 ab 0.1 15"),
    ] {
        let source = format!("{hex} return {{ok = table.concat({{{values}}}, ' ')}}");
        assert_eq!(reply(&source), format!("+{expected}"), "{values}");
    }
    for (source, cause) in [
        ("cmsgpack.unpack(string.char(0xdd, 255, 255, 255, 255))", "Missing bytes"),
        ("cmsgpack.unpack(string.char(0xc1))", "Bad data format"),
        ("cmsgpack.unpack(string.char(0x81, 0xc0, 1))", "index is nil"),
        ("cmsgpack.unpack(string.char(0x91):rep(1000))", "levels"),
        ("cmsgpack.unpack(string.rep('1', 20000))", "too many results"),
        ("struct.unpack('i', 'abcd', 2)", "too short"),
        ("struct.pack('i99', 1)", "larger than limit"),
        ("struct.pack('i')", "number expected"),
        ("struct.size('?')", "invalid format option"),
    ] {
        assert!(raised(source).contains(cause), "{source}");
    }
}

#[test]
fn memory_is_limited_inside_and_outside_the_interpreter() {
    let shared = "local s, t = string.rep('x', 2^20), {} for i = 1, 100 do t[i] = s end";
    for source in [
        "local t = {} while true do t[#t + 1] = {} end".to_string(),
        "return string.rep('x', 2^30)".to_string(),
        "return cjson.decode('[' .. string.rep('[],', 500000) .. '1]')".to_string(),
        format!("{shared} return t"),
        format!("{shared} return {{map = t}}"),
        format!("{shared} return cjson.encode(t)"),
        format!("{shared} return cmsgpack.pack(t)"),
        format!("{shared} return struct.pack(string.rep('s', 100), unpack(t))"),
        "return cmsgpack.unpack(string.char(0x90):rep(500000))".to_string(),
        format!("{shared} return redis.call(unpack(t))"),
    ] {
        assert_eq!(run(&job(&source), echo), Err(Failure::OutOfMemory), "{source}");
    }
}

#[test]
fn only_small_scripts_run_when_others_hold_the_budget() {
    let (memory, slices) = (budget(), Arc::default());
    let mut others = Account::new(memory.clone());
    others.charge(MEMORY_BYTES);
    assert_eq!(run(&job_on("return redis.call('ok')", &memory, &slices), echo), Ok(Frame::OK));
    let shared = "local s, t = string.rep('x', 2^16), {} for i = 1, 32 do t[i] = s end";
    for source in [
        "pcall(function() local t = {} for i = 1, 1e5 do t[i] = {} end end)".to_string(),
        "local s = string.rep('x', 2^21) redis.call('ok')".to_string(),
        "pcall(cjson.decode, '[' .. string.rep('[],', 50000) .. '1]')".to_string(),
        format!("{shared} return t"),
        format!("{shared} cjson.encode(t)"),
        format!("{shared} redis.pcall(unpack(t))"),
    ] {
        assert_eq!(run(&job_on(&source, &memory, &slices), echo), Err(Failure::Overloaded), "{source}");
    }
    let large_reply = |_: Vec<Bytes>| Some(Frame::Bulk(vec![0; 2 << 20].into()));
    assert_eq!(run(&job_on("redis.call('get')", &memory, &slices), large_reply), Err(Failure::Overloaded));

    for (held, expected) in [(MEMORY_BYTES, Ok(Frame::OK)), (2 * MEMORY_BYTES, Err(Failure::Overloaded))] {
        others.charge(held);
        let writer = job_on("local s = string.rep('x', 2^21) return redis.call('ok')", &memory, &slices);
        writer.meter.record_write();
        assert_eq!(run(&writer, echo), expected);
    }
    drop(others);
    assert_eq!(memory.used(), 0);
}

#[test]
fn scripts_that_run_at_once_share_one_budget() {
    const SCRIPTS: usize = 12;
    let (memory, slices) = (budget(), Arc::default());
    // Each script either is refused, or holds its string in a call until the test drops the call's channel.
    let (report, reports) = mpsc::channel();
    std::thread::scope(|scope| {
        for _ in 0..SCRIPTS {
            let job = job_on("local s = string.rep('x', 2^21) redis.call('hold')", &memory, &slices);
            let (holding, refused) = (report.clone(), report.clone());
            let hold = move |_: Vec<Bytes>| {
                let (release, released) = mpsc::channel::<Frame>();
                holding.send(Some(release)).ok()?;
                released.recv().ok()
            };
            scope.spawn(move || {
                if run(&job, hold) == Err(Failure::Overloaded) {
                    refused.send(None).expect("the test waits");
                }
            });
        }
        let next = |_| reports.recv_timeout(Duration::from_secs(60)).expect("each script reports");
        let holders: Vec<_> = (0..SCRIPTS).filter_map(next).collect();
        assert!((1..=4).contains(&holders.len()), "{} scripts hold 2 MiB each", holders.len());
        assert!((holders.len() * (2 << 20)..=memory.limit()).contains(&memory.used()));
    });
    assert_eq!(memory.used(), 0);
}

#[test]
fn an_endless_script_passes_its_time_slice_on() {
    for body in ["while true do end", "string.find(string.rep('a', 200), string.rep('a*', 50) .. 'b')"] {
        let (memory, slices) = (budget(), Arc::default());
        let endless = job_on(&format!("redis.call('ok') {body}"), &memory, &slices);
        let other = job_on("for i = 1, 20 do redis.call('ok') end return 1", &memory, &slices);
        let meter = endless.meter.clone();
        let ((started, has_started), (ended, has_ended)) = (mpsc::channel(), mpsc::channel());
        std::thread::spawn(move || run(&endless, move |arguments| started.send(()).ok().and(echo(arguments))));
        has_started.recv().expect("the script starts");
        std::thread::spawn(move || ended.send(run(&other, echo)));
        let result = has_ended.recv_timeout(Duration::from_secs(60));
        meter.stop();
        assert_eq!(result, Ok(Ok(Frame::Integer(1))), "{body}");
    }
}

#[test]
fn no_script_outlives_its_stop_flag() {
    for body in [
        "while true do end",
        "while true do pcall(function() while true do end end) end",
        "local function spin() while true do end end while true do xpcall(spin, spin) end",
        "local function f() while true do pcall(f) end end f()",
        "string.find(string.rep('a', 200), string.rep('a*', 50) .. 'b')",
        "while true do pcall(string.gsub, string.rep('a', 200), string.rep('.-', 50) .. 'b', '') end",
        "while true do string.rep('', 2^31 - 1) pcall(table.insert, {}, -2^31, 1) pcall(unpack, {}, 0, 2^31 - 1) end",
        "local s, t = string.rep('x', 2^20), {} for i = 1, 2^17 do t[i] = s end while true do table.sort(t) end",
        "local t = {} for i = 1, 9 do t[i] = t end while true do pcall(cmsgpack.pack, t) end",
        "while true do pcall(redis.pcall, 'stop') end",
    ] {
        let job = job(&format!("redis.call('ok') {body}"));
        let meter = job.meter.clone();
        let ((started, has_started), (ended, has_ended)) = (mpsc::channel(), mpsc::channel());
        std::thread::spawn(move || ended.send(run(&job, move |arguments| started.send(()).ok().and(echo(arguments)))));
        has_started.recv().expect("the script starts");
        std::thread::sleep(Duration::from_millis(50));
        meter.stop();
        assert_eq!(has_ended.recv_timeout(Duration::from_secs(60)), Ok(Err(Failure::Stopped)), "{body}");
    }
}

#[test]
fn a_small_script_does_not_wait_for_the_time_slice_of_a_large_one() {
    let slices = Arc::<TimeSlices>::default();
    let _large = TimeSlice::take(&slices, Size::Large, 1);
    let (done, result) = mpsc::channel();
    let small = job_on("redis.call('ok') return 7", &budget(), &slices);
    std::thread::spawn(move || done.send(run(&small, echo).is_ok()));
    assert_eq!(result.recv_timeout(Duration::from_secs(60)), Ok(true));
}

/// Keys with equal hashes are traversed in an order that depends only on the order of their insertion. Stock Lua hashes
/// 28 of 200 bytes, so it gives the same order for the other 172 positions.
#[test]
fn every_byte_of_a_long_string_is_hashed() {
    let source = "
        local orders, count = {}, 0
        for position = 1, 200 do
            local keys, order = {}, ''
            for byte = 65, 90 do
                keys[('x'):rep(position - 1) .. string.char(byte) .. ('x'):rep(200 - position)] = byte
            end
            for _, byte in pairs(keys) do order = order .. string.char(byte) end
            if not orders[order] then orders[order], count = true, count + 1 end
        end
        return count";
    assert_eq!(reply(source), ":200");
}

#[test]
fn a_brief_run_stops_at_its_limits_and_cannot_catch_them() {
    let brief = |source: &str, until_us| {
        run(&Job { meter: Arc::new(Meter::brief(MEMORY_BYTES, budget(), until_us)), ..job(source) }, echo)
    };
    assert_eq!(brief("pcall(error, 'own') for i = 1, 1e4 do end return redis.call('ok')", u64::MAX), Ok(Frame::OK));
    assert_eq!(brief("return 1", 0), Err(Failure::Stopped));
    for body in [
        "for i = 1, 1e5 do end",
        "string.find(string.rep('a', 20), string.rep('a*', 5) .. 'b')",
        "string.rep('x', 2^21)",
        "cjson.decode('[' .. string.rep('[],', 30000) .. '1]')",
        "local s, t = string.rep('x', 2^16), {} for i = 1, 20 do t[i] = s end cjson.encode(t)",
    ] {
        for source in [format!("{body} return 1"), format!("return pcall(function() {body} end)")] {
            assert_eq!(brief(&source, u64::MAX), Err(Failure::Stopped), "{source}");
            assert_eq!(reply(&source), ":1");
        }
    }
}
