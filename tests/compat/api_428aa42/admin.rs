//! The public items of `tidewater::admin` that commit 428aa42 has and commit 20b9660 lacks.

mod root {
    use std::time::Duration;
    use tidewater::admin::{
        CliError, ClusterStatus, EXIT_ABSENT, EXIT_DONE, EXIT_FAILED, EXIT_UNKNOWN, EXIT_USAGE, certificates as _,
    };
    use tidewater::client::{Client, ClientError};
    use tidewater::data::id::OpId;
    use tidewater::ring::layout::Member;
    use tidewater::wire::status::NodeStatus;
    constants! {
        EXIT_ABSENT: u8;
        EXIT_DONE: u8;
        EXIT_FAILED: u8;
        EXIT_UNKNOWN: u8;
        EXIT_USAGE: u8;
    }
    fields! {
        ClusterStatus { layout: u64, nodes: Vec<(Member, Result<NodeStatus, String>)> };
    }
    enums! {
        CliError { Usage { message: String }, Failed { message: String }, Client { error: ClientError }, NotSent {
            error: Box<CliError>, op_id: OpId }, Io { what: String, error: std::io::Error } };
    }
    signatures! {
        [A: Into<String>] CliError::usage(A) -> CliError;
        [A: Into<String>] CliError::failed(A) -> CliError;
        [A: Into<String>] CliError::io(A) -> _;
        CliError::exit_code(&CliError) -> u8;
        ClusterStatus::poll(&Client, Duration).awaited() -> ClusterStatus;
        ClusterStatus::is_healthy(&ClusterStatus) -> bool;
        ClusterStatus::is_in_sync(&ClusterStatus) -> bool;
        ClusterStatus::behind(&ClusterStatus) -> Option<u64>;
        ClusterStatus::take(&Client, Duration).awaited() -> ClusterStatus;
        ClusterStatus::is_well(&ClusterStatus) -> bool;
        ClusterStatus::is_level(&ClusterStatus) -> bool;
        ClusterStatus::text(&ClusterStatus) -> String;
    }
}

mod certificates {
    use std::path::Path;
    use tidewater::admin::CliError;
    use tidewater::admin::certificates::{
        AUTHORITY, CertSubject, create_authority, identity, issue_certificate, open_authority,
    };
    use tidewater::net::tls::{ClusterAuthority, Identity, Role};
    constants! {
        AUTHORITY: &str;
    }
    structs! {
        CertSubject { name: &str, role: Role, hosts: &[String], days: u32 };
    }
    signatures! {
        create_authority(&Path, &str, u32) -> Result<ClusterAuthority, CliError>;
        identity(&Path) -> Result<Identity, CliError>;
        issue_certificate(&ClusterAuthority, &Path, CertSubject<'_>, bool) -> Result<(), CliError>;
        open_authority(&Path) -> Result<ClusterAuthority, CliError>;
    }
}
