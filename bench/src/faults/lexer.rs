//! Splits a scenario line into tokens and parses times, node lists, percentages and clock offsets.

use std::time::Duration;

use super::schedule::ScheduleError;

const TIME_MAX: Duration = Duration::from_secs(7 * 24 * 3_600);
/// Largest delay or jitter that a node can inject.
const DELAY_MAX: Duration = Duration::from_secs(10);
const CLOCK_MAX: Duration = Duration::from_secs(24 * 3_600);

/// A cursor over the tokens of one line, without its comment. `|` is a token even without surrounding spaces.
pub struct Tokens<'a> {
    line: usize,
    words: Vec<(usize, &'a str)>,
    at: usize,
    /// The column after the last character.
    end: usize,
}

impl<'a> Tokens<'a> {
    pub fn of(text: &'a str, line: usize) -> Self {
        let text = text.split('#').next().unwrap_or_default();
        let mut words = Vec::new();
        let mut start = None;
        for (at, letter) in text.char_indices().chain([(text.len(), ' ')]) {
            let stands_alone = letter == '|';
            if letter.is_whitespace() || stands_alone {
                if let Some(from) = start.take() {
                    words.push((from, &text[from..at]));
                }
                if stands_alone {
                    words.push((at, &text[at..at + 1]));
                }
            } else if start.is_none() {
                start = Some(at);
            }
        }
        let column = |at: usize| text[..at].chars().count() + 1;
        let words = words.into_iter().map(|(at, word)| (column(at), word)).collect();
        Self { line, words, at: 0, end: text.trim_end().chars().count() + 1 }
    }

    pub fn peek(&self) -> Option<&'a str> {
        self.words.get(self.at).map(|(_, word)| *word)
    }

    pub fn next(&mut self) -> Option<&'a str> {
        let word = self.peek();
        self.at += usize::from(word.is_some());
        word
    }

    pub fn column(&self) -> usize {
        self.words.get(self.at).map_or(self.end, |(column, _)| *column)
    }

    pub fn here(&self, message: impl Into<String>) -> ScheduleError {
        ScheduleError { line: self.line, column: self.column(), message: message.into() }
    }

    /// Returns the tokens from `column` up to the cursor, joined by spaces.
    pub fn since(&self, column: usize) -> String {
        let words = self.words[..self.at].iter().filter(|(at, _)| *at >= column);
        words.map(|(_, word)| *word).collect::<Vec<_>>().join(" ")
    }

    pub fn wanted(&self, what: &str) -> ScheduleError {
        self.here(match self.peek() {
            Some(word) => format!("'{word}' is not {what}"),
            None => format!("expected {what}"),
        })
    }

    pub fn expect(&mut self, word: &str, hint: &str) -> Result<(), ScheduleError> {
        if self.peek() == Some(word) {
            self.at += 1;
            return Ok(());
        }
        Err(self.wanted(&format!("'{word}', {hint}")))
    }

    pub fn expect_end(&self, allowed: &str) -> Result<(), ScheduleError> {
        if self.peek().is_some() { Err(self.wanted(allowed)) } else { Ok(()) }
    }

    pub fn time(&mut self, what: &str) -> Result<Duration, ScheduleError> {
        let time = self.peek().and_then(|word| humantime::parse_duration(word).ok());
        match time {
            Some(time) if time <= TIME_MAX => {
                self.at += 1;
                Ok(time)
            }
            Some(_) => Err(self.here("this is longer than a week")),
            None => Err(self.wanted(what)),
        }
    }

    /// Converts the next token with `parse`. `what` describes the accepted values.
    pub fn parsed<T>(&mut self, parse: impl FnOnce(&str) -> Option<T>, what: &str) -> Result<T, ScheduleError> {
        let value = self.peek().and_then(parse).ok_or_else(|| self.wanted(what))?;
        self.at += 1;
        Ok(value)
    }

    /// Parses an optional `for TIME`, which must end the line.
    pub fn duration_and_end(&mut self) -> Result<Option<Duration>, ScheduleError> {
        if self.peek() != Some("for") {
            return self.expect_end("`for TIME` or the end of the line").map(|()| None);
        }
        self.next();
        let lasts = self.time("a duration, as in `for 20s`")?;
        self.expect_end("the end of the line").map(|()| Some(lasts))
    }

    pub fn short(&mut self, what: &str) -> Result<Duration, ScheduleError> {
        let column = self.column();
        let time = self.time(what)?;
        let message = match time {
            time if time > DELAY_MAX => format!("a packet can be held for {} s at most", DELAY_MAX.as_secs()),
            time if time.as_micros() == 0 => "a delay must be greater than zero".into(),
            time => return Ok(time),
        };
        Err(ScheduleError { line: self.line, column, message })
    }

    /// Parses `n1` or `n1,n2`. Spaces after the commas are allowed.
    pub fn nodes(&mut self) -> Result<Vec<String>, ScheduleError> {
        let mut nodes: Vec<String> = Vec::new();
        loop {
            let word = match self.peek() {
                Some(word) if word != "|" && word != "->" && word != "for" => word,
                _ => return Err(self.wanted("a node's name, as n1 or n1,n2")),
            };
            for name in word.split(',').filter(|name| !name.is_empty()) {
                let fits = name.chars().all(|letter| letter.is_alphanumeric() || "-_.".contains(letter));
                if !fits {
                    return Err(self.wanted("a node's name, as n1 or n1,n2"));
                }
                if nodes.iter().any(|known| known == name) {
                    return Err(self.here(format!("{name} is named twice")));
                }
                nodes.push(name.to_owned());
            }
            self.at += 1;
            let goes_on = word.ends_with(',') || self.peek().is_some_and(|next| next.starts_with(','));
            if !goes_on {
                return Ok(nodes);
            }
        }
    }

    /// Parses two or more node lists separated by `|`.
    pub fn sides(&mut self) -> Result<Vec<Vec<String>>, ScheduleError> {
        let mut sides = vec![self.nodes()?];
        while self.peek() == Some("|") {
            self.at += 1;
            let column = self.column();
            let side = self.nodes()?;
            if let Some(twice) = side.iter().find(|node| sides.iter().flatten().any(|known| known == *node)) {
                let message = format!("{twice} is on two sides");
                return Err(ScheduleError { line: self.line, column, message });
            }
            sides.push(side);
        }
        if sides.len() < 2 {
            return Err(self.wanted("'|' and the other side, as in `n1 | n2,n3`"));
        }
        Ok(sides)
    }

    /// Parses `5%` or `0.5%` into parts per million.
    pub fn share(&mut self) -> Result<u32, ScheduleError> {
        let percent = self.peek().and_then(|word| word.strip_suffix('%')?.parse::<f64>().ok());
        match percent {
            Some(percent) if percent > 0.0 && percent <= 100.0 => {
                self.at += 1;
                Ok((percent * 10_000.0).round() as u32)
            }
            _ => Err(self.wanted("a share above 0 % and up to 100 %, as 5%")),
        }
    }

    /// Parses `+1h` or `-500ms` into milliseconds.
    pub fn offset(&mut self) -> Result<i64, ScheduleError> {
        let what = "a clock offset, as +1h or -500ms, up to a day";
        let word = self.peek().ok_or_else(|| self.wanted(what))?;
        let (sign, rest) = match word.split_at_checked(1) {
            Some(("+", rest)) => (1, rest),
            Some(("-", rest)) => (-1, rest),
            _ => return Err(self.wanted(what)),
        };
        match humantime::parse_duration(rest) {
            Ok(offset) if offset <= CLOCK_MAX => {
                self.at += 1;
                Ok(sign * offset.as_millis() as i64)
            }
            _ => Err(self.wanted(what)),
        }
    }
}
