//! Runs the `console` blocks of manual pages against `tidewater dev` and compares the output with the page.
//!
//! A line that starts with `$ ` is a shell command, and the lines after it are its expected output. `...` matches any
//! text, and differences in whitespace are ignored. The documented ports are replaced by the test cluster's.

use std::path::Path;
use std::time::Duration;

use crate::common::{Dev, PROGRAM, free_ports, output_of, run_test};

/// The commands in a page's `console` blocks, each with its expected output.
fn examples(page: &str) -> Vec<(&str, String)> {
    let mut examples: Vec<(&str, String)> = Vec::new();
    for block in page.split("```console\n").skip(1) {
        for line in block.lines().take_while(|line| *line != "```") {
            match line.strip_prefix("$ ") {
                Some(command) => examples.push((command, String::new())),
                None => examples.last_mut().expect("a block starts with a command").1 += &format!("{line}\n"),
            }
        }
    }
    examples
}

fn is_match(expected: &str, output: &str) -> bool {
    let [expected, output] = [expected, output].map(|text| text.split_whitespace().collect::<Vec<_>>().join(" "));
    let pieces: Vec<&str> = expected.split("...").collect();
    let [first, middle @ .., last] = &pieces[..] else { return expected == output };
    let inner = output.strip_prefix(first).and_then(|rest| rest.strip_suffix(last));
    middle.iter().fold(inner, |rest, piece| Some(rest?.split_once(piece)?.1)).is_some()
}

async fn follow(page: &str) {
    let folder = tempfile::tempdir().expect("a folder");
    let first = free_ports(3);
    let mut dev = Dev::start(&folder.path().join("tidewater-data"), 3, first, &[]).await;
    let programs = Path::new(PROGRAM).parent().expect("a folder");
    let path = format!("{}:{}", programs.display(), std::env::var("PATH").expect("PATH is set"));
    let seeds: Vec<String> = (first..first + 3).map(|port| format!("127.0.0.1:{port}")).collect();
    let examples = examples(page);
    assert!(!examples.is_empty(), "the page has no console block");
    for (command, expected) in examples {
        // --no-raw gives the output that redis-cli prints on a terminal.
        let script = (0..3).fold(format!("exec 2>&1; {command}"), |script, node| {
            let script =
                script.replace(&format!("localhost:{}", 8001 + node), &format!("localhost:{}", first + 3 + node));
            script.replace(&format!("redis-cli -p {}", 7001 + node), &format!("redis-cli --no-raw -p {}", first + node))
        });
        let mut shell = tokio::process::Command::new("sh");
        shell.args(["-c", &script]).current_dir(folder.path()).kill_on_drop(true).env_clear();
        shell.env("PATH", &path).env("TIDEWATER_CONNECT", seeds.join(",")).env("TIDEWATER_TIMEOUT", "10s");
        let output = output_of(&mut shell).await.out;
        assert!(is_match(&expected, &output), "$ {command}\nexpected:\n{expected}\ngot:\n{output}");
    }
    assert_eq!(dev.stop().await, Some(0));
}

#[test]
fn the_readme_example_works_as_written() {
    run_test(Duration::from_secs(120), follow(include_str!("../../README.md")));
}

#[test]
fn getting_started_works_as_written() {
    run_test(Duration::from_secs(120), follow(include_str!("../../docs/getting-started.md")));
}

#[test]
fn command_line_examples_work_as_written() {
    run_test(Duration::from_secs(120), follow(include_str!("../../docs/command-line.md")));
}

#[test]
fn import_export_examples_work_as_written() {
    run_test(Duration::from_secs(120), follow(include_str!("../../docs/import-export.md")));
}

#[test]
fn http_api_examples_work_as_written() {
    run_test(Duration::from_secs(120), follow(include_str!("../../docs/http-api.md")));
}

#[test]
fn only_dots_and_whitespace_may_differ() {
    assert!(is_match("a  b\n", "a b") && is_match("a ... c ...", "a b\nb c d") && is_match("", "\n"));
    assert!(!is_match("a", "a b") && !is_match("", "a") && !is_match("a ... b ... c", "a x c"));
}
