//! Only the first owner stores a pop, which therefore fails. Its node puts the elements back after the cut, except those that
//! the other side has removed meanwhile.

use futures_util::future::join_all;

use super::caller::{Caller, Route};
use super::{ALL, LONGEST, STRICT, settle, sleep_ms, start, tag_without};
use crate::common::{run_test, until};

/// The commands that fill and read each kind of queue.
const LIST: [&str; 2] = ["RPUSH @ a b c", "LRANGE @ 0 -1"];
const SORTED_SET: [&str; 2] = ["ZADD @ 3 a 2 b 1 c", "ZRANGE @ 0 -1"];
const SET: [&str; 2] = ["SADD @ a b c", "SMEMBERS @"];
const LONG_LIST: [&str; 2] = ["RPUSH @ a b c d e f g h i j k l m n o p q r", "LRANGE @ 0 -1"];

/// Each case has the queue, the failed pop, the other side's command, and the elements that remain.
const CASES: [([&str; 2], &str, &str, &str); 12] = [
    (LIST, "LPOP @ 2", "LREM @ 0 a", "bc"),
    (LIST, "RPOP @ 2", "LREM @ 0 c", "ab"),
    (LIST, "LPOP @ 2", "LPOP @", "bc"),
    (LIST, "LPOP @", "LTRIM @ 0 1", "ab"),
    (LIST, "LPOP @", "PEXPIRE @ 1", ""),
    (LONG_LIST, "LPOP @ 2", "LTRIM @ 0 0", "a"),
    (LONG_LIST, "LPOP @", "DEL @", ""),
    (SORTED_SET, "ZPOPMIN @ 2", "ZREM @ c", "ab"),
    (SORTED_SET, "ZPOPMAX @ 3", "ZREMRANGEBYSCORE @ 2 3", "c"),
    (SET, "SPOP @ 3", "SREM @ a", "bc"),
    (SET, "SPOP @ 2", "DEL @", ""),
    (SET, "SPOP @ 3", "EXPIRE @ 3600", "abc"),
];

#[test]
fn a_failed_pop_puts_back_only_what_no_other_command_has_removed() {
    run_test(LONGEST, async {
        let cluster = start().await;
        let (tag, mut callers) = (tag_without(&cluster, "n4").await, Vec::new());
        for (number, ([fill, _], ..)) in CASES.iter().enumerate() {
            let mut caller = Caller::connect(&cluster, format!("{tag}{number}"), Route::alone(1, ALL)).await;
            caller.send(fill).await.unwrap();
            callers.push(caller);
        }
        cluster.operate("faults cut n1 n2,n3,n4 --one-way").await.expect(0);
        let runs = callers.iter_mut().zip(CASES).map(async |(caller, (_, pop, removal, _))| {
            assert_eq!(caller.send_by(Route::alone(1, "READ one OWNERS yes"), pop).await, None);
            caller.insist(Route::alone(2, STRICT), removal).await;
        });
        join_all(runs).await;
        cluster.operate("faults heal").await.expect(0);
        settle(&cluster).await;

        let restored = CASES.iter().filter(|(.., rest)| !rest.is_empty()).count() as u64;
        let is_recovered = async || cluster.metric(1, "blocking_restored_total").await >= restored;
        until("n1 has recovered its pops", cluster.wait_max, is_recovered).await;
        sleep_ms(2_000).await;
        for (caller, ([_, read], .., rest)) in callers.iter_mut().zip(CASES) {
            let mut elements = caller.insist(Route::alone(1, ALL), read).await;
            elements.retain(|item| item.chars().all(char::is_alphabetic));
            elements.sort();
            assert_eq!(elements.concat(), rest, "{:#?}", caller.log);
        }
    });
}
