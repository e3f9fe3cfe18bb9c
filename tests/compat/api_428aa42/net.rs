//! The public items of `tidewater::net` that commit 428aa42 has and commit 20b9660 lacks.

mod endpoint {
    use tidewater::net::endpoint::Endpoint;
    use tidewater::net::tls::PeerIdentity;
    signatures! {
        Endpoint::layout_mismatch(&Endpoint).awaited() -> Option<PeerIdentity>;
    }
}

mod fault {
    use tidewater::net::fault::{FaultControl, Rule};
    signatures! {
        FaultControl::set_default_rule(&FaultControl, Rule);
    }
}
