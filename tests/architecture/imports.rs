//! Checks that imports run one way within the frontends: no file may import, directly or through other files, a file
//! that imports it. A re-export counts as an import, and a `mod` declaration does not. Unit tests are exempt.

use std::collections::{BTreeMap, VecDeque};
use std::fs;
use std::path::Path;

/// The folders below `src` whose files must not import each other in a cycle.
const ACYCLIC: &[&str] = &["api/resp", "api/http/v1"];

/// Source files by module path, such as `api/resp/unit`. Each has its path relative to `src`, and its text.
type Modules = BTreeMap<String, (String, String)>;
/// For each module, the modules that it imports, with the line of the first import.
type Graph<'a> = BTreeMap<&'a str, BTreeMap<&'a str, usize>>;

fn read_modules(folder: &str, modules: &mut Modules) {
    for entry in fs::read_dir(Path::new(env!("REPOSITORY")).join("src").join(folder)).expect("a folder") {
        let entry = entry.expect("a readable entry");
        let name = format!("{folder}/{}", entry.file_name().to_string_lossy());
        if name.ends_with("/tests") || name.ends_with("/tests.rs") {
            continue;
        } else if entry.path().is_dir() {
            read_modules(&name, modules);
        } else if let Some(module) = name.strip_suffix("/mod.rs").or(name.strip_suffix(".rs")) {
            modules.insert(module.into(), (name.clone(), fs::read_to_string(entry.path()).expect("readable text")));
        }
    }
}

/// Returns every path in the code of `module` with its line, as a module path from the crate's root. `a::{b, c}` yields
/// `a/b` and `a/c`. A path that starts with an imported name is treated as relative to `module`, where it names no file.
fn paths(module: &str, text: &str) -> Vec<(usize, String)> {
    let (mut found, mut scope, mut groups) = (Vec::new(), module.to_string(), Vec::<String>::new());
    for (at, line) in text.lines().enumerate().take_while(|(_, line)| *line != "mod tests {") {
        if (line.starts_with("mod ") || line.starts_with("pub")) && line.contains("mod ") && line.ends_with('{') {
            scope = format!("{module}/inline");
        } else if line == "}" {
            scope = module.to_string();
        }
        let code = line.split("//").next().unwrap_or_default().replace("(in crate::", "(");
        for piece in code.split_inclusive(|letter: char| !letter.is_alphanumeric() && !"_:".contains(letter)) {
            let written = piece.trim_end_matches(|letter: char| !letter.is_alphanumeric() && letter != '_');
            let mut path = groups.last().unwrap_or(&scope).clone();
            for segment in written.split("::") {
                match segment {
                    "crate" => path.clear(),
                    "super" => path.truncate(path.rfind('/').unwrap_or(0)),
                    "self" => {}
                    name => path = format!("{path}/{name}").trim_start_matches('/').to_string(),
                }
            }
            if piece.ends_with("::{") {
                groups.push(path);
            } else if piece.contains("::") || !groups.is_empty() && !written.is_empty() {
                found.push((at + 1, path));
            }
            if piece.ends_with('}') {
                groups.pop();
            }
        }
    }
    found
}

fn graph(modules: &Modules) -> Graph<'_> {
    let mut graph = Graph::new();
    for (module, (_, text)) in modules {
        let imports = graph.entry(module).or_default();
        for (line, path) in paths(module, text) {
            // Modules are sorted, so the last one that contains the path is the innermost.
            let target = modules.keys().rfind(|other| format!("{path}/").starts_with(&format!("{other}/")));
            if let Some(target) = target.filter(|target| *target != module) {
                imports.entry(target).or_insert(line);
            }
        }
    }
    graph
}

/// Returns the shortest chain of imports from `start` back to itself. The chain passes only through modules that sort
/// after `start`, so that no cycle is reported twice.
fn cycle_from<'a>(start: &'a str, graph: &Graph<'a>) -> Option<Vec<&'a str>> {
    let (mut chains, mut seen) = (VecDeque::from([vec![start]]), Vec::new());
    while let Some(chain) = chains.pop_front() {
        for &next in graph[chain[chain.len() - 1]].keys() {
            let longer = [&chain[..], &[next]].concat();
            if next == start {
                return Some(longer);
            } else if next > start && !seen.contains(&next) {
                seen.push(next);
                chains.push_back(longer);
            }
        }
    }
    None
}

fn cycles(modules: &Modules) -> Vec<String> {
    let graph = graph(modules);
    let describe = |pair: &[&str]| {
        format!("  src/{}:{} imports src/{}\n", modules[pair[0]].0, graph[pair[0]][pair[1]], modules[pair[1]].0)
    };
    let chains = graph.keys().filter_map(|start| cycle_from(start, &graph));
    chains.map(|chain| chain.windows(2).map(describe).collect()).collect()
}

#[test]
fn the_files_of_a_frontend_import_each_other_in_one_direction() {
    let mut modules = Modules::new();
    ACYCLIC.iter().for_each(|folder| read_modules(folder, &mut modules));
    let cycles = cycles(&modules);
    assert!(
        cycles.is_empty(),
        "\nThese files import each other in a cycle. Move the shared item to a lower file, import it from the file \
         that defines it instead of through a `mod.rs`, or pass it in as an argument.\n\n{}",
        cycles.join("\n")
    );
}

#[test]
fn a_cycle_is_found_in_every_form_of_import() {
    let count = |child: &str| {
        let files = [("top", "mod child;\nuse child::Item;"), ("top/child", child), ("top/other", "")];
        cycles(&files.map(|(module, text)| (module.into(), (module.into(), text.into()))).into()).len()
    };
    for import in ["use super::*;", "use super::{\n    other::{A, B},\n    C,\n};", "let a = crate::top::make();"] {
        assert_eq!(count(import), 1, "{import}");
    }
    for code in [
        "use super::{other, other::A};",
        "/// See [`super::A`].",
        "pub(in crate::top) struct A;\npub(super) struct B;",
        "pub mod inner {\n    use super::*;\n}",
        "mod tests {\n    use crate::top::A;\n}",
    ] {
        assert_eq!(count(code), 0, "{code}");
    }
}
