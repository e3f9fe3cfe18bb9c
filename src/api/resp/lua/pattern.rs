//! Lua 5.1's string patterns, with a matcher that can be interrupted.

use std::ops::Range;

/// The maximum number of captures in a pattern, as in Lua.
const CAPTURES_MAX: usize = 32;
/// The matcher's maximum recursion depth, which bounds its stack. Captures and quantifiers recurse.
const DEPTH_MAX: usize = 200;

/// The result of a matching step. The error tells the script that the pattern is invalid or the match was interrupted.
type Matched<T> = Result<T, &'static str>;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Capture {
    /// A capture that starts at this offset and has not been closed.
    Open(usize),
    Text(Range<usize>),
    /// The offset at which `()` matched.
    Position(usize),
}

/// The range of a match, and its captures.
pub(super) type Found = (Range<usize>, Vec<Capture>);

/// Returns the first match of `pattern` in `text` at or after the offset `start`. If `is_plain` is true, no byte of the
/// pattern is special. Calls `is_stopped` at every step, and fails once it returns true.
pub(super) fn find(
    text: &[u8],
    pattern: &[u8],
    start: usize,
    is_plain: bool,
    is_stopped: &dyn Fn() -> bool,
) -> Matched<Option<Found>> {
    let mut matcher = Matcher { text, captures: Vec::new(), is_stopped };
    let anchored = pattern.strip_prefix(b"^").filter(|_| !is_plain);
    for from in start..=if anchored.is_some() { start } else { text.len() } {
        matcher.check_stop()?;
        let end = match is_plain {
            true => text[from..].starts_with(pattern).then_some(from + pattern.len()),
            false => matcher.matches(from, anchored.unwrap_or(pattern), 0)?,
        };
        if let Some(end) = end {
            return Ok(Some((from..end, matcher.captures)));
        }
    }
    Ok(None)
}

struct Matcher<'a> {
    text: &'a [u8],
    captures: Vec<Capture>,
    is_stopped: &'a dyn Fn() -> bool,
}

impl Matcher<'_> {
    fn check_stop(&self) -> Matched<()> {
        if (self.is_stopped)() { Err("the script was stopped") } else { Ok(()) }
    }

    /// Returns the end of a match of `pattern` that starts at the offset `at`. A failure leaves the captures unchanged.
    fn matches(&mut self, mut at: usize, mut pattern: &[u8], depth: usize) -> Matched<Option<usize>> {
        if depth > DEPTH_MAX {
            return Err("pattern too complex");
        }
        loop {
            self.check_stop()?;
            let (end, rest) = match pattern {
                [] => return Ok(Some(at)),
                [b'$'] => return Ok((at == self.text.len()).then_some(at)),
                [b'(', b')', rest @ ..] => return self.open(Capture::Position(at), at, rest, depth),
                [b'(', rest @ ..] => return self.open(Capture::Open(at), at, rest, depth),
                [b')', rest @ ..] => return self.close(at, rest, depth),
                [b'%', b'b', open, close, rest @ ..] => (self.balanced(at, *open, *close), rest),
                [b'%', b'b', ..] => return Err("unbalanced pattern"),
                [b'%', b'f', rest @ ..] if rest.starts_with(b"[") => {
                    let (set, rest) = split_class(rest)?;
                    let holds = |at: Option<usize>| accepts(set, at.and_then(|at| self.text.get(at)).map_or(0, |b| *b));
                    ((!holds(at.checked_sub(1)) && holds(Some(at))).then_some(at), rest)
                }
                [b'%', b'f', ..] => return Err("missing '[' after '%f' in pattern"),
                [b'%', digit @ b'0'..=b'9', rest @ ..] => (self.repeats_capture(at, *digit)?, rest),
                _ => match split_class(pattern)? {
                    (class, [quantifier @ (b'?' | b'*' | b'+' | b'-'), rest @ ..]) => {
                        return self.repeat(at, class, *quantifier, rest, depth);
                    }
                    (class, rest) => (self.accepts_at(class, at).then_some(at + 1), rest),
                },
            };
            let Some(end) = end else { return Ok(None) };
            (at, pattern) = (end, rest);
        }
    }

    fn accepts_at(&self, class: &[u8], at: usize) -> bool {
        self.text.get(at).is_some_and(|byte| accepts(class, *byte))
    }

    /// Matches `class` as often as `quantifier` allows, followed by `rest`.
    fn repeat(&mut self, at: usize, class: &[u8], quantifier: u8, rest: &[u8], depth: usize) -> Matched<Option<usize>> {
        let mut last = at;
        if quantifier == b'-' {
            loop {
                match self.matches(last, rest, depth + 1)? {
                    None if self.accepts_at(class, last) => last += 1,
                    end => return Ok(end),
                }
            }
        }
        while (quantifier != b'?' || last == at) && self.accepts_at(class, last) {
            self.check_stop()?;
            last += 1;
        }
        for next in (at + usize::from(quantifier == b'+')..=last).rev() {
            if let Some(end) = self.matches(next, rest, depth + 1)? {
                return Ok(Some(end));
            }
        }
        Ok(None)
    }

    fn open(&mut self, capture: Capture, at: usize, rest: &[u8], depth: usize) -> Matched<Option<usize>> {
        if self.captures.len() == CAPTURES_MAX {
            return Err("too many captures");
        }
        self.captures.push(capture);
        let end = self.matches(at, rest, depth + 1)?;
        if end.is_none() {
            self.captures.pop();
        }
        Ok(end)
    }

    fn close(&mut self, at: usize, rest: &[u8], depth: usize) -> Matched<Option<usize>> {
        let innermost = self.captures.iter().enumerate().rev().find_map(|(index, capture)| match capture {
            Capture::Open(start) => Some((index, *start)),
            _ => None,
        });
        let (index, start) = innermost.ok_or("invalid pattern capture")?;
        self.captures[index] = Capture::Text(start..at);
        let end = self.matches(at, rest, depth + 1)?;
        if end.is_none() {
            self.captures[index] = Capture::Open(start);
        }
        Ok(end)
    }

    /// Matches `%b`: returns the offset after the `close` that pairs with an `open` at `at`.
    fn balanced(&self, at: usize, open: u8, close: u8) -> Option<usize> {
        let inside = self.text[at..].strip_prefix(&[open])?;
        let mut unclosed = 1_usize;
        let length = inside.iter().position(|byte| {
            if *byte == close {
                unclosed -= 1;
            } else if *byte == open {
                unclosed += 1;
            }
            unclosed == 0
        })?;
        Some(at + length + 2)
    }

    /// Matches a back reference such as `%1`.
    fn repeats_capture(&self, at: usize, digit: u8) -> Matched<Option<usize>> {
        match digit.checked_sub(b'1').and_then(|index| self.captures.get(usize::from(index))) {
            Some(Capture::Text(range)) => {
                Ok(self.text[at..].starts_with(&self.text[range.clone()]).then_some(at + range.len()))
            }
            Some(Capture::Position(_)) => Ok(None),
            Some(Capture::Open(_)) | None => Err("invalid capture index"),
        }
    }
}

/// Splits a pattern after its first class: a byte, an escape such as `%d`, or a set in brackets.
fn split_class(pattern: &[u8]) -> Matched<(&[u8], &[u8])> {
    let length = match pattern {
        [b'%'] => return Err("malformed pattern (ends with '%')"),
        [b'%', ..] => 2,
        [b'[', rest @ ..] => {
            // The first member of a set may be a closing bracket.
            let mut at = 1 + usize::from(rest.starts_with(b"^"));
            loop {
                at += if *pattern.get(at).ok_or("malformed pattern (missing ']')")? == b'%' { 2 } else { 1 };
                if pattern.get(at) == Some(&b']') {
                    break at + 1;
                }
            }
        }
        _ => 1,
    };
    Ok(pattern.split_at(length))
}

fn accepts(class: &[u8], byte: u8) -> bool {
    match class {
        [b'.'] => true,
        [b'%', letter] => escape_accepts(*letter, byte),
        [b'[', b'^', members @ .., b']'] => !set_accepts(members, byte),
        [b'[', members @ .., b']'] => set_accepts(members, byte),
        _ => class == [byte],
    }
}

fn set_accepts(mut members: &[u8], byte: u8) -> bool {
    loop {
        let (is_member, rest) = match members {
            [] => return false,
            [b'%', letter, rest @ ..] => (escape_accepts(*letter, byte), rest),
            [low, b'-', high, rest @ ..] => ((*low..=*high).contains(&byte), rest),
            [member, rest @ ..] => (*member == byte, rest),
        };
        if is_member {
            return true;
        }
        members = rest;
    }
}

fn escape_accepts(letter: u8, byte: u8) -> bool {
    let is_member = match letter.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => byte.is_ascii_whitespace() || byte == 0x0b,
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return letter == byte,
    };
    is_member != letter.is_ascii_uppercase()
}
