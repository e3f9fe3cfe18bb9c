//! The JSON forms of sorted sets and HyperLogLogs in import and export records.
//!
//! A sorted set maps members to scores, or lists `[member, score]` pairs if a member is not UTF-8. A score is a number
//! or a string, which can also be `inf` or `-inf`. A HyperLogLog maps the numbers of its nonzero registers to their
//! values.
//!
//! Both types are held as a [`Part::Hash`] with reserved field names.

use bytes::Bytes;
use serde_json::Value;

use super::ndjson::{Part, pairs_json, whole_number};
use crate::data::hyperloglog::{REGISTER_MAX, REGISTERS, Sketch, SketchOp};
use crate::data::op::Op;
use crate::data::sorted::{self, ScoreRule, Scored, SortedOp, format_score, parse_score};
use crate::data::types::Type;

impl Part {
    pub(crate) fn sorted_set(members: Vec<Scored>) -> Self {
        Part::Hash(
            members.iter().map(|(member, score)| (sorted::field(member), sorted::encode_score(*score))).collect(),
        )
    }

    pub(crate) fn hyperloglog(sketch: &Sketch) -> Self {
        Part::Hash(vec![(Type::HyperLogLog.field(&[]), sketch.registers().into())])
    }
}

/// The sorted set or HyperLogLog in a [`Part::Hash`].
pub(super) enum Stored {
    SortedSet(Vec<Scored>),
    HyperLogLog(Sketch),
}

impl Stored {
    /// Decodes `pairs` as a sorted set or a HyperLogLog. Returns `None` if they are the fields of an ordinary hash.
    pub(super) fn of(pairs: &[(Bytes, Bytes)]) -> Option<Self> {
        let scored =
            |(field, score): &(Bytes, Bytes)| Some((Type::SortedSet.entry(field)?, sorted::decode_score(score)?));
        match pairs {
            [] => None,
            [(field, registers)] if Type::of_field(field) == Type::HyperLogLog => {
                Sketch::from_registers(registers).map(Self::HyperLogLog)
            }
            _ => pairs.iter().map(scored).collect::<Option<_>>().map(Self::SortedSet),
        }
    }

    /// Returns the name and the value of the JSON field that represents this value in an export record.
    pub(super) fn json(&self) -> (&'static str, Value) {
        match self {
            Self::SortedSet(members) => ("zset", pairs_json(members, |score| score_json(*score))),
            Self::HyperLogLog(sketch) => ("hyperloglog", sketch_json(sketch)),
        }
    }

    /// Returns the operation that adds this value to a key.
    pub(super) fn into_op(self) -> Op {
        match self {
            Self::SortedSet(members) => {
                Op::from(SortedOp::Add { members, rule: ScoreRule::ALWAYS, counts_changes: false })
            }
            Self::HyperLogLog(sketch) => Op::from(SketchOp::Merge(sketch)),
        }
    }
}

pub(super) fn score(value: &Value) -> Result<f64, String> {
    let parsed = value.as_str().map_or_else(|| value.as_f64(), |text| parse_score(text.as_bytes()));
    parsed.ok_or_else(|| format!("{value} is not a score: use a number, \"inf\" or \"-inf\""))
}

fn score_json(score: f64) -> Value {
    if score.is_finite() { score.into() } else { format_score(score).into() }
}

pub(super) fn sketch(value: &Value) -> Result<Sketch, String> {
    let invalid = || format!("use an object that maps registers below {REGISTERS} to values up to {REGISTER_MAX}");
    let mut registers = vec![0; REGISTERS];
    for (number, value) in value.as_object().ok_or_else(invalid)? {
        let register = number.parse::<usize>().ok().and_then(|number| registers.get_mut(number)).ok_or_else(invalid)?;
        *register = whole_number(value).and_then(|value| u8::try_from(value).ok()).ok_or_else(invalid)?;
    }
    Sketch::from_registers(&registers).ok_or_else(invalid)
}

fn sketch_json(sketch: &Sketch) -> Value {
    let used = sketch.registers().into_iter().enumerate().filter(|(_, value)| *value != 0);
    Value::Object(used.map(|(number, value)| (number.to_string(), value.into())).collect())
}

#[cfg(test)]
mod tests {
    use crate::records::ndjson::Item;

    #[test]
    fn records_round_trip() {
        for line in [
            r#"{"key":"z","zset":{"a":0.1,"b":"-inf","c":5e-324}}"#,
            r#"{"key":"z","zset":[[{"base64":"/w=="},2.0]]}"#,
            r#"{"hyperloglog":{"0":51,"16383":1},"key":"u"}"#,
            r#"{"hyperloglog":{},"key":"u"}"#,
        ] {
            let item = Item::parse(line).expect(line);
            assert_eq!(Item::parse(&item.line()), Ok(item), "{line}");
        }
    }

    #[test]
    fn invalid_values_name_their_field() {
        for (field, value) in [
            ("zset", r#"{"a":"nan"}"#),
            ("zset", r#"{"a":null}"#),
            ("zset", r#"["a"]"#),
            ("hyperloglog", r#"{"16384":1}"#),
            ("hyperloglog", r#"{"1":52}"#),
            ("hyperloglog", "[]"),
            ("hash", r#"[[{"base64":"/wB0d/6c4Xo="},"1"]]"#),
        ] {
            let error = Item::parse(&format!(r#"{{"key":"k","{field}":{value}}}"#)).expect_err(value);
            assert!(error.starts_with(field), "{error}");
        }
    }
}
