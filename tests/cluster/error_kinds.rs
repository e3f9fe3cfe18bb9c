//! Tests that a Rust program can tell the causes of a refusal apart.

use std::time::Duration;

use tidewater::data::consistency::{Consistency, Level};
use tidewater::data::id::Namespace;
use tidewater::data::op::RequestError;
use tidewater::devcluster::Resizer;
use tidewater::{ClientError, ErrorKind};

use crate::common::{Cluster, WAIT_MAX, run_test, until};

fn kind<T>(result: Result<T, ClientError>) -> Option<ErrorKind> {
    result.err().map(|error| error.kind())
}

#[test]
fn each_cause_of_a_refusal_has_its_kind() {
    run_test(Duration::from_secs(120), async {
        let cluster = Cluster::start_unfinalized(1).await;
        let client = cluster.client().await;
        assert_eq!(kind(client.add_to_sorted_set("z", [("a", 1.0)]).await), Some(ErrorKind::NotFinalized));
        assert_eq!(kind(client.in_namespace(Namespace(1)).set("k", "v").await), Some(ErrorKind::NotFinalized));
        for client in [client.serial(), client.session(), client.max_age(WAIT_MAX)] {
            assert_eq!(kind(client.get("k").await), Some(ErrorKind::NotFinalized));
        }
        assert!(cluster.operate("policy add --prefix a --serial").await.expect(2).err.contains("upgrade finalize"));
        let impossible = Consistency { write: Level::Count(7), ..Consistency::default() };
        assert_eq!(kind(client.with(impossible).set("k", "v").await), Some(ErrorKind::ImpossibleConsistency));

        Resizer::open(&cluster.local.data).unwrap().finalize().await.unwrap();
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

/// Nodes of earlier releases send these texts, so they must be recognised for as long as those releases are supported.
#[test]
fn the_released_texts_keep_their_kinds() {
    let denied = ["NOPERM User app has no permissions to access the 'k' key"];
    let not_finalized = [
        "DB index is out of range: databases 1 to 15 need cluster version 6; run `tidewater upgrade finalize` first",
        "sorted sets and HyperLogLogs need cluster version 6; run `tidewater upgrade finalize`",
        "transactions and scripts on a key need cluster version 6: once every node runs this release, run \
         `tidewater upgrade finalize`",
    ];
    let invalid = [
        "DB index is out of range: use 0 to 15",
        "hash field names that start with the bytes ff 00 74 77 fe 9c e1 are reserved",
        "the operation is malformed",
        "resulting score is not a number (NaN)",
        "the member has 1048577 bytes; a sorted set allows at most 1048576",
    ];
    for (wanted, texts) in [
        (ErrorKind::Denied, &denied[..]),
        (ErrorKind::NotFinalized, &not_finalized[..]),
        (ErrorKind::InvalidInput, &invalid[..]),
        (ErrorKind::ImpossibleConsistency, &["READ 4 is out of range: with 3 replicas use 1 to 3"][..]),
    ] {
        for text in texts {
            let error = RequestError::BadConsistency(text.to_string());
            assert_eq!((error.kind(), error.is_denied()), (wanted, wanted == ErrorKind::Denied), "{text}");
        }
    }
}
