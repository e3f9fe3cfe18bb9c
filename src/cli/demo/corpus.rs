//! The demo's input: text files found on this machine or generated ones, each with its most frequent words.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use crate::cli::CliError;
use crate::transfer::import::sources::walk;

const FILE_BYTES_MAX: u64 = 256 << 10;
/// The size limit of the corpus, which stays in memory for the final comparison.
const ALL_BYTES_MAX: u64 = 128 << 20;
/// The demo ignores a default directory with fewer files, unless `--files` asks for fewer.
const FILES_MIN: usize = 20;
const ENDINGS: [&str; 5] = ["rs", "md", "toml", "txt", "c"];
/// The number of most frequent words that are counted and indexed for each file.
const WORDS_PER_FILE: usize = 12;
const LETTERS: std::ops::RangeInclusive<usize> = 4..=24;

/// One file of the demo's corpus: its path relative to `root`, its content, and its most frequent words with their
/// counts. A generated text has an empty `root`.
#[derive(Clone, Debug)]
pub struct Text {
    pub root: PathBuf,
    pub name: String,
    pub content: Bytes,
    pub words: Vec<(String, i64)>,
}

/// Loads at most `most` text files from the paths in `from`. If `from` is empty, uses the sources in the Cargo registry
/// or, failing that, `./src`. A machine that has neither, such as one with only the package, gets generated texts.
pub fn collect(from: &[PathBuf], most: usize) -> Result<Vec<Text>, CliError> {
    if from.is_empty() {
        let candidates = cargo_sources().into_iter().chain([PathBuf::from("src")]);
        let mut found = candidates.map(|candidate| texts(&[candidate], most));
        let enough = |texts: &Vec<Text>| texts.len() >= most.clamp(1, FILES_MIN);
        return Ok(found.find(enough).unwrap_or_else(|| generated(most)));
    }
    for path in from {
        std::fs::metadata(path).map_err(|error| CliError::usage(format!("--from {}: {error}", path.display())))?;
    }
    let found = texts(from, most);
    if found.is_empty() {
        return Err(CliError::usage(
            "no text files were found under --from: name a folder with .rs, .md, .toml, .txt or .c files",
        ));
    }
    Ok(found)
}

/// The root directory of the first file, for display.
pub fn source_of(texts: &[Text]) -> &Path {
    texts.first().map_or(Path::new("."), |text| &text.root)
}

fn cargo_sources() -> Option<PathBuf> {
    let home = std::env::var_os("CARGO_HOME").map(PathBuf::from);
    let home = home.or_else(|| std::env::home_dir().map(|home| home.join(".cargo")))?;
    Some(home.join("registry/src"))
}

fn texts(roots: &[PathBuf], most: usize) -> Vec<Text> {
    let mut found: Vec<(PathBuf, PathBuf)> = Vec::new();
    for root in roots {
        for file in walk(root.clone()).flatten() {
            if is_text(&file) {
                found.push((root.clone(), file));
            }
        }
    }
    // Sample the files evenly, so that many crates are represented.
    let wanted = found.len().min(most.max(1));
    let mut texts = Vec::with_capacity(wanted);
    let mut bytes = 0;
    for at in 0..wanted {
        let (root, file) = &found[at * found.len() / wanted];
        let Ok(content) = std::fs::read_to_string(file) else { continue };
        bytes += content.len() as u64;
        if bytes > ALL_BYTES_MAX {
            break;
        }
        let name = file.strip_prefix(root).ok().filter(|name| !name.as_os_str().is_empty()).unwrap_or(file);
        let words = frequent_words(&content);
        let name = name.to_string_lossy().into_owned();
        texts.push(Text { root: root.clone(), name, content: Bytes::from(content), words });
    }
    // Files with the same relative name under different roots would map to the same key.
    texts.sort_by(|left, right| left.name.cmp(&right.name));
    texts.dedup_by(|left, right| left.name == right.name);
    texts
}

/// Makes up `most` texts, or as many as the size limit allows. They draw on a thousand words, so several texts add to
/// each counter and each set.
fn generated(most: usize) -> Vec<Text> {
    const SYLLABLES: [&str; 10] = ["ba", "de", "fi", "go", "ku", "la", "me", "ni", "ro", "tu"];
    const REPEATS: usize = 8;
    let text = |file: usize| {
        let line = |rank: usize| {
            let word = [100, 10, 1].map(|place| SYLLABLES[(file + rank * rank) * rank / place % 10]).concat();
            vec![word; rank * REPEATS].join(" ") + "\n"
        };
        let content: String = (1..=WORDS_PER_FILE).map(line).collect();
        let words = frequent_words(&content);
        Text { root: PathBuf::new(), name: format!("{file:05}.txt"), content: Bytes::from(content), words }
    };
    // All texts have the same size.
    let fitting = ALL_BYTES_MAX as usize / text(0).content.len();
    (0..most.clamp(1, fitting)).map(text).collect()
}

fn is_text(file: &Path) -> bool {
    let ending = file.extension().and_then(|ending| ending.to_str());
    let fits = |bytes: u64| (1..=FILE_BYTES_MAX).contains(&bytes);
    ending.is_some_and(|ending| ENDINGS.contains(&ending)) && file.metadata().is_ok_and(|metadata| fits(metadata.len()))
}

/// Returns the most frequent words with their counts, in descending order of count and then alphabetically.
fn frequent_words(text: &str) -> Vec<(String, i64)> {
    let mut counts: BTreeMap<String, i64> = BTreeMap::new();
    for word in text.split(|letter: char| !letter.is_ascii_alphabetic()) {
        if LETTERS.contains(&word.len()) {
            *counts.entry(word.to_ascii_lowercase()).or_insert(0) += 1;
        }
    }
    let mut words: Vec<(String, i64)> = counts.into_iter().collect();
    words.sort_by(|left, right| right.1.cmp(&left.1).then_with(|| left.0.cmp(&right.0)));
    words.truncate(WORDS_PER_FILE);
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_counted_most_frequent_first() {
        let words = frequent_words("The tide turns; the tide, the TIDE. a1b2 waterwaterwaterwaterwater turns");
        assert_eq!(words, [("tide".to_owned(), 3), ("turns".to_owned(), 2)]);
    }

    #[test]
    fn texts_are_taken_evenly_and_once() {
        let folder = tempfile::tempdir().expect("a folder");
        for at in 0..40 {
            std::fs::write(folder.path().join(format!("f{at:02}.rs")), format!("file number{at}")).expect("written");
        }
        std::fs::write(folder.path().join("picture.png"), "no text").expect("written");
        let root = folder.path().to_owned();
        let texts = collect(&[root.clone(), root.clone()], 20).expect("found");
        assert!(texts.len() <= 20 && texts.len() >= 10, "{}", texts.len());
        assert!(texts.iter().all(|text| text.name.ends_with(".rs") && !text.words.is_empty()));
        assert_eq!(source_of(&texts), root);
        std::fs::create_dir(root.join("empty")).expect("made");
        for (from, part) in [
            (vec![root.join("typo")], "typo"),
            (vec![root.clone(), root.join("typo")], "typo"),
            (vec![root.join("empty")], "--from"),
        ] {
            let error = collect(&from, 20).expect_err("there is nothing to show");
            assert!(error.to_string().contains(part), "{error}");
        }
    }
}
