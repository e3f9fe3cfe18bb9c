//! A Redis client for one key. In its commands, `@` stands for that key.

use std::time::Instant;

use super::sleep_ms;
use crate::common::{Cluster, Resp, WAIT_MAX};

/// The time limit of a request, which leaves room for a busy machine.
const TIMEOUT_MS: u64 = 10_000;

#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Form {
    Alone,
    Transaction,
    Script,
}

/// The way in which a command is sent.
#[derive(Clone, Copy, Debug)]
pub struct Route {
    pub node: u16,
    pub options: &'static str,
    pub form: Form,
}

impl Route {
    pub fn alone(node: u16, options: &'static str) -> Self {
        Self { node, options, form: Form::Alone }
    }
}

pub struct Caller<'a> {
    cluster: &'a Cluster,
    connection: (u16, Resp),
    pub key: String,
    pub route: Route,
    /// The commands and their replies, for the message of a failed test.
    pub log: Vec<String>,
}

impl<'a> Caller<'a> {
    pub async fn connect(cluster: &'a Cluster, key: String, route: Route) -> Self {
        Self { cluster, connection: (route.node, cluster.resp(route.node).await), key, route, log: Vec::new() }
    }

    /// Connects a second client for the same key.
    pub async fn another(&self) -> Self {
        Self::connect(self.cluster, self.key.clone(), self.route).await
    }

    /// Sends a command once. Returns the items of its reply, or `None` if the cluster could not complete it.
    pub async fn send(&mut self, command: &str) -> Option<Vec<String>> {
        self.send_by(self.route, command).await
    }

    pub async fn send_by(&mut self, Route { node, options, form }: Route, command: &str) -> Option<Vec<String>> {
        if self.connection.0 != node {
            self.connection = (node, self.cluster.resp(node).await);
        }
        let script = if form == Form::Script { "EVAL return(redis.call(unpack(ARGV))) 1 @" } else { "" };
        let line = format!("TW.WITH TIMEOUT {TIMEOUT_MS} {options} -- {script} {command}");
        let (line, resp) = (line.replace("  ", " ").replace('@', &self.key), &mut self.connection.1);
        let reply = if form == Form::Transaction {
            resp.run_all(&["MULTI", line.as_str()]).await;
            resp.flat("EXEC").await
        } else {
            resp.flat(&line).await
        };
        self.log.push(format!("n{node} {form:?} [{options}] {command} -> {reply:?}"));
        let Some(error) = reply.iter().find(|item| item.starts_with('-')) else { return Some(reply) };
        let codes = ["-TIMEOUT", "-NOREPLICAS", "-OVERLOADED", "-INCOMPLETE"];
        assert!(codes.iter().any(|code| error.starts_with(code)), "{}: {:#?}", self.key, self.log);
        None
    }

    /// Repeats a command until it succeeds.
    pub async fn insist(&mut self, route: Route, command: &str) -> Vec<String> {
        let began = Instant::now();
        loop {
            if let Some(reply) = self.send_by(route, command).await {
                return reply;
            }
            assert!(began.elapsed() < WAIT_MAX * 2, "{}: {:#?}", self.key, self.log);
            sleep_ms(500).await;
        }
    }
}
