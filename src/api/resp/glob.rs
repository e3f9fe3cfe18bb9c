//! Redis glob patterns (`MATCH`, `KEYS`, `CONFIG GET`): `*`, `?`, `[abc]`, `[^a-c]` and `\` escapes, matched on bytes.
//!
//! Matching backtracks to the last `*`. That is linear for nearly all patterns, but the worst case is the product of
//! both lengths, which could block the thread for hours. Steps are therefore counted, and a match that costs far more
//! than a linear scan is rejected.

use bytes::Bytes;

use crate::api::resp::error::{COSTLY_PATTERN, Refusal};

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

/// Returns whether `text` matches, or `None` if `steps_left` runs out. One step examines one byte of the pattern.
fn matches(pattern: &[u8], text: &[u8], steps_left: &mut usize) -> Option<bool> {
    let (mut pattern_at, mut text_at) = (0, 0);
    // The backtracking point: on a mismatch, the last star consumes one more byte of the text.
    let mut star: Option<(usize, usize)> = None;
    while text_at < text.len() {
        if pattern.get(pattern_at) == Some(&b'*') {
            *steps_left = steps_left.checked_sub(1)?;
            pattern_at += 1;
            star = Some((pattern_at, text_at));
            continue;
        }
        let (fits, after) = one(pattern, pattern_at, text[text_at]);
        *steps_left = steps_left.checked_sub((after - pattern_at).max(1))?;
        if fits {
            pattern_at = after;
            text_at += 1;
        } else if let Some((after_star, given)) = star {
            pattern_at = after_star;
            text_at = given + 1;
            star = Some((after_star, given + 1));
        } else {
            return Some(false);
        }
    }
    let rest = &pattern[pattern_at..];
    let stars = rest.iter().take_while(|byte| **byte == b'*').count();
    *steps_left = steps_left.checked_sub(stars)?;
    Some(stars == rest.len())
}

/// Matches `byte` against the pattern element at `at`. Also returns the index of the next element.
fn one(pattern: &[u8], at: usize, byte: u8) -> (bool, usize) {
    match pattern.get(at) {
        None => (false, at),
        Some(b'?') => (true, at + 1),
        Some(b'[') => class(pattern, at + 1, byte),
        Some(b'\\') if at + 1 < pattern.len() => (pattern[at + 1] == byte, at + 2),
        Some(literal) => (*literal == byte, at + 1),
    }
}

/// Matches `byte` against the character class whose contents start at `at`. As in Redis, an unclosed class extends to
/// the end of the pattern.
fn class(pattern: &[u8], mut at: usize, byte: u8) -> (bool, usize) {
    let negated = pattern.get(at) == Some(&b'^');
    at += usize::from(negated);
    let mut found = false;
    loop {
        match pattern.get(at) {
            None => break,
            Some(b']') => {
                at += 1;
                break;
            }
            Some(b'\\') if at + 1 < pattern.len() => {
                found |= pattern[at + 1] == byte;
                at += 2;
            }
            Some(&from) if pattern.get(at + 1) == Some(&b'-') && at + 2 < pattern.len() => {
                let to = pattern[at + 2];
                found |= (from.min(to)..=from.max(to)).contains(&byte);
                at += 3;
            }
            Some(&literal) => {
                found |= literal == byte;
                at += 1;
            }
        }
    }
    (found != negated, at)
}

// Names used by the first release.
#[doc(hidden)]
pub use self::Matcher as Effort;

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
