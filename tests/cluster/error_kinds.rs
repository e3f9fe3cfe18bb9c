//! Tests that a Rust program can tell the causes of a refusal apart.

use std::time::Duration;

use tidewater::data::consistency::{Consistency, Level};
use tidewater::data::id::Namespace;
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
        assert_eq!(kind(reader.set("k", "v").await), Some(ErrorKind::Denied));
    });
}
