//! `SENTINEL` and `ROLE`: presents every node as a Sentinel and as a master, so that a Sentinel client finds a live node.
//!
//! `cluster::ranking` chooses the master, and `connection::steering` announces a change.

use bytes::Bytes;

use super::cluster::node_id;
use super::prelude::*;
use crate::api::resp::cluster::failover::is_cut_off;
use crate::api::resp::cluster::placement::Placement;
use crate::api::resp::cluster::ranking::{Instance, master_of, rank};
use crate::api::resp::cluster::services::DEFAULT_SERVICE;
use crate::host::locks::lock_anyway as lock;

pub const COMMANDS: &[Command] = &[
    plain("role", 1, NOSCRIPT | LOADING | STALE | FAST, "cluster", "Report the role `master`", role),
    plain("sentinel", -2, NOSCRIPT | LOADING | STALE, "cluster", "Name a live node", sentinel),
];

fn role(_: &mut Call<'_>) -> Result<Plan, Refusal> {
    Ok(Plan::Now(Frame::Array(vec![Frame::text("master"), Frame::Integer(0), Frame::Array(Vec::new())])))
}

fn sentinel(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let frame = match (word(&call.arguments[1]).as_str(), &call.arguments[2..]) {
        ("GET-MASTER-ADDR-BY-NAME", [name]) => Service::seek_master(call, name).master_address(),
        ("MASTERS", []) => {
            let service = Service::seek_master(call, DEFAULT_SERVICE);
            Frame::Array(Vec::from_iter(service.master_entry(Bytes::from_static(DEFAULT_SERVICE))))
        }
        ("MASTER", [name]) => {
            Service::seek_master(call, name).master_entry(name.clone()).ok_or("ERR No such master with that name")?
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
    /// Describes the cluster to a Sentinel client, and records that the cluster has such clients.
    fn discover(call: &Call<'_>) -> Self {
        call.server.broker.discovery.record_answer(call.server.node());
        let placement = Placement::of(call.facts);
        let sends_away = call.server.sends_away(&placement, &call.session.consistency);
        Self(rank(&placement, call.server.node().as_ref(), &call.session.client, sends_away))
    }

    /// Like [`Self::discover`], and records the question and its answer for later announcements. A cut-off node that would
    /// keep the client names no master if it has just disconnected that client.
    fn seek_master(call: &Call<'_>, name: &[u8]) -> Self {
        let (mut service, client) = (Self::discover(call), &call.session.client);
        let (placement, consistency) = (Placement::of(call.facts), &call.session.consistency);
        if call.server.referrals.take_disconnect(client, call.facts.wall_ms())
            && is_cut_off(&placement, consistency)
            && !call.server.sends_away(&placement, consistency)
        {
            for instance in &mut service.0 {
                instance.can_serve = false;
            }
        }
        call.server.services.record(client, name);
        if let Some(master) = master_of(&service.0) {
            *lock(&client.state.named_master) = Some(master);
        }
        service
    }

    fn master_address(&self) -> Frame {
        let Some((host, port)) = master_of(&self.0) else { return Frame::NullArray };
        Frame::Array(vec![Frame::text(host), Frame::text(port.to_string())])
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
