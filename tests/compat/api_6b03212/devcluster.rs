//! The public items of `tidewater::devcluster` that commit 6b03212 has and commit 428aa42 lacks.

mod root {
    use tidewater::admin::CliError;
    use tidewater::devcluster::LocalCluster;
    signatures! {
        LocalCluster::check_overrides(&LocalCluster, &[String]) -> Result<(), CliError>;
    }
}
