//! Tests that a Rust program can tell the causes of a refusal, and the types of keys, apart.

use std::time::Duration;

use tidewater::data::consistency::{Consistency, Level};
use tidewater::data::id::Namespace;
use tidewater::data::op::{Op, RequestError, Type};
use tidewater::{ClientError, ErrorKind};

use crate::common::{Cluster, WAIT_MAX, run_test, until};

fn kind<T>(result: Result<T, ClientError>) -> Option<ErrorKind> {
    result.err().map(|error| error.kind())
}

#[test]
fn each_cause_of_a_refusal_has_its_kind() {
    run_test(Duration::from_secs(120), async {
        let cluster = Cluster::start_small(1).await;
        let client = cluster.client().await;
        let impossible = Consistency { write: Level::Count(7), ..Consistency::default() };
        assert_eq!(kind(client.with(impossible).set("k", "v").await), Some(ErrorKind::ImpossibleConsistency));

        until("sorted sets work", WAIT_MAX, async || client.add_to_sorted_set("z", [("a", 1.0)]).await.is_ok()).await;
        let oversized = vec![b'x'; (1 << 20) + 1];
        assert_eq!(kind(client.add_to_sorted_set("z", [(&oversized, 1.0)]).await), Some(ErrorKind::InvalidInput));
        assert_eq!(kind(client.get(&oversized).await), Some(ErrorKind::InvalidInput));
        assert_eq!(kind(client.in_namespace(Namespace(16)).get("k").await), Some(ErrorKind::InvalidInput));
        assert_eq!(kind(client.increment("z", 1).await), Some(ErrorKind::Other));

        let mut resp = cluster.resp(1).await;
        until("users work", WAIT_MAX, async || resp.line("ACL SETUSER reader on +@read ~*").await.starts_with("+OK"))
            .await;
        cluster.issue("reader", "client").await;
        let reader = cluster.connect_as("reader").await.unwrap();
        let denied = reader.set("k", "v").await.unwrap_err();
        assert!(matches!(denied.refusal(), Some(RequestError::Denied(_))), "{denied:?}");
        assert_eq!(denied.kind(), ErrorKind::Denied);
    });
}

#[test]
fn kind_and_scans_name_every_type() {
    run_test(Duration::from_secs(120), async {
        let cluster = Cluster::start_small(1).await;
        let (client, mut resp) = (cluster.client().await, cluster.resp(1).await);
        let writes = [
            (Type::String, "SET string v"),
            (Type::Set, "SADD set a"),
            (Type::Hash, "HSET hash f v"),
            (Type::SortedSet, "ZADD zset 1 a"),
            (Type::HyperLogLog, "PFADD hyperloglog a"),
            (Type::List, "RPUSH list a"),
            (Type::Stream, "XADD stream * f v"),
        ];
        for (_, write) in writes {
            until(write, WAIT_MAX, async || !resp.line(write).await.starts_with('-')).await;
        }
        client.request("siblings", Op::SiblingsPut { value: "v".into(), context: None }).await.unwrap();
        client.set_flag("flag", true).await.unwrap();

        let mut all: Vec<Type> = writes.map(|(of, _)| of).into_iter().chain([Type::Siblings, Type::Flag]).collect();
        all.sort();
        for of in &all {
            assert_eq!(client.kind(of.name()).await.unwrap().value, Some(*of));
            assert_eq!(client.kinds(of.name()).await.unwrap().value, [*of]);
        }
        let (mut scan, mut listed) = (client.scan(100), Vec::new());
        while let Some(page) = scan.next_page().await.unwrap() {
            assert!(page.iter().all(|(key, of)| key.bytes == of.name()), "{page:?}");
            listed.extend(page.into_iter().map(|(_, of)| of));
        }
        listed.sort();
        assert_eq!(listed, all);
    });
}
