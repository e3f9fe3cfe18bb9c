//! `tidewater import`: checks the arguments, chooses the journal, runs the import and prints its summary.

use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use serde_json::{Value, json};

use super::args::{ImportArgs, ImportFormat};
use super::{CliError, EXIT_FAILED, connect, emit, render};
use crate::data::id::{Namespace, hash64};
use crate::net::entropy;
use crate::transfer::import::sources::{JOURNAL_NAME, Reading, Source, files, is_stdin};
use crate::transfer::import::{self, ImportOptions, ImportReport};
use crate::transfer::journal::{EarlierRuns, Ending, Journal};

/// Imports the given paths. The exit code is 0 only if every unexpired item was acknowledged.
pub(super) async fn run(args: ImportArgs, namespace: Namespace) -> Result<ExitCode, CliError> {
    let sources = classify(&args, args.format)?;
    sources.iter().try_for_each(Source::verify)?;
    let total = count(&args, &sources);
    let chosen = args.consistency.choices();
    let client = connect::choosing(&args.connect, chosen).await?.in_namespace(namespace);
    let client_large = connect::choosing(&args.connect, chosen).await?;
    // Operation IDs contain a timestamp and are journalled before they are sent, so a client cannot replace an ID that
    // the nodes reject for clock skew. The clients therefore learn the cluster's time first.
    tokio::join!(client.learn_time(), client_large.learn_time());
    let (journal, is_default) = open_journal(&args, namespace)?;
    let journal_path = journal.path().to_owned();
    if let Some(earlier) = journal.before() {
        let ago = Duration::from_millis(entropy::wall_ms().saturating_sub(earlier.written_ms));
        eprintln!(
            "import: resuming after {} acknowledged earlier, most recently {} ago; they are skipped (journal: {})\n\
             import: if the cluster has been emptied since then, stop this import and repeat it with --afresh",
            render::counted(earlier.items, "item"),
            render::duration(ago),
            journal_path.display()
        );
    }
    let on_completion = match (is_default, has_stream(&args.paths)) {
        (false, _) => Ending::Open,
        (true, false) => Ending::Settled,
        // A pipe cannot be replayed, so the next import from standard input is new input.
        (true, true) => Ending::Forgotten,
    };
    let options = ImportOptions {
        sources,
        values_forced: args.format == ImportFormat::Value,
        prefix: args.prefix.clone(),
        named_journal: args.journal.clone(),
        on_completion,
        total,
        concurrency: args.concurrency,
        retries: args.retries,
        quiet: args.quiet,
    };
    let report = import::run(client, client_large, journal, &options).await?;
    let text = || summary_text(&args, &report, &journal_path) + "\n";
    let printed = emit(args.connect.output, text, || summary_json(&report, &journal_path));
    if !report.is_complete() {
        // The import's failure determines the exit code even if standard output is closed.
        return Ok(ExitCode::from(EXIT_FAILED));
    }
    printed.map(|()| ExitCode::SUCCESS)
}

fn summary_text(args: &ImportArgs, report: &ImportReport, journal: &Path) -> String {
    let (journal, counts) = (journal.display(), &report.counts);
    let mut text = format!(
        "import: {} acknowledged, {}, in {} ({})",
        render::counted(counts.acknowledged, "item"),
        render::bytes(report.bytes),
        render::duration(report.elapsed),
        report.rate
    );
    for (count, label) in [
        (counts.skipped, "acknowledged before"),
        (counts.expired, "already expired"),
        (counts.oversize, "too large"),
        (counts.failed, "failed"),
        (counts.blocked, "blocked by a failed item"),
        (counts.unknown, "of unknown outcome"),
        (counts.overtaken, "out of order"),
    ] {
        if count > 0 {
            text.push_str(&format!("; {} {label}", render::count(count)));
        }
    }
    if report.is_resumable {
        let without = if args.afresh { " without --afresh" } else { "" };
        let is_named = args.journal.is_some() || !has_stream(&args.paths);
        let with = if is_named { String::new() } else { format!(" with --journal {journal}") };
        text.push_str(&format!(
            "\nimport: not all items were acknowledged; repeat the command{without}{with} to resume (journal: \
             {journal})"
        ));
    }
    if counts.unknown > 0 {
        text.push_str(
            "\nimport: items of unknown outcome may have been applied. They count once if you resume within the nodes' \
             op_id_window (10 minutes by default); after that, check their keys and remove their lines from the file",
        );
    }
    if report.non_idempotent > 0 {
        text.push_str(&format!(
            "\nimport: {} would count twice if imported again; while {journal} exists, repeating this command skips \
             all completed items",
            render::counted(report.non_idempotent, "item"),
        ));
    }
    text
}

fn summary_json(report: &ImportReport, journal: &Path) -> Value {
    let counts = &report.counts;
    json!({
        "acknowledged": counts.acknowledged, "acknowledged_before": counts.skipped,
        "ended": counts.expired, "too_large": counts.oversize,
        "failed": counts.failed, "left": counts.blocked,
        "unknown": counts.unknown, "overtaken": counts.overtaken, "complete": report.is_complete(),
        "bytes": report.bytes, "elapsed_ms": report.elapsed.as_millis() as u64,
        "journal": journal.exists().then_some(journal),
    })
}

fn has_stream(paths: &[PathBuf]) -> bool {
    paths.iter().any(|path| is_stdin(path))
}

/// Opens the import's journal. The returned flag is true if the journal is at the default path for these arguments.
fn open_journal(args: &ImportArgs, namespace: Namespace) -> Result<(Journal, bool), CliError> {
    // The CA certificate identifies the cluster independently of its addresses.
    let path = args.connect.tls_dir.join(connect::AUTHORITY);
    let authority = std::fs::read(&path).map_err(CliError::io(format!("reading {}", path.display())))?;
    let mut default = default_journal(args, &authority);
    if namespace != Namespace::default() {
        default.as_mut_os_string().push(format!("-db{}", namespace.0));
    }
    if let Some(named) = &args.journal {
        return Ok((Journal::open(named, args.afresh)?, *named == default));
    }
    let journal = Journal::open(&default, args.afresh)?;
    check_stream(args, &default, journal.before())?;
    Ok((journal, true))
}

/// Fails if an earlier import from standard input is unfinished. Only the user knows whether the new input repeats the
/// old one or merely contains identical lines.
fn check_stream(args: &ImportArgs, journal: &Path, before: Option<EarlierRuns>) -> Result<(), CliError> {
    if before.is_none() || !has_stream(&args.paths) {
        return Ok(());
    }
    let journal = journal.display();
    Err(CliError::failed(format!(
        "an earlier import from the standard input did not finish; its progress is in {journal}. If this is the same \
         input, resume with --journal {journal}. If it is new input, use --afresh to discard the earlier progress"
    )))
}

/// The default journal path in the working directory, derived from the prefix, the cluster's CA certificate and the
/// input paths.
fn default_journal(args: &ImportArgs, authority: &[u8]) -> PathBuf {
    let mut identity = args.prefix.clone().into_bytes();
    identity.extend_from_slice(&hash64(authority).to_be_bytes());
    for part in args.paths.iter().map(|path| path.as_os_str().as_bytes()) {
        identity.push(0);
        identity.extend_from_slice(part);
    }
    PathBuf::from(format!("{JOURNAL_NAME}{:016x}", hash64(&identity)))
}

/// Decides how each path is read, and prints a note for each file whose content, but not its name, suggests records.
fn classify(args: &ImportArgs, format: ImportFormat) -> Result<Vec<Source>, CliError> {
    let forced = match format {
        ImportFormat::Auto => None,
        ImportFormat::Records => Some(Reading::Records),
        ImportFormat::Value => Some(Reading::Values),
    };
    let mut sources = Vec::new();
    for path in &args.paths {
        let mut source = Source::classify(path, forced)?;
        let name = path.display();
        match (source.reading, source.is_sniffed, args.prefix.is_empty()) {
            (Reading::Values, ..) if forced.is_none() && source.resembles_records() => eprintln!(
                "import: storing {name} as one value: it resembles records but does not start with a valid one. Use \
                 --format records to see the errors, or --format value to hide this warning"
            ),
            (Reading::Values, ..) | (Reading::Records, false, true) => {}
            (Reading::Records, true, true) => eprintln!(
                "import: reading {name} as records because it starts with one; to store the file as one value, use \
                 --format value"
            ),
            // --prefix asks for keys derived from paths, which outweighs a guess from the content.
            (Reading::Records, true, false) => {
                eprintln!("import: storing {name} as one value because of --prefix, although it starts with a record");
                source.reading = Reading::Values;
            }
            (Reading::Records, false, false) => {
                return Err(CliError::usage(format!(
                    "--prefix applies only to keys derived from file paths, but {name} holds records with their own \
                     keys: omit --prefix, or use --format value to store the file as one value"
                )));
            }
        }
        sources.push(source);
    }
    Ok(sources)
}

/// The number of items to import, or `None` if the input includes records.
fn count(args: &ImportArgs, sources: &[Source]) -> Option<u64> {
    let count = |source: &Source| files(&source.path, args.journal.as_deref()).filter(Result::is_ok).count() as u64;
    sources.iter().map(|source| (source.reading == Reading::Values).then(|| count(source))).sum()
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::cli::EXIT_USAGE;
    use crate::cli::args::{Cli, Verb};

    fn args(line: &str) -> ImportArgs {
        let Verb::Import(args) = Cli::try_parse_from(line.split(' ')).expect(line).verb else { panic!("{line}") };
        args
    }

    #[test]
    fn unusable_arguments_are_rejected_before_connecting() {
        let folder = tempfile::tempdir().expect("a folder");
        let (named, sniffed) = (folder.path().join("a.ndjson"), folder.path().join("backup"));
        std::fs::write(&named, "").expect("written");
        std::fs::write(&sniffed, r#"{"key":"a","string":"x"}"#).expect("written");
        let (folder, named, sniffed) = (folder.path().display(), named.display(), sniffed.display());
        let total = |line: &str, format| {
            let args = args(&format!("tidewater import {line}"));
            classify(&args, format).map(|sources| count(&args, &sources))
        };
        for (line, format, expected) in [
            ("/dev/null".to_owned(), ImportFormat::Auto, "`tidewater import -`"),
            ("- --prefix a/".to_owned(), ImportFormat::Auto, "--prefix"),
            (format!("{named} --prefix a/"), ImportFormat::Auto, "--prefix"),
            (format!("{sniffed} --prefix a/"), ImportFormat::Records, "--prefix"),
            ("-".to_owned(), ImportFormat::Value, "tidewater put"),
            (folder.to_string(), ImportFormat::Records, "is a folder"),
        ] {
            let error = total(&line, format).expect_err(&line);
            assert!(error.exit_code() == EXIT_USAGE && error.to_string().contains(expected), "{line}: {error}");
        }
        for (line, format, expected) in [
            (named.to_string(), ImportFormat::Auto, None),
            (sniffed.to_string(), ImportFormat::Auto, None),
            (format!("{sniffed} --prefix a/"), ImportFormat::Auto, Some(1)),
            (format!("{named} --prefix a/"), ImportFormat::Value, Some(1)),
            (format!("{folder} --prefix a/"), ImportFormat::Auto, Some(2)),
        ] {
            assert_eq!(total(&line, format).expect(&line), expected, "{line}");
        }
    }

    #[test]
    fn default_journal_depends_on_input_and_cluster_but_not_seeds() {
        let journal = |line: &str, authority: &[u8]| default_journal(&args(line), authority);
        let name = journal("tidewater import a.ndjson --connect n1:9001,n2:9001", b"ca");
        assert_eq!(journal("tidewater import a.ndjson --connect n3:9001", b"ca"), name);
        assert_ne!(journal("tidewater import a.ndjson --connect n1:9001,n2:9001", b"another"), name);
        assert_ne!(journal("tidewater import b.ndjson", b"ca"), name);
    }

    #[test]
    fn pipe_import_does_not_resume_implicitly() {
        let before = Some(EarlierRuns { items: 1, written_ms: 0 });
        let check = |line: &str, before| check_stream(&args(line), Path::new("left-over"), before);
        let refused = check("tidewater import -", before).expect_err("it may be another input").to_string();
        assert!(refused.contains("--journal left-over") && refused.contains("--afresh"), "{refused}");
        check("tidewater import -", None).expect("nothing was left over");
        check("tidewater import a.ndjson", before).expect("a file is the same as before");
    }
}
