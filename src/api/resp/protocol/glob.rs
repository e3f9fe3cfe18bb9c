//! Redis glob patterns (`MATCH`, `KEYS`, `CONFIG GET`): `*`, `?`, `[abc]`, `[^a-c]` and `\` escapes, matched on bytes.
//!
//! Matching backtracks to the last `*`. That is linear for nearly all patterns, but the worst case is the product of
//! both lengths, which could block the thread for hours. Steps are therefore counted, and a match that costs far more
//! than a linear scan is rejected.

use bytes::Bytes;

use crate::api::resp::protocol::error::{COSTLY_PATTERN, Refusal};
use crate::data::glob::matches;

/// The number of glob matching steps allowed per byte of the matched text. One step examines one byte of the pattern.
const STEPS_PER_BYTE: usize = 8;
/// The glob matching steps allowed beyond [`STEPS_PER_BYTE`], shared by all texts matched with one [`Matcher`]. They
/// take some tens of milliseconds.
const STEPS_MAX: usize = 32 << 20;

/// A glob matcher with a work limit, which keeps an expensive pattern from blocking its thread.
pub struct Matcher {
    steps_left: usize,
}

impl Default for Matcher {
    fn default() -> Self {
        Self { steps_left: STEPS_MAX }
    }
}

impl Matcher {
    /// Returns a matcher that allows only `steps` steps beyond a linear scan of each text.
    pub(in crate::api::resp) fn with_steps(steps: usize) -> Self {
        Self { steps_left: steps }
    }

    /// Returns whether `text` matches `pattern`, or an error if the work limit is exceeded.
    pub fn matches(&mut self, pattern: &[u8], text: &[u8]) -> Result<bool, Refusal> {
        let mut left = self.steps_left.saturating_add(text.len().saturating_mul(STEPS_PER_BYTE));
        let found = matches(pattern, text, &mut left).ok_or(COSTLY_PATTERN)?;
        // The unused per-byte allowance of this text does not carry over to the next.
        self.steps_left = self.steps_left.min(left);
        Ok(found)
    }

    /// Returns the items whose names match `pattern`, or all items if there is no pattern.
    pub fn filter<T>(
        &mut self,
        pattern: Option<&Bytes>,
        items: impl IntoIterator<Item = T>,
        name: impl Fn(&T) -> &Bytes,
    ) -> Result<Vec<T>, Refusal> {
        let Some(pattern) = pattern else { return Ok(items.into_iter().collect()) };
        let mut found = Vec::new();
        for item in items {
            if self.matches(pattern, name(&item))? {
                found.push(item);
            }
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(pattern: &[u8], text: &[u8]) -> bool {
        Matcher::default().matches(pattern, text).expect("little work")
    }

    #[test]
    fn patterns_match_as_in_redis() {
        for (pattern, text, expected) in [
            ("*", "", true),
            ("*", "anything", true),
            ("h?llo", "hello", true),
            ("h?llo", "hllo", false),
            ("h*llo", "heeeello", true),
            ("h[ae]llo", "hallo", true),
            ("h[ae]llo", "hillo", false),
            ("h[^e]llo", "hallo", true),
            ("h[^e]llo", "hello", false),
            ("h[a-c]llo", "hbllo", true),
            ("h[c-a]llo", "hbllo", true),
            ("h[a-c]llo", "hdllo", false),
            ("h\\*llo", "h*llo", true),
            ("h\\*llo", "hello", false),
            ("[\\]]", "]", true),
            ("a*b*c", "a--b--b--c", true),
            ("a*b*c", "a--b--b--", false),
            ("abc", "ab", false),
            ("ab", "abc", false),
            ("", "", true),
            ("", "a", false),
            ("a\\", "a\\", true),
            ("[a", "a", true),
            ("user:*:name", "user:17:name", true),
        ] {
            assert_eq!(matches(pattern.as_bytes(), text.as_bytes()), expected, "{pattern} on {text}");
        }
    }

    #[test]
    fn many_stars_take_no_exponential_time() {
        let pattern = "a*".repeat(60) + "b";
        assert!(!matches(pattern.as_bytes(), "a".repeat(5_000).as_bytes()));
    }

    #[test]
    fn quadratic_matches_are_rejected() {
        let text = vec![b'a'; 8 << 20];
        let half = vec![b'a'; 4 << 20];
        for pattern in [[b"*", &half[..], b"b"].concat(), [b"*[", &half[..], b"]b"].concat()] {
            assert_eq!(Matcher::default().matches(&pattern, &text), Err(COSTLY_PATTERN.into()));
        }
        // The limit also applies across many short texts.
        let mut matcher = Matcher::default();
        let stars = vec![b'*'; 4 << 20];
        let matched = (0..1_000).take_while(|_| matcher.matches(&stars, b"a").is_ok()).count();
        assert!((1..20).contains(&matched), "{matched}");
    }

    #[test]
    fn linear_matches_are_never_rejected() {
        let text = Bytes::from(vec![b'a'; 8 << 20]);
        let mut matcher = Matcher::default();
        for pattern in ["*b*", "*ab", "*[bc]*", "a*"] {
            for _ in 0..3 {
                let found = matcher.filter(Some(&pattern.into()), [text.clone()], |text| text).expect("not refused");
                assert_eq!(found.len(), usize::from(pattern == "a*"), "{pattern}");
            }
        }
        assert_eq!(matcher.steps_left, STEPS_MAX);
    }

    proptest::proptest! {
        #[test]
        fn any_bytes_are_fine(pattern: Vec<u8>, text: Vec<u8>) {
            let _ = Matcher::default().matches(&pattern, &text);
        }
    }
}
