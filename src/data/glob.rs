//! Matches bytes against a Redis glob pattern (`*`, `?`, `[abc]`, `[^a-c]` and `\` escapes) in a bounded number of steps.

/// Returns whether `text` matches, or `None` if `steps_left` runs out. One step examines one byte of the pattern.
pub(crate) fn matches(pattern: &[u8], text: &[u8], steps_left: &mut usize) -> Option<bool> {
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
