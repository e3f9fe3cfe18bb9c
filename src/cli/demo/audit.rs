//! Reads every key of the demo back from all owners and compares it with the acknowledged writes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use futures_util::stream::{self, StreamExt};

use super::corpus::Text;
use super::workload::{WordLedger, Work, Written, file_key, index_key, word_key};
use super::{REPORTED_MAX, WORKERS};
use crate::admin::progress::Progress;
use crate::cli::render;
use crate::client::{Client, ClientError};
use crate::data::consistency::{Consistency, Level};

/// A file or word whose keys must be read back and compared with the recorded writes.
enum Check {
    File(usize, Written),
    Word(String, WordLedger),
}

/// The result of reading keys back.
#[derive(Default)]
pub(super) struct Audit {
    pub compared: u64,
    /// Sample messages for acknowledged writes that are missing or have the wrong value.
    pub lost: Vec<String>,
    pub lost_count: u64,
    /// Sample messages for keys that could not be read from all owners.
    pub unread: Vec<String>,
    pub unread_count: u64,
    /// The number of reads in which the owners' replies differed.
    pub disagreed: u64,
    pub strings: u64,
    pub counters: u64,
    pub members: u64,
}

impl Audit {
    pub(super) async fn take(work: &Arc<Work>) -> Self {
        let everyone = Consistency { read: Level::All, ..Consistency::default() };
        let client = work.client.with(everyone);
        let take = |mutex: &Mutex<BTreeMap<usize, Written>>| {
            std::mem::take(&mut *mutex.lock().expect("nothing that can panic happens under the lock"))
        };
        let files = take(&work.ledger.files);
        let words = std::mem::take(&mut *work.ledger.words.lock().expect("as above"));
        let checks: Vec<Check> = files
            .into_iter()
            .map(|(at, written)| Check::File(at, written))
            .chain(words.into_iter().map(|(word, ledger)| Check::Word(word, ledger)))
            .collect();
        let progress = Progress::new("reading", "keys", Some(checks.len() as u64), false);
        let mut found =
            stream::iter(checks).map(|check| Self::of(&client, &work.texts, check)).buffer_unordered(WORKERS);
        let mut audit = Self::default();
        while let Some(part) = found.next().await {
            audit.add(part);
            progress.advance(0);
        }
        audit
    }

    fn add(&mut self, found: Self) {
        self.compared += found.compared;
        self.strings += found.strings;
        self.counters += found.counters;
        self.members += found.members;
        self.disagreed += found.disagreed;
        self.lost_count += found.lost.len() as u64;
        self.unread_count += found.unread.len() as u64;
        for (all, new) in [(&mut self.lost, found.lost), (&mut self.unread, found.unread)] {
            let room = REPORTED_MAX.saturating_sub(all.len());
            all.extend(new.into_iter().take(room));
        }
    }

    /// Audits the keys of one file or word. Leaves `lost_count` and `unread_count` at 0; [`Audit::add`] counts them.
    async fn of(client: &Client, texts: &[Text], check: Check) -> Self {
        let mut finding = Self::default();
        match check {
            Check::File(at, written) => finding.file(client, &texts[at], written).await,
            Check::Word(word, ledger) => finding.word(client, texts, &word, &ledger).await,
        }
        finding
    }

    /// Counts a read of `key` and returns its value. If the read failed, records the error and returns `None`.
    fn read<T>(&mut self, key: &str, answer: Result<crate::client::Answer<T>, ClientError>) -> Option<T> {
        self.compared += 1;
        match answer {
            Ok(answer) => {
                self.disagreed += u64::from(!answer.receipt.disagreed.is_empty());
                Some(answer.value)
            }
            Err(error) => {
                self.unread.push(format!("{key}: {error}"));
                None
            }
        }
    }

    async fn file(&mut self, client: &Client, text: &Text, written: Written) {
        let key = file_key(text);
        let Some(value) = self.read(&key, client.get(&key).await) else { return };
        match value {
            Some(value) if value == text.content => self.strings += 1,
            None if written == Written::Unknown => {}
            Some(value) => self.lost.push(format!(
                "{key}: read {} that differ from the {} written",
                render::bytes(value.len() as u64),
                render::bytes(text.content.len() as u64)
            )),
            None => self.lost.push(format!("{key}: not there")),
        }
    }

    async fn word(&mut self, client: &Client, texts: &[Text], word: &str, ledger: &WordLedger) {
        let key = word_key(word);
        if let Some(value) = self.read(&key, client.get(&key).await) {
            let least = ledger.sum;
            let most = ledger.sum + ledger.sum_unknown;
            match number(value.as_deref()) {
                Some(sum) if (least..=most).contains(&sum) => self.counters += 1,
                sum => self.lost.push(format!(
                    "{key}: {} instead of {least}",
                    sum.map_or("not a number".into(), |sum| sum.to_string())
                )),
            }
        }
        let key = index_key(word);
        if let Some(members) = self.read(&key, client.set_members(&key).await) {
            let mut unexplained = members.len();
            for (at, written) in &ledger.files {
                // `set_members` returns the members sorted.
                let there = members.binary_search_by(|member| member[..].cmp(texts[*at].name.as_bytes())).is_ok();
                unexplained -= usize::from(there);
                match (there, written) {
                    (true, _) => self.members += 1,
                    (false, Written::Unknown) => {}
                    (false, Written::Acknowledged) => self.lost.push(format!("{key}: {} is missing", texts[*at].name)),
                }
            }
            if unexplained > 0 {
                self.lost.push(format!("{key}: {unexplained} unexpected members"));
            }
        }
    }
}

/// Parses a counter's value. A missing key counts as 0; a non-numeric value gives `None`.
fn number(value: Option<&[u8]>) -> Option<i64> {
    match value {
        None => Some(0),
        Some(text) => std::str::from_utf8(text).ok()?.parse().ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn findings_are_summed_and_messages_are_limited() {
        let mut audit = Audit::default();
        for at in 0..20 {
            audit.add(Audit { compared: 1, lost: vec![format!("k{at}")], ..Audit::default() });
        }
        assert_eq!((audit.compared, audit.lost_count, audit.lost.len()), (20, 20, REPORTED_MAX));
    }

    #[test]
    fn missing_counter_is_zero_and_text_is_none() {
        assert_eq!(number(None), Some(0));
        assert_eq!(number(Some(b"-12")), Some(-12));
        assert_eq!(number(Some(b"twelve")), None);
    }
}
