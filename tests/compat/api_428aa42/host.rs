//! The public items of `tidewater::host` that commit 428aa42 has and commit 20b9660 lacks.

mod root {
    use tidewater::host::{
        blocking as _, disk_monitor as _, paged_delete as _, quic_dispatch as _, request_metrics as _, shared as _,
        stall_detector as _,
    };
}

mod attention {
    use tidewater::host::attention::{HEARTBEAT_US as _, StallDetector as _};
}

mod blocking {
    use std::time::Duration;
    use tidewater::host::blocking::{CHECK_INTERVAL, Call, HangDetector, StoreCalls, end_process, hung};
    use tidewater::storage::StoreError;
    constants! {
        CHECK_INTERVAL: Duration;
    }
    signatures! {
        HangDetector::is_over(&mut HangDetector, u64) -> bool;
        StoreCalls::enter(&StoreCalls) -> Call<'_>;
        end_process() -> std::convert::Infallible;
        hung(&'static str) -> StoreError;
    }
}

mod disk_monitor {
    use std::sync::Arc;
    use tidewater::host::disk_monitor::{
        Call as _, Calls as _, DiskLook as _, DiskMonitor, Keeper as _, LOOK_EVERY as _, Patience as _,
        end_process as _, hung as _,
    };
    use tidewater::host::gossip::GossipSender;
    use tidewater::host::shared::LaneShared;
    signatures! {
        DiskMonitor::start(Arc<LaneShared>, GossipSender, u64) -> std::io::Result<DiskMonitor>;
        DiskMonitor::stop(DiskMonitor);
    }
}

mod keeper {
    use tidewater::host::keeper::DiskMonitor as _;
}

mod large {
    use tidewater::host::large::StepExecutor as _;
}

mod native {
    use tidewater::host::native::QuicDispatcher as _;
}

mod options {
    use tidewater::host::options::ConfigError;
    structs! {
        ConfigError { field: String, message: String };
    }
}

mod paged_delete {
    use tidewater::data::id::OpId;
    use tidewater::data::op::{Request, Response};
    use tidewater::host::paged_delete::{StepExecutor, Steps as _, delete};
    signatures! {
        [Own: StepExecutor] Own::step(&Own, Request).awaited() -> Response;
        [Own: StepExecutor] Own::step_id(&Own) -> OpId;
        [Own: StepExecutor] Own::is_given_up(&Own) -> bool;
        [A: StepExecutor] delete(&A, Request, u64).awaited() -> Response;
    }
}

mod quic_dispatch {
    use std::sync::Arc;
    use tidewater::host::gossip::GossipSender;
    use tidewater::host::handle::Handle;
    use tidewater::host::quic_dispatch::{QuicDispatcher, Reception as _, TrafficCounts as _};
    use tidewater::host::shared::TrafficCounts;
    signatures! {
        QuicDispatcher::new(GossipSender, usize, Arc<TrafficCounts>) -> QuicDispatcher;
        QuicDispatcher::ready(&QuicDispatcher, &Handle);
    }
}

mod reply {
    use tidewater::host::reply::{Answered, send_to_client};
    use tidewater::net::link::Link;
    use tidewater::wire::client::ServerMessage;
    signatures! {
        [Own: Answered] Own::is_gone(&Own) -> bool;
        [Own: Answered] Own::owns_op_id(&Own) -> bool;
        [Own: Answered] Own::trace(&Own) -> Option<_>;
        [Own: Answered] Own::record_phases(&mut Own, _);
        send_to_client(&Link, &ServerMessage);
    }
}

mod request_metrics {
    use std::sync::Arc;
    use tidewater::data::op::{Reply, RequestError};
    use tidewater::host::request_metrics::{InFlight, RequestMetrics, Requests as _, UnderWay as _};
    use tidewater::wire::status::RequestStatus;
    signatures! {
        InFlight::end(InFlight, &Result<Reply, RequestError>, u64);
        InFlight::waited_us(&InFlight, u64) -> u64;
        RequestMetrics::begin(&Arc<RequestMetrics>, u64) -> InFlight;
        RequestMetrics::under_way(&RequestMetrics) -> usize;
        RequestMetrics::tell(&RequestMetrics, &mut RequestStatus);
    }
}

mod requests {
    use tidewater::host::requests::{InFlight as _, RequestMetrics as _};
}

mod shared {
    use std::sync::atomic::{AtomicBool, AtomicU64};
    use std::sync::{Arc, Mutex};
    use tidewater::host::blocking::StoreCalls;
    use tidewater::host::faults::Faults;
    use tidewater::host::peers::Peers;
    use tidewater::host::shared::{DiskUsage, LaneShared, TrafficCounts};
    use tidewater::host::stall_detector::StallDetector;
    use tidewater::node::conditions::ConditionCounts;
    use tidewater::storage::{FailStop, SharedStorage};
    structs! {
        DiskUsage { store_bytes: AtomicU64, free_bytes: AtomicU64, needed_bytes: AtomicU64, low: AtomicBool };
        LaneShared { name: String, store: Arc<FailStop<SharedStorage>>, peers: Peers, faults: Option<Arc<Faults>>,
            traffic: Arc<TrafficCounts>, unsynced: AtomicBool, disk: DiskUsage, plights: Mutex<ConditionCounts>,
            commits: AtomicU64, commit_inputs: AtomicU64, amnesia: AtomicBool, lane_calls: Vec<StoreCalls>,
            keeper_calls: StoreCalls, came_back: Arc<AtomicBool>, left: Vec<AtomicBool>, attention: StallDetector };
        TrafficCounts { foreground_sent_bytes: AtomicU64, background_sent_bytes: AtomicU64, refused: AtomicU64,
            dropped: AtomicU64 };
    }
}

mod stall_detector {
    use tidewater::host::stall_detector::{Absence, Attention as _, HEARTBEAT_US, LOOK_EVERY_US as _, StallDetector};
    constants! {
        HEARTBEAT_US: u64;
    }
    structs! {
        Absence { since_us: u64, lasted_us: u64, over_us: u64 };
    }
    signatures! {
        StallDetector::new(u64) -> StallDetector;
        StallDetector::heartbeat(&StallDetector, u64);
        StallDetector::peer_seen(&StallDetector, u64);
        StallDetector::look(&StallDetector, u64);
        StallDetector::hear(&StallDetector, u64);
        StallDetector::last_away(&StallDetector, u64) -> Option<Absence>;
    }
}
