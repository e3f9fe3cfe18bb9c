//! Tests of timeouts, failover and late replies.

use super::*;

#[tokio::test]
async fn a_burst_fails_over_from_a_dead_node() {
    let cluster = Cluster::new();
    let client = cluster.client_with(|options| {
        options.retry_burst = 1;
        options.first_try_timeout = Duration::from_millis(200);
    });
    let client = client.await.within(Duration::from_secs(3));
    cluster.set_behavior("n2", Behavior::Silent);
    let mut calls = tokio::task::JoinSet::new();
    for at in 0..300 {
        let client = client.clone();
        calls.spawn(async move { client.set(format!("k{at}"), "v").await.map(|_| ()) });
    }
    while let Some(done) = calls.join_next().await {
        done.expect("no panic").expect("two nodes are idle");
    }
}

#[tokio::test]
async fn retries_do_not_double_the_load_on_a_slow_cluster() {
    let cluster = Cluster::new();
    let client = cluster.client_with(|options| options.retry_burst = 4).await.within(Duration::from_millis(250));
    for name in NAMES {
        cluster.set_behavior(name, Behavior::RefusesAfter(Duration::from_secs(1), RequestError::WrongType));
    }
    let asked = || cluster.world(|world| world.asked.values().sum::<usize>());
    let before = asked();
    let mut calls = tokio::task::JoinSet::new();
    for at in 0..100 {
        let client = client.clone();
        calls.spawn(async move { client.get(format!("k{at}")).await.map(|_| ()) });
    }
    while let Some(done) = calls.join_next().await {
        done.expect("no panic").expect_err("no answer comes in time");
    }
    let asked = asked() - before;
    assert!(asked < 150, "{asked} questions for 100 calls");
}

#[tokio::test]
async fn short_timeouts_do_not_close_a_shared_link() {
    let cluster = Cluster::new();
    let client = cluster.client_with(|options| options.first_try_timeout = Duration::from_secs(1)).await;
    for at in 0..20 {
        client.get(format!("k{at}")).await.expect("read");
    }
    for name in NAMES {
        cluster.set_behavior(name, Behavior::RefusesAfter(Duration::from_millis(50), RequestError::WrongType));
    }
    let mut hurried = tokio::task::JoinSet::new();
    let patient = tokio::spawn({
        let client = client.clone();
        async move { client.get("a").await }
    });
    for at in 0..60 {
        let client = client.within(Duration::from_millis(3));
        hurried.spawn(async move { client.get(format!("k{at}")).await.map(|_| ()) });
    }
    while let Some(done) = hurried.join_next().await {
        done.expect("no panic").expect_err("no answer comes so soon");
    }
    let answer = patient.await.expect("no panic").expect_err("refused");
    assert!(matches!(answer, ClientError::Refused { attempts: 1, .. }), "{answer}");
}

#[tokio::test]
async fn a_call_may_take_as_long_as_it_is_given_and_no_longer() {
    let cluster = Cluster::new();
    let client = cluster.client().await;
    let started = entropy::instant();
    client
        .within(Duration::from_millis(100))
        .whereabouts("a")
        .await
        .expect_err("the simulated nodes do not report locations");
    assert!(started.elapsed() < Duration::from_secs(2), "{:?}", started.elapsed());
    // Every node has failed by now, so the next request to any of them is a probe.
    let patient = client.within(Duration::MAX);
    for name in NAMES {
        patient.status(NodeId::from_name(name)).await.expect("a status");
    }
    patient.set("a", "1").await.expect("written");

    cluster.set_behavior("n2", Behavior::Silent);
    let silent = client.within(Duration::from_millis(120)).status(NodeId::from_name("n2")).await.expect_err("silence");
    assert!(
        matches!(silent, ClientError::NoAnswer { attempts: 1, .. }),
        "there is no time for another attempt: {silent}"
    );
}

#[tokio::test]
async fn closing_ends_calls_that_have_much_time_left() {
    let cluster = Cluster::new();
    let client = cluster.client().await.within(Duration::from_secs(600));
    for name in NAMES {
        cluster.set_behavior(name, Behavior::Silent);
    }
    let waiting = tokio::spawn({
        let client = client.clone();
        async move { client.get("a").await }
    });
    tokio::time::sleep(Duration::from_millis(20)).await;
    client.close();
    let ended = tokio::time::timeout(Duration::from_secs(5), waiting).await.expect("the call ends promptly");
    ended.expect("no panic").expect_err("no node has answered");
}

#[tokio::test]
async fn two_silent_nodes_leave_time_for_the_third() {
    let cluster = Cluster::new();
    cluster.set_behavior("n1", Behavior::Silent);
    cluster.set_behavior("n3", Behavior::Silent);
    for at in 0..8 {
        // Use a new client each time, so that no call benefits from an earlier call's failures.
        let client = cluster.client_with(|options| {
            options.seeds = vec![address("n2")];
            options.first_try_timeout = Duration::from_millis(400);
        });
        client.await.within(Duration::from_secs(1)).set(format!("k{at}"), "v").await.expect("n2 answers");
    }
}

#[tokio::test]
async fn an_unavailable_quorum_fails_before_the_timeout() {
    let cluster = Cluster::new();
    let client = cluster.client().await.within(Duration::from_secs(2));
    let unavailable = RequestError::Unavailable { needed: 2, reachable: 1, missing: vec!["n2".into(), "n3".into()] };
    for name in NAMES {
        cluster.set_behavior(name, Behavior::Refuses(unavailable.clone()));
    }
    let started = entropy::instant();
    let error = client.set("a", "1").await.expect_err("unavailable");
    assert_eq!(error.refusal(), Some(&unavailable));
    assert!(started.elapsed() >= Duration::from_millis(500), "the call waits for the grace period");
    assert!(started.elapsed() < Duration::from_millis(1_900), "{:?}", started.elapsed());
}

/// The first reply is still in transit when the client retries.
#[tokio::test]
async fn a_late_reply_is_accepted_during_the_next_attempt() {
    for mutation in [false, true] {
        let cluster = Cluster::new();
        let client = cluster.client().await.within(Duration::from_millis(800));
        for name in NAMES {
            // No single attempt waits this long.
            cluster.set_behavior(name, Behavior::AnswersAfter(Duration::from_millis(400)));
        }
        let attempts = if mutation {
            client.increment("n", 1).await.map(|answer| answer.attempts)
        } else {
            client.get("a").await.map(|answer| answer.attempts)
        };
        assert!(attempts.expect("it came late") > 1);
    }
}

/// Every node is too slow for a first attempt, and the retry budget is small.
#[tokio::test]
async fn a_late_reply_is_accepted_during_the_backoff() {
    let cluster = Cluster::new();
    let client = cluster.client_with(|options| options.retry_burst = 1).await.within(Duration::from_millis(600));
    for name in NAMES {
        cluster.set_behavior(name, Behavior::AnswersAfter(Duration::from_millis(150)));
    }
    let mut calls = tokio::task::JoinSet::new();
    for _ in 0..30 {
        let client = client.clone();
        calls.spawn(async move { client.increment("n", 1).await.map(|_| ()) });
    }
    while let Some(done) = calls.join_next().await {
        done.expect("no panic").expect("the reply arrived well before the timeout");
    }
    assert_eq!(cluster.world(|world| world.counters[&Bytes::from("n")]), 30);
}

#[tokio::test]
async fn a_large_value_has_time_to_arrive_before_another_node_is_asked() {
    let cluster = Cluster::new();
    let client = cluster.client().await;
    for name in NAMES {
        cluster.set_behavior(name, Behavior::AnswersAfter(Duration::from_millis(150)));
    }
    let large = client.set("a", vec![0_u8; FRAME_BYTES_MAX / 2]).await.expect("written");
    assert_eq!(large.attempts, 1);
    let small = client.set("a", "1").await.expect("written");
    assert!(small.attempts > 1, "150 ms are more than a first try has");
}

#[tokio::test]
async fn only_a_responsive_node_gets_the_full_time_limit() {
    const FIRST_TRY: Duration = Duration::from_secs(20);
    let cluster = Cluster::new();
    let client = cluster.client_with(|options| options.first_try_timeout = FIRST_TRY).await.within(FIRST_TRY * 10);
    let asked = || cluster.world(|world| world.asked.values().sum::<usize>());
    for name in NAMES {
        cluster.set_behavior(name, Behavior::AnswersAfter(Duration::from_millis(300)));
    }
    let before = asked();
    client.get("a").await.expect("read");
    assert_eq!(asked() - before, 1, "a busy node is not abandoned");
    for name in NAMES {
        cluster.set_behavior(name, Behavior::Answers);
    }
    let all = || async {
        for at in 0..600 {
            client.get(format!("k{at}")).await.expect("read, be it elsewhere");
        }
    };
    for behavior in [Behavior::Answers, Behavior::Stuck, Behavior::Silent] {
        cluster.set_behavior("n2", behavior);
        tokio::time::timeout(FIRST_TRY, all()).await.expect("calls fail over early from unreachable or stuck nodes");
    }
}

#[tokio::test]
async fn an_earlier_error_is_reported_when_the_last_attempt_times_out() {
    let cluster = Cluster::new();
    let client = cluster.client_with(|options| options.seeds = vec![address("n1")]).await;
    let said = RequestError::Timeout { needed: 3, got: 1, missing: vec!["n2".into(), "n3".into()], mutation: false };
    cluster.set_behavior("n1", Behavior::Refuses(said.clone()));
    cluster.set_behavior("n2", Behavior::Silent);
    cluster.set_behavior("n3", Behavior::Silent);
    for _ in 0..6 {
        let error =
            client.clone().within(Duration::from_secs(1)).get("a").await.expect_err("two nodes are unreachable");
        assert_eq!(error.refusal(), Some(&said), "{error}");
    }
}
