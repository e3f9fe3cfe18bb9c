//! Tests `tidewater demo`.

use std::time::Duration;

use crate::common::{command, free_ports, output_within, run_test, told};

const LONGEST: Duration = Duration::from_secs(120);

/// A machine that has only the package or the release's archive has neither Cargo's registry nor `./src`.
#[test]
fn the_demo_runs_on_a_machine_without_sources() {
    run_test(LONGEST, async {
        let home = tempfile::tempdir().expect("a folder");
        let port = free_ports(3);
        let line = format!("demo --files 200 --resp-port {port} --quic-port {port} --http-port {}", port + 3);
        let mut demo = command(line.split(' '));
        demo.current_dir(home.path()).env("HOME", home.path()).env_remove("CARGO_HOME");
        let output = output_within(LONGEST, &mut demo).await.expect(0);
        told(&output.out, &["200 files", "generated for the demo", "kill -9", "200 strings byte for byte"]);
    });
}
