//! `SENTINEL` and `ROLE`: presents every node as a Sentinel and as a master, so that a Sentinel client finds a live node.
//!
//! A node that is cut off cannot tell which of its peers are alive. It names no master, which makes the client ask its next
//! Sentinel.

use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::cluster::node_id;
use super::prelude::*;
use crate::api::resp::cluster::failover::{is_cut_off, sends_clients_away};
use crate::api::resp::cluster::placement::Placement;
use crate::api::resp::cluster::ranking::{Instance, rank};

pub const COMMANDS: &[Command] = &[
    plain("role", 1, NOSCRIPT | LOADING | STALE | FAST, "cluster", "Report the role `master`", role),
    plain("sentinel", -2, NOSCRIPT | LOADING | STALE, "cluster", "Name a live node", sentinel),
];

/// The service that `SENTINEL MASTERS` lists. The other subcommands accept any name.
const SERVICE: &[u8] = b"mymaster";

fn role(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    call.session.client.state.has_checked_role.store(true, Ordering::Relaxed);
    Ok(Plan::Now(Frame::Array(vec![Frame::text("master"), Frame::Integer(0), Frame::Array(Vec::new())])))
}

fn sentinel(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let frame = match (word(&call.arguments[1]).as_str(), &call.arguments[2..]) {
        ("GET-MASTER-ADDR-BY-NAME", [_]) => Service::seek_master(call).master_address(),
        ("MASTERS", []) => {
            Frame::Array(Vec::from_iter(Service::seek_master(call).master_entry(Bytes::from_static(SERVICE))))
        }
        ("MASTER", [name]) => {
            Service::seek_master(call).master_entry(name.clone()).ok_or("ERR No such master with that name")?
        }
        ("SENTINELS", [_]) => Service::discover(call).sentinel_entries(),
        ("REPLICAS" | "SLAVES", [_]) => Service::discover(call).replica_entries(),
        ("HELP", _) => Frame::lines(&[
            "SENTINEL GET-MASTER-ADDR-BY-NAME <name>",
            "SENTINEL MASTER <name>",
            "SENTINEL MASTERS",
            "SENTINEL REPLICAS <name>",
            "SENTINEL SENTINELS <name>",
        ]),
        ("GET-MASTER-ADDR-BY-NAME" | "MASTERS" | "MASTER" | "SENTINELS" | "REPLICAS" | "SLAVES", _) => {
            return Err(wrong_subcommand_arity(call));
        }
        _ => return Err(unknown_subcommand(call)),
    };
    Ok(Plan::Now(frame))
}

fn entry(instance: &Instance, name: Frame, kind: &str, further: Vec<(&'static str, String)>) -> Frame {
    let Instance { id, host, port, can_serve, .. } = instance;
    let flags = if *can_serve { kind.to_owned() } else { format!("{kind},s_down") };
    let common = [("ip", host.clone()), ("port", port.to_string()), ("runid", node_id(*id)), ("flags", flags)];
    let mut fields = vec![("name", name)];
    fields.extend(common.into_iter().chain(further).map(|(field, value)| (field, Frame::text(value))));
    Frame::map(fields)
}

/// All members. The first is the master, and the others are its replicas.
struct Service(Vec<Instance>);

impl Service {
    /// Describes the cluster to a Sentinel client, and records that the server has such clients.
    fn discover(call: &Call<'_>) -> Self {
        call.server.has_sentinel_clients.store(true, Ordering::Relaxed);
        let placement = Placement::of(call.facts);
        let sends_away = sends_clients_away(&placement, &call.session.consistency);
        Self(rank(&placement, call.server.node().as_ref(), &call.session.client, sends_away))
    }

    /// Like [`Self::discover`], but names no master to a client that this cut-off node has just disconnected.
    fn seek_master(call: &Call<'_>) -> Self {
        let mut service = Self::discover(call);
        if call.server.referrals.take_disconnect(&call.session.client, call.facts.wall_ms())
            && is_cut_off(&Placement::of(call.facts), &call.session.consistency)
        {
            for instance in &mut service.0 {
                instance.can_serve = false;
            }
        }
        service
    }

    fn master_address(&self) -> Frame {
        let Some(master) = self.0.first().filter(|master| master.can_serve) else { return Frame::NullArray };
        Frame::Array(vec![Frame::text(master.host.clone()), Frame::text(master.port.to_string())])
    }

    fn master_entry(&self, name: Bytes) -> Option<Frame> {
        let (master, replicas) = self.0.split_first()?;
        let further = vec![
            ("role-reported", "master".to_owned()),
            ("num-slaves", replicas.len().to_string()),
            ("num-other-sentinels", self.others().count().to_string()),
            ("quorum", "1".to_owned()),
        ];
        Some(entry(master, Frame::Bulk(name), "master", further))
    }

    fn others(&self) -> impl Iterator<Item = &Instance> {
        self.0.iter().filter(|instance| !instance.is_me)
    }

    fn sentinel_entries(&self) -> Frame {
        Frame::Array(
            self.others().map(|other| entry(other, Frame::text(node_id(other.id)), "sentinel", Vec::new())).collect(),
        )
    }

    fn replica_entries(&self) -> Frame {
        let Some((master, replicas)) = self.0.split_first() else { return Frame::Array(Vec::new()) };
        let describe = |replica: &Instance| {
            let further = vec![
                ("master-link-status", if replica.can_serve { "ok" } else { "err" }.to_owned()),
                ("master-host", master.host.clone()),
                ("master-port", master.port.to_string()),
            ];
            entry(replica, Frame::text(format!("{}:{}", replica.host, replica.port)), "slave", further)
        };
        Frame::Array(replicas.iter().map(describe).collect())
    }
}
