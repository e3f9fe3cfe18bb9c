//! Chooses the address family of the listeners whose advertised address is a host name.
//!
//! A listener without a `listen` setting uses IPv4, unless its name needs IPv6. An operator's firewall may cover only
//! IPv4, so the Redis and HTTP ports open to IPv6 only if clients could not reach them otherwise. The QUIC port accepts
//! only the cluster's certificates, and its socket also dials the peers, so it opens whenever the name may have IPv6.

use std::net::{Ipv6Addr, SocketAddr};
use std::time::Duration;

use crate::config::Loaded;
use crate::config::reader::Place;
use crate::net::socket::bind_udp;
use crate::ring::layout::Member;

/// The longest wait for a name server. glibc tries a second one after 5 s.
const LOOKUP_WAIT: Duration = Duration::from_secs(6);

/// The families of the addresses of a host name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Families {
    Unknown,
    V4,
    V6,
    Both,
}

impl Families {
    async fn of(address: &str) -> Self {
        let found = tokio::time::timeout(LOOKUP_WAIT, tokio::net::lookup_host(address)).await;
        let found: Vec<SocketAddr> = found.into_iter().flatten().flatten().collect();
        match (found.iter().any(SocketAddr::is_ipv4), found.iter().any(SocketAddr::is_ipv6)) {
            (false, false) => Self::Unknown,
            (true, false) => Self::V4,
            (false, true) => Self::V6,
            (true, true) => Self::Both,
        }
    }
}

/// Moves default listeners to `[::]`, which accepts both families, as the names of `member` require.
pub(super) async fn follow_names(loaded: &mut Loaded, member: &Member) {
    let Loaded { config, meanings, .. } = loaded;
    let is_default =
        |field: &str| meanings.iter().all(|meaning| meaning.field != field || meaning.place == Place::Nowhere);
    let listeners = [
        ("quic.listen", &mut config.quic.listen, &member.quic, &[Families::V6, Families::Both, Families::Unknown][..]),
        ("resp.listen", &mut config.resp.listen, &member.resp, &[Families::V6][..]),
        ("http.listen", &mut config.http.listen, &member.http, &[Families::V6][..]),
    ];
    let listeners = listeners.into_iter().filter(|(field, listen, ..)| listen.is_ipv4() && is_default(field));
    let choices = listeners.map(|(field, listen, address, need_ipv6)| async move {
        let families = Families::of(address).await;
        if need_ipv6.contains(&families) && bind_udp((Ipv6Addr::UNSPECIFIED, 0).into()).is_ok() {
            listen.set_ip(Ipv6Addr::UNSPECIFIED.into());
        } else if families == Families::Unknown {
            tracing::warn!(
                "cannot resolve {address}, so {field} is {listen}; for IPv6, set it to [::]:{}",
                listen.port()
            );
        }
    });
    futures_util::future::join_all(choices).await;
}
