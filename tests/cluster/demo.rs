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
        // On a slow machine, the demo writes only some of the files.
        let summary = output.out.lines().find_map(|line| line.trim_start().strip_prefix("written "));
        let written: usize = summary.and_then(|rest| rest.split_whitespace().next()?.parse().ok()).expect("a summary");
        assert!((1..=200).contains(&written), "{}", output.out);
        let read_back = format!(" {written} strings byte for byte");
        told(&output.out, &["200 files", "generated for the demo", "kill -9", &read_back]);
    });
}
