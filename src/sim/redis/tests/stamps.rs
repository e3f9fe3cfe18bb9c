//! Transactions on two slots, between distant nodes.

use super::cluster::{Cluster, read};
use super::encode;

#[test]
fn a_hundred_clients_run_300_transactions_per_simulated_second_on_two_slots() {
    let mut cluster = Cluster::start();
    cluster.delays_us = [[15_000; 3]; 3];
    cluster.rest(2_000_000);
    let input = encode(&format!("MULTI\nINCR {}\nINCR {}\nEXEC", cluster.key_at(0), cluster.key_at(1)));
    let mut clients: Vec<_> = (0..100).map(|at| (at % 3, cluster.submit(at % 3, &input), String::new())).collect();
    let (until_us, mut done) = (cluster.now_us() + 3_000_000, 0);
    while cluster.now_us() < until_us {
        cluster.rest(2_000);
        for (node, connection, output) in &mut clients {
            output.push_str(&read(connection));
            assert!(!output.contains('-'), "{output}");
            if let Some((_, counts)) = output.split_once("*2\r\n") {
                assert_eq!(counts.lines().next(), counts.lines().nth(1));
                (*connection, *output, done) = (cluster.submit(*node, &input), String::new(), done + 1);
            }
        }
    }
    println!("{done} transactions in three seconds");
    assert!(done >= 900);
}

#[test]
fn no_write_is_visible_before_all_owners_have_the_stamp() {
    let mut cluster = Cluster::start();
    let [near, far] = [0, 1].map(|at| cluster.key_at(at));
    // The proposal arrives after 20 ms, and the stamp after 40 ms. A relay would bypass a slower link.
    cluster.delays_us[0][1] = 20_000;
    let mut writer = cluster.submit(0, &encode(&format!("MULTI\nSET {near} v\nSET {far} v\nEXEC")));
    cluster.rest(32_000);
    let mut reader = cluster.submit(2, &encode(&format!("GET {near}")));
    cluster.rest(1_000_000);
    assert_eq!(read(&mut reader), "$-1\r\n");
    assert!(read(&mut writer).ends_with("*2\r\n+OK\r\n+OK\r\n"));
}
