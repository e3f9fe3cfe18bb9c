//! The record format that `export` writes and `import` reads: one JSON object per line.
//!
//! ```text
//!  {"key":"a","string":"x"}                     {"key":"n","counter":5}
//!  {"key":"s","set":["x","y"]}                  {"key":"h","hash":{"f":"v"}}
//!  {"key":"c","siblings":["x","y"]}             {"key":"f","flag":true}
//!  {"key":"z","zset":{"x":1.5,"y":"inf"}}       {"key":"u","hyperloglog":{"17":3,"9020":1}}
//!  {"key":"a","string":"x","expire_at_ms":1790000000000}
//!  {"db":3,"key":"a","string":"x"}
//! ```
//!
//! `"db"` is the key's namespace. An export omits it for namespace 0. `record` reads it, and the fields of lists and streams.
//!
//! Bytes that are not UTF-8 are written as `{"base64":"..."}` wherever a string is allowed. A hash with such a field
//! name is written as pairs: `"hash":[[field, value], ...]`. An integer may replace its decimal string. One record may
//! hold several values for its key, and a large collection may span several records. A key that holds several types,
//! after writes on both sides of a network partition, has records for each type, all with `"mixes":true` (see
//! [`Item::mixes`]).
//!
//! Data-frame libraries write a gap as `null`, and an integer in a column with gaps as `3.0`. So a field that is `null`
//! counts as absent, and a numeric field accepts a whole number in either form.
//!
//! A string replaces the key's contents (with `"mixes":true`, only its string) and sets its own expiry. All other types
//! are added to the existing value and share the key's expiry. An import never shortens that expiry: the record's
//! expiry applies only if the key did not exist or would have expired earlier.
//!
//! A counter (`INCR`) is exported as its string value, which can be incremented again after import. A round trip
//! therefore preserves every visible value, but not which strings were counters.

use bytes::Bytes;
use serde_json::{Map, Value};

use super::json::{bytes_of_json, json_bytes};
use super::ndjson_types::{Stored, score, sketch};
#[cfg(test)]
use super::record::Record;
use crate::data::decimal::Decimal;
use crate::data::id::Namespace;
use crate::data::op::{Condition, DeadlineCondition, Op, SetExpiry};
use crate::data::types::{RESERVED, RESERVED_NAME, Type};

/// The maximum number of members or fields in one write request. `CHUNK_BYTES` limits their total size.
pub(crate) const CHUNK_ITEMS: usize = 512;
pub(crate) const CHUNK_BYTES: usize = 1 << 20;
/// The approximate size limit of one exported line, which a reader must hold in memory. Each member, field or sibling
/// counts as its length plus `ENTRY_BYTES`.
const LINE_BYTES: usize = 8 << 20;
const ENTRY_BYTES: usize = 32;
/// The names that a record's fields may have.
const FIELDS: &[&str] = &[
    "key",
    "string",
    "counter",
    "set",
    "hash",
    "list",
    "list_offset",
    "stream",
    "zset",
    "hyperloglog",
    "siblings",
    "flag",
    "mixes",
    "expire_at_ms",
    "db",
];

/// One import or export record: a key, its values and its expiry.
#[derive(Clone, PartialEq, Debug)]
pub struct Item {
    pub key: Bytes,
    /// The record's values, in the order in which they are written.
    pub parts: Vec<Part>,
    /// If true, the values are added alongside values of other types that the key holds. If false, a string replaces
    /// other types, and any other type mismatch is rejected as a likely mistake.
    ///
    /// Set by `"mixes":true` or when the record itself has several types. The flag depends only on this record, so the
    /// result is the same when an import is resumed or the file is split.
    pub mixes: bool,
    /// The expiry time, in milliseconds since the Unix epoch.
    pub expire_at_ms: Option<u64>,
}

/// One typed value in a record.
#[derive(Clone, PartialEq, Debug)]
pub enum Part {
    String(Bytes),
    /// An amount to add to the key's current number.
    Counter(Decimal),
    Set(Vec<Bytes>),
    /// The fields of a hash. A sorted set or a HyperLogLog is a hash whose fields have reserved names.
    Hash(Vec<(Bytes, Bytes)>),
    Siblings(Vec<Bytes>),
    Flag(bool),
}

/// One of the write requests that import a record.
#[derive(Clone, PartialEq, Debug)]
pub struct Step {
    pub op: Op,
    /// True if the request is not idempotent, so its operation ID must be journalled before it is sent.
    pub once: bool,
    /// Allows the write alongside values of other types; see [`Item::mixes`].
    pub mixes: bool,
}

impl Item {
    /// Parses one JSON record, and returns its item.
    #[cfg(test)]
    pub fn parse(line: &str) -> Result<Self, String> {
        Record::parse(line).map(|record| record.item)
    }

    /// Reads the fields of a record, except for its namespace, its list and its stream.
    pub(super) fn from_fields(fields: &Map<String, Value>) -> Result<Self, String> {
        let mut item = Self { key: Bytes::new(), parts: Vec::new(), mixes: false, expire_at_ms: None };
        let key = fields.get("key").ok_or("the object has no \"key\"")?;
        item.key = named("key", bytes_of_json(key))?;
        for (name, value) in fields {
            let part = match name.as_str() {
                "key" | "db" | "list" | "list_offset" | "stream" => continue,
                known if value.is_null() && FIELDS.contains(&known) => continue,
                "expire_at_ms" => {
                    let at_ms = whole_number(value).ok_or("expire_at_ms: use whole milliseconds since 1970")?;
                    item.expire_at_ms = Some(at_ms);
                    continue;
                }
                "mixes" => {
                    item.mixes = value.as_bool().ok_or("mixes: use true or false")?;
                    continue;
                }
                "string" => Part::String(named(name, bytes_of_json(value))?),
                "counter" => Part::Counter(named(name, number(value))?),
                "set" => Part::Set(named(name, list(value))?),
                "hash" => Part::Hash(named(name, pairs(value, "[field, value]", bytes_of_json).and_then(unreserved))?),
                "zset" => Part::sorted_set(named(name, pairs(value, "[member, score]", score))?),
                "hyperloglog" => Part::hyperloglog(&named(name, sketch(value))?),
                "siblings" => Part::Siblings(named(name, list(value))?),
                "flag" => Part::Flag(value.as_bool().ok_or("flag: use true or false")?),
                other => return Err(format!("\"{other}\" is not a known field: use {}", FIELDS.join(", "))),
            };
            item.parts.push(part);
        }
        // Write the string first, because setting a string resets the key's counter.
        item.parts.sort_by_key(|part| !matches!(part, Part::String(_)));
        item.mixes |= item.parts.windows(2).any(|pair| pair[0].kind() != pair[1].kind());
        Ok(item)
    }

    /// Serialises the record as one line of JSON, without a line terminator.
    #[cfg(test)]
    pub fn line(&self) -> String {
        Value::Object(self.fields(Namespace::default())).to_string()
    }

    /// Returns the fields of the record, for a key in `namespace`.
    pub(super) fn fields(&self, namespace: Namespace) -> Map<String, Value> {
        let mut fields = Map::new();
        if namespace != Namespace::default() {
            fields.insert("db".into(), namespace.0.into());
        }
        fields.insert("key".into(), json_bytes(&self.key));
        for part in &self.parts {
            let (name, value) = match part {
                Part::String(value) => ("string", json_bytes(value)),
                Part::Counter(sum) => match sum.to_integer() {
                    Some(integer) => ("counter", integer.into()),
                    None => ("counter", sum.to_string().into()),
                },
                Part::Set(members) => ("set", members.iter().map(|member| json_bytes(member)).collect()),
                Part::Hash(pairs) => match Stored::of(pairs) {
                    Some(stored) => stored.json(),
                    None => ("hash", pairs_json(pairs, |value| json_bytes(value))),
                },
                Part::Siblings(values) => ("siblings", values.iter().map(|value| json_bytes(value)).collect()),
                Part::Flag(on) => ("flag", (*on).into()),
            };
            fields.insert(name.into(), value);
        }
        if self.mixes {
            fields.insert("mixes".into(), true.into());
        }
        if let Some(at_ms) = self.expire_at_ms {
            fields.insert("expire_at_ms".into(), at_ms.into());
        }
        fields
    }

    /// Splits the record into records of about 8 MiB at most. Importing all of them restores the original.
    pub fn pieces(self) -> Vec<Self> {
        let Self { key, parts, mixes, expire_at_ms } = self;
        let piece = |part| Self { key: key.clone(), parts: vec![part], mixes, expire_at_ms };
        parts.into_iter().flat_map(Part::pieces).map(piece).collect()
    }

    /// Returns true if the record has expired at `wall_ms` (milliseconds since the Unix epoch).
    pub fn has_ended(&self, wall_ms: u64) -> bool {
        self.expire_at_ms.is_some_and(|at_ms| at_ms <= wall_ms)
    }

    /// Returns true if the record overwrites data (a string, fields, scores or a flag), so that its order among the
    /// key's other records affects the result.
    pub fn order_matters(&self) -> bool {
        self.parts.iter().any(|part| matches!(part, Part::String(_) | Part::Hash(_) | Part::Flag(_)))
    }

    /// Returns true if the record increments a counter.
    pub fn counts(&self) -> bool {
        self.parts.iter().any(|part| matches!(part, Part::Counter(_)))
    }

    /// Returns true if the record can be added to a key that holds a value of type `kind`.
    pub(crate) fn fits_type(&self, kind: Type) -> bool {
        self.mixes || self.parts.iter().all(|part| part.kind() == kind)
    }

    /// Returns the record's expiry if it must be set on the whole key, where it also affects the key's existing values.
    /// Returns `None` if the record has no expiry. Also returns `None` if the record sets a string and no other type,
    /// because `SET` carries its own expiry.
    pub fn shared_deadline(&self) -> Option<u64> {
        let has_string = self.parts.iter().any(|part| matches!(part, Part::String(_)));
        let has_others = self.parts.iter().any(|part| part.kind() != Type::String);
        self.expire_at_ms.filter(|_| has_others || !has_string)
    }

    /// The requests that write this record, in order. If `end_ms` is given, a final request sets it as the key's expiry
    /// (milliseconds since the Unix epoch) unless the key already has one.
    pub fn steps(&self, end_ms: Option<u64>) -> Vec<Step> {
        let mut steps = Vec::new();
        let mut step = |op, once| steps.push(Step { op, once, mixes: self.mixes });
        for part in &self.parts {
            match part {
                Part::String(value) => {
                    let expiry = self.expire_at_ms.map_or(SetExpiry::Never, SetExpiry::At);
                    step(Op::Set { value: value.clone(), expiry, condition: Condition::Always, old: false }, false);
                }
                Part::Counter(by) => step(Op::Increment { by: *by, integer: false }, true),
                Part::Set(members) => {
                    for members in chunks(members, CHUNK_ITEMS, CHUNK_BYTES, Bytes::len) {
                        step(Op::SetAdd { members }, false);
                    }
                }
                Part::Hash(pairs) => {
                    let size = |(field, value): &(Bytes, Bytes)| field.len() + value.len();
                    for fields in chunks(pairs, CHUNK_ITEMS, CHUNK_BYTES, size) {
                        let stored = Stored::of(&fields).map(Stored::into_op);
                        step(stored.unwrap_or(Op::HashSet { fields, absent_only: false }), false);
                    }
                }
                Part::Siblings(values) => {
                    for value in values {
                        step(Op::SiblingsPut { value: value.clone(), context: None }, true);
                    }
                }
                Part::Flag(on) => step(Op::FlagSet { on: *on }, false),
            }
        }
        if end_ms.is_some() {
            // Conditional, so that an expiry set concurrently by another client is kept.
            step(Op::SetDeadline { at_ms: end_ms, condition: DeadlineCondition::None }, false);
        }
        steps
    }
}

impl Part {
    /// The type of a key that holds this value.
    fn kind(&self) -> Type {
        match self {
            Part::String(_) | Part::Counter(_) => Type::String,
            Part::Set(_) => Type::Set,
            Part::Hash(pairs) => pairs.first().map_or(Type::Hash, |(field, _)| Type::of_field(field)),
            Part::Siblings(_) => Type::Siblings,
            Part::Flag(_) => Type::Flag,
        }
    }

    /// Splits a collection into pieces of at most `LINE_BYTES`. A single larger element gets a piece of its own.
    fn pieces(self) -> Vec<Self> {
        let size = |bytes: &Bytes| bytes.len() + ENTRY_BYTES;
        let cut = |list: &[Bytes]| chunks(list, usize::MAX, LINE_BYTES, size).into_iter();
        match self {
            Part::Set(members) => cut(&members).map(Part::Set).collect(),
            Part::Siblings(values) => cut(&values).map(Part::Siblings).collect(),
            Part::Hash(pairs) => {
                let size = |(field, value): &(Bytes, Bytes)| size(field) + size(value);
                chunks(&pairs, usize::MAX, LINE_BYTES, size).into_iter().map(Part::Hash).collect()
            }
            Part::String(_) | Part::Counter(_) | Part::Flag(_) => vec![self],
        }
    }
}

fn named<T>(name: &str, read: Result<T, String>) -> Result<T, String> {
    read.map_err(|why| format!("{name}: {why}"))
}

/// Returns the value of a non-negative whole number, written as `3`, `3.0` or `3e0`.
pub(super) fn whole_number(value: &Value) -> Option<u64> {
    // From 2^53 on, the JSON parser may have rounded one whole number to another.
    let is_exact = |number: &f64| number.fract() == 0.0 && (0.0..(1_u64 << 53) as f64).contains(number);
    value.as_u64().or_else(|| value.as_f64().filter(is_exact).map(|number| number as u64))
}

fn number(value: &Value) -> Result<Decimal, String> {
    let digits = |text: String| text.trim_end_matches(".0").bytes().filter(u8::is_ascii_digit).count();
    let text = match value {
        // The JSON parser has already rounded a number with more than 15 digits to `f64`.
        Value::Number(number) if number.is_f64() && digits(number.to_string()) > 15 => {
            return Err(format!("{number} may have had more digits: put it in quotes"));
        }
        Value::Number(number) => number.to_string(),
        Value::String(text) => text.clone(),
        _ => return Err("use a number".into()),
    };
    Decimal::parse(text.as_bytes()).ok_or_else(|| format!("'{text}' is not a number in the range of a counter"))
}

pub(super) fn list(value: &Value) -> Result<Vec<Bytes>, String> {
    value.as_array().ok_or("use a list")?.iter().map(bytes_of_json).collect()
}

/// Parses an object, or a list of pairs whose first elements are bytes. `form` describes a pair in error messages.
pub(super) fn pairs<T>(
    value: &Value,
    form: &str,
    read: fn(&Value) -> Result<T, String>,
) -> Result<Vec<(Bytes, T)>, String> {
    let pair = |pair: &Value| match pair.as_array().map(Vec::as_slice) {
        Some([name, value]) => Ok((bytes_of_json(name)?, read(value)?)),
        _ => Err(format!("each pair must be {form}")),
    };
    match value {
        Value::Object(fields) => fields.iter().map(|(name, value)| Ok((name.clone().into(), read(value)?))).collect(),
        Value::Array(pairs) => pairs.iter().map(pair).collect(),
        _ => Err(format!("use an object, or a list of {form}")),
    }
}

fn unreserved(pairs: Vec<(Bytes, Bytes)>) -> Result<Vec<(Bytes, Bytes)>, String> {
    match pairs.iter().any(|(field, _)| field.starts_with(RESERVED)) {
        true => Err(RESERVED_NAME.into()),
        false => Ok(pairs),
    }
}

/// Returns `pairs` as an object, or as a list of pairs if a name is not UTF-8.
pub(super) fn pairs_json<T>(pairs: &[(Bytes, T)], json: fn(&T) -> Value) -> Value {
    let text = |(name, value): &(Bytes, T)| Some((std::str::from_utf8(name).ok()?.to_owned(), json(value)));
    match pairs.iter().map(text).collect::<Option<Map<String, Value>>>() {
        Some(fields) => Value::Object(fields),
        None => pairs.iter().map(|(name, value)| Value::from(vec![json_bytes(name), json(value)])).collect(),
    }
}

/// Splits `items` into chunks of at most `items_max` items and `bytes_max` bytes. A single larger item gets a chunk of
/// its own.
pub(crate) fn chunks<T: Clone>(
    items: &[T],
    items_max: usize,
    bytes_max: usize,
    size: impl Fn(&T) -> usize,
) -> Vec<Vec<T>> {
    let mut chunks: Vec<Vec<T>> = Vec::new();
    let mut bytes = 0;
    for item in items {
        let full = chunks.last().is_none_or(|chunk| chunk.len() >= items_max || bytes + size(item) > bytes_max);
        if full {
            chunks.push(Vec::new());
            bytes = 0;
        }
        bytes += size(item);
        if let Some(chunk) = chunks.last_mut() {
            chunk.push(item.clone());
        }
    }
    chunks
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn blob() -> impl Strategy<Value = Bytes> {
        prop_oneof![
            prop::collection::vec(any::<u8>(), 0..16).prop_map(Bytes::from),
            "[a-z0-9 \"\\\\é]{0,12}".prop_map(Bytes::from),
        ]
    }

    fn part() -> impl Strategy<Value = Part> {
        prop_oneof![
            blob().prop_map(Part::String),
            any::<i64>().prop_map(|number| Part::Counter(Decimal::from_integer(number))),
            (-1_000_000_i128..1_000_000).prop_map(|units| Part::Counter(Decimal(units))),
            prop::collection::vec(blob(), 0..6).prop_map(Part::Set),
            prop::collection::btree_map(blob(), blob(), 0..6).prop_map(|map| Part::Hash(map.into_iter().collect())),
            prop::collection::vec(blob(), 0..6).prop_map(Part::Siblings),
            any::<bool>().prop_map(Part::Flag),
        ]
    }

    proptest! {
        #[test]
        fn record_round_trips(
            key in blob(), part in part(), mixes in any::<bool>(), expire_at_ms in any::<Option<u64>>()
        ) {
            let item = Item { key, parts: vec![part], mixes, expire_at_ms };
            let line = item.line();
            prop_assert!(!line.contains('\n'));
            prop_assert_eq!(Item::parse(&line), Ok(item));
        }

        #[test]
        fn any_line_is_read_or_refused(line in ".*") {
            let _ = Item::parse(&line);
        }
    }

    #[test]
    fn several_components_are_written_string_first() {
        let item = Item::parse(r#"{"key":"a","set":["x"],"flag":true,"string":"s","expire_at_ms":5}"#).expect("fine");
        let steps = item.steps(item.shared_deadline());
        assert!(matches!(steps[0].op, Op::Set { expiry: SetExpiry::At(5), .. }));
        assert!(steps.iter().all(|step| step.mixes), "the other types are added alongside the string");
        assert!(matches!(steps[3].op, Op::SetDeadline { at_ms: Some(5), .. }), "they share its expiry");
        assert_eq!(steps.len(), 4);
    }

    #[test]
    fn added_value_sets_the_expiry_conditionally() {
        let item = Item::parse(r#"{"key":"a","set":["x"],"expire_at_ms":5}"#).expect("fine");
        assert_eq!(item.shared_deadline(), Some(5));
        let deadline = Op::SetDeadline { at_ms: Some(5), condition: DeadlineCondition::None };
        assert_eq!(item.steps(Some(5))[1].op, deadline);
        assert_eq!(item.steps(None), item.steps(Some(5))[..1]);
        assert!(item.has_ended(5) && !item.has_ended(4));
        assert!(!Item::parse(r#"{"key":"a","set":["x"]}"#).expect("fine").has_ended(u64::MAX));
    }

    #[test]
    fn string_expiry_is_not_shared() {
        for line in [
            r#"{"key":"a","string":"1","mixes":true,"expire_at_ms":5}"#,
            r#"{"key":"a","string":"1","counter":5,"expire_at_ms":5}"#,
        ] {
            let item = Item::parse(line).expect(line);
            let steps = item.steps(item.shared_deadline());
            assert!(matches!(steps[0].op, Op::Set { expiry: SetExpiry::At(5), .. }), "{line}");
            assert!(!steps.iter().any(|step| matches!(step.op, Op::SetDeadline { .. })), "{line}");
        }
    }

    #[test]
    fn record_fits_only_its_own_type() {
        let fits = |line: &str, kind| Item::parse(line).expect(line).fits_type(kind);
        assert!(fits(r#"{"key":"a","counter":5}"#, Type::String));
        assert!(fits(r#"{"key":"a","set":["x"]}"#, Type::Set));
        assert!(!fits(r#"{"key":"a","set":["x"]}"#, Type::String));
        assert!(!fits(r#"{"key":"a","set":["x"],"mixes":false}"#, Type::String));
    }

    #[test]
    fn mixes_is_explicit_or_implied_by_several_types() {
        let mixes = |line: &str| {
            let item = Item::parse(line).expect(line);
            let steps = item.steps(None);
            assert!(
                steps.iter().all(|step| step.mixes == item.mixes) && item.fits_type(Type::Hash) == item.mixes,
                "{line}"
            );
            item.mixes
        };
        assert!(mixes(r#"{"key":"a","set":["x"],"mixes":true}"#));
        assert!(mixes(r#"{"key":"a","string":"s","mixes":true}"#), "a set beside it stays");
        assert!(mixes(r#"{"key":"a","set":["x"],"flag":true}"#));
        assert!(!mixes(r#"{"key":"a","set":["x"]}"#));
        assert!(!mixes(r#"{"key":"a","string":"1","counter":5}"#), "they are one kind");
    }

    #[test]
    fn only_non_idempotent_steps_are_journalled() {
        let once = |line: &str| {
            let steps = Item::parse(line).expect(line).steps(None);
            steps.iter().map(|step| step.once).collect::<Vec<_>>()
        };
        assert_eq!(once(r#"{"key":"a","counter":5}"#), [true]);
        assert_eq!(once(r#"{"key":"a","siblings":["x","y"]}"#), [true, true]);
        assert_eq!(once(r#"{"key":"a","set":["x"],"hash":{"f":1},"string":"s","flag":false}"#), [false; 4]);
    }

    #[test]
    fn large_collections_are_chunked() {
        let members: Vec<Bytes> = (0..1_200).map(|at| Bytes::from(format!("m{at}"))).collect();
        let parts = vec![Part::Set(members.clone())];
        let item = Item { key: Bytes::from("s"), parts, mixes: false, expire_at_ms: None };
        let mut sent = Vec::new();
        for step in item.steps(None) {
            let Op::SetAdd { members } = step.op else { panic!("an addition") };
            assert!(members.len() <= CHUNK_ITEMS);
            sent.extend(members);
        }
        assert_eq!(sent, members);
        let long = [Bytes::from(vec![0; 20]), Bytes::from("x")];
        assert_eq!(chunks(&long, CHUNK_ITEMS, 10, Bytes::len).len(), 2);
    }

    #[test]
    fn a_large_collection_takes_several_lines_and_a_small_one_stays_whole() {
        let large = |at: u8| Bytes::from(vec![at; LINE_BYTES / 2]);
        let (key, expire_at_ms) = (Bytes::from("k"), Some(5));
        let whole = |part| Item { key: key.clone(), parts: vec![part], mixes: true, expire_at_ms };
        let pieces = |part| whole(part).pieces();
        for part in [
            Part::Set((0..3).map(large).collect()),
            Part::Siblings((0..3).map(large).collect()),
            Part::Hash((0..3).map(|at| (Bytes::from(vec![at]), large(at))).collect()),
        ] {
            let pieces = pieces(part);
            assert_eq!(pieces.len(), 3);
            assert!(pieces.iter().all(|piece| piece.key == key && piece.mixes && piece.expire_at_ms == expire_at_ms));
        }
        for part in [Part::Flag(true), Part::Set((0..3).map(|at| Bytes::from(vec![at])).collect())] {
            assert_eq!(pieces(part.clone()), [whole(part)]);
        }
    }

    #[test]
    fn whole_numbers_may_have_a_decimal_point_and_null_is_an_absent_field() {
        for (written, plain) in [
            (r#""string":"v","db":3.0,"expire_at_ms":4.1e12"#, r#""string":"v","db":3,"expire_at_ms":4100000000000"#),
            (r#""counter":123456789012345.0"#, r#""counter":123456789012345"#),
            (r#""hyperloglog":{"7":3.0}"#, r#""hyperloglog":{"7":3}"#),
            (r#""flag":true,"db":null,"expire_at_ms":null,"mixes":null,"string":null,"set":null"#, r#""flag":true"#),
        ] {
            let parse = |fields: &str| Record::parse(&format!(r#"{{"key":"k",{fields}}}"#)).expect(fields);
            assert_eq!(parse(written), parse(plain));
        }
    }

    #[test]
    fn parse_errors_name_the_accepted_forms() {
        for (line, expected) in [
            ("", "invalid JSON"),
            ("[1]", "this is a JSON array"),
            ("1", "one object"),
            (r#"{"string":"x"}"#, "no \"key\""),
            (r#"{"key":"a"}"#, "holds no value"),
            (r#"{"key":"a","strin":"x"}"#, "use key, string, counter"),
            (r#"{"key":"a","counter":"many"}"#, "not a number"),
            (r#"{"key":"a","set":"x"}"#, "use a list"),
            (r#"{"key":"a","hash":[["f"]]}"#, "[field, value]"),
            (r#"{"key":{"base64":"%"},"string":"x"}"#, "base64 is damaged"),
            (r#"{"key":"a","flag":1}"#, "true or false"),
            (r#"{"key":"a","string":"x","expire_at_ms":-1}"#, "milliseconds since 1970"),
            (r#"{"key":"a","string":"x","expire_at_ms":1e30}"#, "milliseconds since 1970"),
            (r#"{"key":"a","string":"x","db":0.5}"#, "from 0 to 15"),
            (r#"{"key":"a","string":3.0}"#, "put it in quotes"),
            (r#"{"key":"a","string":null}"#, "holds no value"),
            (r#"{"key":"a","string":"x","strin":null}"#, "not a known field"),
            (r#"{"key":null,"string":"x"}"#, "key: use a string"),
        ] {
            let error = Item::parse(line).expect_err(line);
            assert!(error.contains(expected), "{line}: {error}");
        }
    }
}
