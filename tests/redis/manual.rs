//! Runs the examples in the manual: every fenced block tagged `redis` in `README.md` and under `docs/`.
//!
//! In a block, `> COMMAND` is followed by the reply as redis-cli prints it on a terminal. A line `...` matches the rest
//! of that reply. Each page gets a new three-node cluster, and each block a new connection to the first node.

use std::path::{Path, PathBuf};

use crate::redis::harness::Cluster;

/// One command of an example and its expected output.
#[derive(PartialEq, Debug)]
struct Step<'a> {
    /// Line number of the command, from 1.
    line: usize,
    command: &'a str,
    expected: Vec<&'a str>,
}

impl Step<'_> {
    fn matches(&self, output: &str) -> bool {
        let actual: Vec<&str> = output.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
        match self.expected.iter().position(|line| *line == "...") {
            Some(at) => actual.starts_with(&self.expected[..at]),
            None => actual == self.expected,
        }
    }
}

/// Returns the `redis` blocks of a Markdown page. Indentation and empty lines are ignored.
fn examples(page: &str) -> Vec<Vec<Step<'_>>> {
    let mut blocks = Vec::new();
    let mut lines = page.lines().map(str::trim).zip(1..);
    while lines.any(|(text, _)| text == "```redis") {
        let mut steps: Vec<Step<'_>> = Vec::new();
        for (text, line) in lines.by_ref().take_while(|(text, _)| *text != "```").filter(|(text, _)| !text.is_empty()) {
            match (text.strip_prefix("> "), steps.last_mut()) {
                (Some(command), _) => steps.push(Step { line, command, expected: Vec::new() }),
                (None, Some(step)) => step.expected.push(text),
                (None, None) => panic!("line {line}: a redis block must start with `> COMMAND`, not `{text}`"),
            }
        }
        blocks.push(steps);
    }
    blocks
}

fn find_pages(directory: &Path, pages: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(directory).expect("a readable directory") {
        let path = entry.expect("a readable entry").path();
        if path.is_dir() {
            find_pages(&path, pages);
        } else if path.extension().is_some_and(|extension| extension == "md") {
            pages.push(path);
        }
    }
}

#[test]
fn examples_in_the_manual_print_the_replies_shown() {
    let root = Path::new(env!("REPOSITORY"));
    let mut pages = vec![root.join("README.md")];
    find_pages(&root.join("docs"), &mut pages);
    let (mut checked, mut failures) = (0, Vec::new());
    for path in pages {
        let page = std::fs::read_to_string(&path).expect("a readable page");
        let blocks = examples(&page);
        if blocks.is_empty() {
            continue;
        }
        let cluster = Cluster::start("");
        for steps in blocks {
            let commands: Vec<&str> = steps.iter().map(|step| step.command).collect();
            for (step, output) in steps.iter().zip(cluster.run_commands(&commands)) {
                checked += 1;
                if !step.matches(&output) {
                    let (line, command, expected) = (step.line, step.command, step.expected.join("\n"));
                    failures
                        .push(format!("{}:{line}: {command}\nexpected:\n{expected}\ngot:\n{output}", path.display()));
                }
            }
        }
    }
    assert!(checked > 0, "the manual has no redis blocks");
    assert!(failures.is_empty(), "\n{}", failures.join("\n\n"));
}

#[test]
fn an_example_matches_only_its_own_output() {
    let blocks =
        examples("```sh\n> ignored\n```\n```redis\n> GET a\n\"1\"\n\n> KEYS *\n1) \"a\"\n...\n```\n> a quotation");
    let [steps] = &blocks[..] else { panic!("{blocks:?}") };
    let [exact, open] = &steps[..] else { panic!("{steps:?}") };
    assert_eq!(*exact, Step { line: 5, command: "GET a", expected: vec!["\"1\""] });
    assert!(exact.matches("\"1\"") && !exact.matches("\"2\"") && !exact.matches("\"1\"\n\"2\""));
    assert!(open.matches("1) \"a\"\n2) \"b\"") && !open.matches("1) \"b\"\n2) \"a\""));
}
