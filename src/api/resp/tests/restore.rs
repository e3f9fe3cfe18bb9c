//! Tests of the memory that `RESTORE` may take.

use super::*;
use crate::api::resp::limits::memory::Account;
use crate::data::id::hash64;

/// Returns a `RESTORE` whose payload has a correct checksum and `count` entries. Only parsing finds that its last entry is invalid.
fn restore(count: usize) -> Vec<u8> {
    let records = format!(r#"{{"key":"","set":[{}null]}}"#, r#""","#.repeat(count));
    let payload = format!("TWDUMP:1:{:016x}:{records}", hash64(records.as_bytes()));
    encode(&["RESTORE".as_bytes(), "key".as_bytes(), "0".as_bytes(), payload.as_bytes()])
}

#[tokio::test]
async fn a_payload_is_parsed_only_within_the_memory_budget() {
    let node = Node::new([]);
    let options = RespOptions { memory_bytes: 32 << 20, ..Default::default() };
    let server = Arc::new(Server::new(options, 7001));
    let mut client = TestClient::on(&server, &node);
    let refusal = client.ask(restore(300_000)).await;
    assert!(refusal.starts_with("-ERR the payload has too many entries"), "{refusal}");

    let mut others = Account::new(server.memory.clone());
    others.charge(server.memory.limit());
    let refusal = client.ask(restore(1_000)).await;
    assert!(refusal.starts_with("-OVERLOADED "), "{refusal}");

    drop(others);
    let refusal = client.ask(restore(100_000)).await;
    assert!(refusal.ends_with("the payload is damaged"), "{refusal}");
    assert!(node.state().requests.is_empty());
    assert!(server.memory.used() < 8 * MIB, "a failed command releases its memory");
}
