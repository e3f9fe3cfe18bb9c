//! Query parameters: their descriptions for OpenAPI, and their parsers.

use bytes::Bytes;

use super::problem::Problem;
use crate::api::http::url;
use crate::data::choices::{Choice, Choices};
use crate::data::id::Namespace;
use crate::ring::slot::SLOTS;
use crate::wire::feed::{BLOCK_MS_MAX, COUNT_MAX};

/// The longest timeout of a request.
pub(super) const TIMEOUT_MAX_MS: u64 = 60_000;
/// The default and the largest number of entries in a page.
const LIMIT_DEFAULT: u32 = 100;
pub(super) const LIMIT_MAX: u32 = 10_000;

/// A query parameter that routes may accept.
pub(super) struct Parameter {
    pub name: &'static str,
    pub description: &'static str,
    pub values: Values,
}

/// The values that a parameter may have.
pub(super) enum Values {
    Text,
    Pattern(&'static str),
    OneOf(&'static [&'static str]),
    Range(u32, u32),
}

const fn parameter(name: &'static str, values: Values, description: &'static str) -> Parameter {
    Parameter { name, description, values }
}

const DURATION: Values = Values::Pattern("^[1-9][0-9]{0,8}(ms|s|m|h|d)$");
const YES_OR_NO: Values = Values::OneOf(&["yes", "no"]);

pub(super) const READ: Parameter = parameter(
    "read",
    Values::Pattern("^(one|two|three|quorum|all|local-quorum|each-quorum|[1-7])$"),
    "The replies that a read waits for. Some writes read first. Default: the node's `consistency.read`.",
);
pub(super) const WRITE: Parameter = parameter(
    "write",
    Values::Pattern("^(any|one|two|three|quorum|all|local-quorum|each-quorum|[1-7])$"),
    "The acknowledgements that a write waits for. Default: the node's `consistency.write`.",
);
pub(super) const DURABLE: Parameter = parameter(
    "durable",
    Values::Pattern("^(none|one|two|three|quorum|all|local-quorum|each-quorum|[1-7])$"),
    "The acknowledgements that must follow an fsync.",
);
pub(super) const ZONES: Parameter =
    parameter("zones", Values::Range(1, 7), "The fewest zones among the acknowledgements.");
pub(super) const OWNERS: Parameter =
    parameter("owners", YES_OR_NO, "With `yes`, fallback nodes do not count toward the level.");
pub(super) const SERIAL: Parameter = parameter(
    "serial",
    YES_OR_NO,
    "With `yes`, each operation is linearizable. With `no`, a read ignores its key's policy.",
);
pub(super) const MAX_AGE: Parameter = parameter(
    "max-age",
    DURATION,
    "One replica answers a read if it can prove that its copy is at most this old, as `500ms`.",
);
pub(super) const FALLBACK: Parameter = parameter(
    "fallback",
    Values::Pattern("^(none|any|one|two|three|quorum|all|local-quorum|each-quorum|[1-7])$"),
    "The level to settle for if too few nodes can be reached. The receipt is then `degraded`.",
);
pub(super) const IF_EQUAL: Parameter =
    parameter("if-equal", Values::Text, "Writes only if the key holds this string. Needs `serial=yes` or a policy.");
pub(super) const IF_ABSENT: Parameter = parameter(
    "if-absent",
    YES_OR_NO,
    "With `yes`, writes only if the key does not exist. Needs `serial=yes` or a policy.",
);
pub(super) const TIMEOUT: Parameter = parameter(
    "timeout",
    DURATION,
    "The time limit of the whole request, as `250ms` or `2s`; at most `60s`. Default: `consistency.timeout`.",
);
pub(super) const DB: Parameter =
    parameter("db", Values::Range(0, Namespace::COUNT as u32 - 1), "The database, as in `SELECT`. Default: 0.");
pub(super) const VIA: Parameter =
    parameter("via", Values::Text, "The name of a member. This node passes the request on to that member.");
pub(super) const TTL: Parameter = parameter("ttl", DURATION, "The time until the value expires, as `30s` or `7d`.");
pub(super) const LIMIT: Parameter =
    parameter("limit", Values::Range(1, LIMIT_MAX), "The size of the page. Default: 100.");
pub(super) const CURSOR: Parameter =
    parameter("cursor", Values::Text, "The `next` field of the previous page. Omit it for the first page.");
pub(super) const MEMBER: Parameter =
    parameter("member", Values::Text, "Reads only this member. The list is empty if the member is absent.");
pub(super) const FIELD: Parameter =
    parameter("field", Values::Text, "Reads only this field. The list is empty if the field is absent.");
pub(super) const MIN: Parameter = parameter("min", Values::Text, "The lowest score to include.");
pub(super) const MAX: Parameter = parameter("max", Values::Text, "The highest score to include.");
pub(super) const REVERSE: Parameter =
    parameter("reverse", YES_OR_NO, "With `yes`, the highest score or the last element comes first.");
pub(super) const OFFSET: Parameter =
    parameter("offset", Values::Range(0, u32::MAX), "The number of members or elements to skip.");
pub(super) const LENGTH: Parameter = parameter("length", YES_OR_NO, "With `yes`, returns only the number of elements.");
pub(super) const MATCH: Parameter = parameter("match", Values::Text, "A glob pattern, as in the Redis command SCAN.");
pub(super) const TYPE: Parameter = parameter(
    "type",
    Values::OneOf(&["string", "set", "hash", "list", "stream", "zset", "hyperloglog", "siblings", "flag"]),
    "Lists only keys of this type. A counter is a string.",
);
pub(super) const SCAN_READ: Parameter = parameter(
    "read",
    Values::OneOf(&["one", "quorum"]),
    "With `quorum`, the request fails unless a majority of each partition's owners answer. Default: `one`.",
);
pub(super) const FEED_CURSOR: Parameter =
    parameter("cursor", Values::Text, "The `cursor` of the previous page, or `$` to start now. Default: all keys.");
pub(super) const PREFIX: Parameter = parameter("prefix", Values::Text, "Lists only the keys with this prefix.");
pub(super) const SHARD: Parameter =
    parameter("shard", Values::Range(0, SLOTS as u32 - 1), "The number of this consumer, below `shards`.");
pub(super) const SHARDS: Parameter =
    parameter("shards", Values::Range(1, SLOTS as u32), "The number of consumers that share the partitions.");
pub(super) const COUNT: Parameter =
    parameter("count", Values::Range(1, COUNT_MAX), "The size of the page. Default: 1000.");
pub(super) const BLOCK: Parameter = parameter(
    "block",
    Values::Range(0, BLOCK_MS_MAX as u32),
    "The milliseconds to wait for a change, on top of `timeout`.",
);
pub(super) const RING: Parameter = parameter("ring", YES_OR_NO, "With `yes`, lists the owners of every partition.");

/// The decoded parameters of one request.
pub(super) struct Query(Vec<(&'static str, Bytes)>);

impl Query {
    /// Decodes a query string. Refuses parameters that are not in `allowed`, so that a misspelt consistency level does
    /// not silently become the default.
    pub fn parse(query: &str, allowed: &[&'static Parameter]) -> Result<Self, Problem> {
        let mut found: Vec<(&'static str, Bytes)> = Vec::new();
        for (name, value) in url::parameters(query) {
            let Some(parameter) = allowed.iter().find(|parameter| parameter.name == name) else {
                let names: Vec<&str> = allowed.iter().map(|parameter| parameter.name).collect();
                let names = names.join(", ");
                return Err(Problem::malformed(format!("this route takes the parameters {names}, but not '{name}'")));
            };
            if found.iter().any(|(earlier, _)| *earlier == name) {
                return Err(Problem::malformed(format!("the parameter '{name}' is given twice")));
            }
            let value = decode(&value.replace('+', " "))?;
            parameter.check(&String::from_utf8_lossy(&value))?;
            found.push((parameter.name, value));
        }
        Ok(Self(found))
    }

    pub fn bytes(&self, parameter: &Parameter) -> Option<&Bytes> {
        self.0.iter().find(|(name, _)| *name == parameter.name).map(|(_, value)| value)
    }

    pub fn text(&self, parameter: &Parameter) -> Option<String> {
        self.bytes(parameter).map(|value| String::from_utf8_lossy(value).into_owned())
    }

    /// Returns the value of a [`Values::Range`] parameter.
    pub fn number(&self, parameter: &Parameter) -> Option<u32> {
        self.text(parameter)?.parse().ok()
    }

    /// Returns the consistency options that this request names. Does not check that the cluster can meet them.
    pub fn choices(&self) -> Result<Choices, Problem> {
        fn parse<T>(
            query: &Query,
            parameter: &Parameter,
            parser: fn(&str) -> Result<T, String>,
        ) -> Result<Option<T>, Problem> {
            let parsed = query.text(parameter).map(|text| parser(&text)).transpose();
            parsed.map_err(|error| Problem::malformed(format!("{}: {error}", parameter.name)))
        }
        Ok(Choices {
            read: parse(self, &READ, str::parse)?,
            write: parse(self, &WRITE, str::parse)?,
            durable: parse(self, &DURABLE, Choice::parse)?.unwrap_or_default(),
            zones: self.number(&ZONES).map(|zones| zones as u8),
            owners_only: self.text(&OWNERS).map(|text| text == "yes"),
            max_age_ms: Choice::Open,
            fallback: parse(self, &FALLBACK, Choice::parse)?.unwrap_or_default(),
        })
    }

    pub fn timeout_ms(&self, default_ms: u64) -> Result<u64, Problem> {
        match self.text(&TIMEOUT).map(|text| duration_ms("timeout", &text)).transpose()? {
            Some(ms) if ms > TIMEOUT_MAX_MS => Err(Problem::unprocessable("timeout: use at most 60s")),
            given => Ok(given.unwrap_or(default_ms.min(TIMEOUT_MAX_MS))),
        }
    }
}

impl Parameter {
    /// Checks `text` against this parameter's allowed words or range. Patterns are checked later, during parsing.
    fn check(&self, text: &str) -> Result<(), Problem> {
        let allowed = match self.values {
            Values::OneOf(words) if !words.contains(&text) => words.join(", "),
            Values::Range(least, most) if !text.parse().is_ok_and(|number: u32| (least..=most).contains(&number)) => {
                format!("a whole number from {least} to {most}")
            }
            _ => return Ok(()),
        };
        Err(Problem::malformed(format!("{}: use {allowed}, not '{text}'", self.name)))
    }
}

/// Decodes `%xx` escapes.
pub(super) fn decode(text: &str) -> Result<Bytes, Problem> {
    let detail = "'%' in the URL is not followed by two hexadecimal digits: write it as %25";
    url::decode(text).map(Bytes::from).map_err(|_| Problem::malformed(detail))
}

/// Parses a positive whole number with a unit. `name` names the parameter or field in the error.
pub(super) fn duration_ms(name: &str, text: &str) -> Result<u64, Problem> {
    let (digits, unit) = text.split_at(text.bytes().take_while(u8::is_ascii_digit).count());
    let units = [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000_u64)];
    match (digits.parse::<u64>(), units.into_iter().find(|(known, _)| *known == unit)) {
        (Ok(count), Some((_, unit_ms))) if digits.len() <= 9 && !digits.starts_with('0') => Ok(count * unit_ms),
        _ => Err(Problem::malformed(format!("{name}: use a whole number and ms, s, m, h or d, as 30s; not '{text}'"))),
    }
}

/// Returns the size of a page.
pub(super) fn page_limit(given: Option<u32>) -> Result<u32, Problem> {
    match given.unwrap_or(LIMIT_DEFAULT) {
        limit @ 1..=LIMIT_MAX => Ok(limit),
        other => Err(Problem::malformed(format!("limit: use a whole number from 1 to {LIMIT_MAX}, not {other}"))),
    }
}

pub(super) fn bad_cursor() -> Problem {
    Problem::unprocessable("cursor: use the `next` field of the previous page")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_parameters_of_the_route_are_accepted() {
        let parse = |query| Query::parse(query, &[&READ, &OWNERS, &MATCH, &LIMIT]);
        let query = parse("read=one&owners=yes&match=a+%ff*").unwrap();
        assert_eq!(query.bytes(&MATCH).unwrap(), &b"a \xff*"[..]);
        let expected = Choices { read: "one".parse().ok(), owners_only: Some(true), ..Choices::default() };
        assert_eq!(query.choices().unwrap(), expected);
        for wrong in ["raed=one", "write=all", "read=one&read=all", "owners=1", "limit=0", "match=%", "match=%1g"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_duration_needs_a_unit() {
        assert_eq!(duration_ms("ttl", "250ms").unwrap(), 250);
        assert_eq!(duration_ms("ttl", "999999999d").unwrap(), 999_999_999 * 86_400_000);
        for wrong in ["", "5", "0s", "-1s", "1.5s", "s", "1000000000d", "1é"] {
            assert!(duration_ms("ttl", wrong).is_err(), "{wrong}");
        }
    }
}
