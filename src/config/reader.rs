//! Reads individual settings from a TOML document, the environment and `--set`. The reader records the source of each
//! value and collects all problems, so that one run reports every error with its line and the allowed values.
//!
//! There is no separate schema: a setting is known because the caller reads it. Keys left unread are reported as
//! unknown, with a suggested spelling.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::ops::Range;

use toml::de::{DeTable, DeValue};

use super::kinds::{Kind, Raw};
use crate::admin::format;
use crate::net::secret::{has_private_key, has_secret};

const ENVIRONMENT_PREFIX: &str = "TIDEWATER_";
/// `TIDEWATER_*` variables that are command-line options rather than node settings, and so cause no warning.
const CLI_VARIABLES: [&str; 11] =
    ["CONFIG", "CONNECT", "ZONE", "TLS", "TIMEOUT", "READ", "WRITE", "DURABLE", "ZONES", "OWNERS", "NEW_CLUSTER"];

/// The source of a setting's value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    /// A position in the configuration file, counted from 1.
    File {
        line: usize,
        column: usize,
    },
    Environment(String),
    Flag,
    /// Not given: the default applies, or a required setting is missing.
    Nowhere,
}

/// One configuration error, with its source and the name of the setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    pub place: Place,
    /// The setting's name. Empty if the problem concerns no single setting, such as a TOML syntax error.
    pub field: String,
    pub message: String,
}

/// All problems found in a configuration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct ConfigError {
    /// The file name as the user gave it.
    pub origin: String,
    /// Sorted by source position; never empty.
    pub problems: Vec<Problem>,
}

impl fmt::Display for ConfigError {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        for (at, problem) in self.problems.iter().enumerate() {
            if at > 0 {
                out.write_str("\n")?;
            }
            match &problem.place {
                Place::File { line, column } => write!(out, "{}:{line}:{column}: ", self.origin)?,
                Place::Environment(variable) => write!(out, "environment variable {variable}: ")?,
                Place::Flag => out.write_str("--set: ")?,
                Place::Nowhere => write!(out, "{}: ", self.origin)?,
            }
            if !problem.field.is_empty() {
                write!(out, "{}: ", problem.field)?;
            }
            out.write_str(&problem.message)?;
        }
        Ok(())
    }
}

/// The effective value of one setting and its source: one line of `tidewater node --check`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Meaning {
    pub field: String,
    pub value: String,
    pub place: Place,
}

/// One TOML table. A table that is absent reads as empty.
#[derive(Clone)]
pub struct Section<'a> {
    /// The path shown in errors, such as `layout.members[2]`; empty for the root.
    name: String,
    /// The path without list indices.
    schema: String,
    table: Option<&'a DeTable<'a>>,
    place: Place,
}

impl Section<'_> {
    /// Returns the full name of the setting `name` in this section.
    pub(super) fn field(&self, name: &str) -> String {
        joined(&self.name, name)
    }
}

struct Override {
    place: Place,
    text: String,
}

/// Reads the settings of one document and collects their problems.
pub struct Reader<'a> {
    origin: String,
    text: &'a str,
    overrides: BTreeMap<String, Override>,
    problems: Vec<Problem>,
    /// Names of all settings and sections requested so far, without list indices.
    known: Vec<String>,
    places: HashMap<String, Place>,
    meanings: Vec<Meaning>,
    /// Warnings about secrets that are accepted, but probably not as their author meant.
    suspect_secrets: Vec<String>,
}

impl<'a> Reader<'a> {
    /// Creates a reader for the TOML source `text` of the file `origin`. Variables in `environment` that start with
    /// `TIDEWATER_` override the file, and `flags` (`name=value`) override both.
    pub fn new(origin: &str, text: &'a str, environment: &[(String, String)], flags: &[String]) -> Self {
        let mut reader = Self {
            origin: origin.to_owned(),
            text,
            overrides: BTreeMap::new(),
            problems: Vec::new(),
            known: Vec::new(),
            places: HashMap::new(),
            meanings: Vec::new(),
            suspect_secrets: Vec::new(),
        };
        for (variable, text) in environment {
            let Some(name) = variable.strip_prefix(ENVIRONMENT_PREFIX) else { continue };
            let field = name.to_ascii_lowercase().replace("__", ".");
            let place = Place::Environment(variable.clone());
            reader.overrides.insert(field, Override { place, text: text.clone() });
        }
        let ends_name = |letter: char| !letter.is_alphanumeric() && !"._-[]".contains(letter);
        for flag in flags {
            if flag.split('=').next().is_some_and(has_private_key) {
                reader.problem(Place::Flag, "", "a private key is not an assignment: use name=value".to_owned());
                continue;
            }
            match flag.split_once('=').filter(|(field, _)| !field.trim().contains(ends_name)) {
                Some((field, text)) => {
                    let given = Override { place: Place::Flag, text: text.to_owned() };
                    reader.overrides.insert(field.trim().to_owned(), given);
                }
                None => {
                    // The text after the name may be a secret.
                    let start = flag.split_once(ends_name).map_or_else(|| flag.clone(), |(name, _)| format!("{name}…"));
                    reader.problem(Place::Flag, "", format!("'{start}' is not an assignment: use name=value"));
                }
            }
        }
        reader
    }

    /// Returns the section for the document's top level.
    pub fn root(&self, table: Option<&'a DeTable<'a>>) -> Section<'a> {
        Section { name: String::new(), schema: String::new(), table, place: Place::Nowhere }
    }

    /// Returns the table `name` inside `parent`.
    pub fn section(&mut self, parent: &Section<'a>, name: &str) -> Section<'a> {
        let mut section = self.child(parent, name);
        let Some((value, place)) = self.find(parent, name) else { return section };
        match value.as_table() {
            Some(table) => section.table = Some(table),
            None => {
                let given = shown(value);
                self.problem(place.clone(), &section.name, format!("{given} is not a section: use [{}]", section.name));
            }
        }
        self.places.insert(section.name.clone(), place.clone());
        section.place = place;
        section
    }

    /// Returns the tables of the array `name` inside `parent`. Errors number them from 1.
    pub fn sections(&mut self, parent: &Section<'a>, name: &str) -> Vec<Section<'a>> {
        let list = self.child(parent, name);
        let Some((value, place)) = self.find(parent, name) else { return Vec::new() };
        self.places.insert(list.name.clone(), place.clone());
        let tables: Option<Vec<_>> = value.as_array().map(|array| {
            array.iter().filter_map(|item| item.get_ref().as_table().map(|table| (table, item.span()))).collect()
        });
        match (tables, value.as_array().map(|array| array.len())) {
            (Some(tables), Some(count)) if tables.len() == count => {
                let number = |(at, (table, span)): (usize, (&'a DeTable<'a>, Range<usize>))| Section {
                    name: format!("{}[{}]", list.name, at + 1),
                    schema: list.schema.clone(),
                    table: Some(table),
                    place: self.place(span),
                };
                tables.into_iter().enumerate().map(number).collect()
            }
            _ => {
                let message = format!("{} is not a list of sections: use [[{}]]", shown(value), list.name);
                self.problem(place, &list.name, message);
                Vec::new()
            }
        }
    }

    /// Reads an optional setting. Returns `default` if it is absent or invalid; an invalid value is recorded as a
    /// problem.
    pub fn or<T>(&mut self, section: &Section<'a>, name: &str, kind: Kind<T>, default: T) -> T {
        self.read(section, name, kind, Some(default)).expect("`read` returns the default if there is no valid value")
    }

    /// Reads a required setting. Records a problem and returns `None` if it is absent or invalid.
    pub fn required<T>(&mut self, section: &Section<'a>, name: &str, kind: Kind<T>) -> Option<T> {
        let allowed = kind.allowed.clone();
        let field = self.child(section, name).name;
        let value = self.read(section, name, kind, None);
        if value.is_none() && !self.places.contains_key(&field) {
            self.problem(section.place.clone(), &field, format!("is missing: use {allowed}"));
        }
        value
    }

    fn read<T>(&mut self, section: &Section<'a>, name: &str, kind: Kind<T>, default: Option<T>) -> Option<T> {
        let Section { name: field, schema, .. } = self.child(section, name);
        // Settings inside an array of tables cannot be overridden from outside the file.
        let given = if field == schema { self.overrides.remove(&field) } else { None };
        let parse = |raw: Raw, quoted: String| match raw.text() {
            Some(text) if !kind.secret && has_private_key(text) => {
                Err("the given value is a private key, which".to_owned())
            }
            _ => (kind.read)(raw).ok_or(quoted),
        };
        let (value, place) = match (given, self.find(section, name)) {
            (Some(Override { place, text }), _) => {
                (parse(Raw::Typed(&text), format!("'{}'", text.escape_debug())), place)
            }
            (None, Some((value, place))) => (parse(Raw::Toml(value), shown(value)), place),
            (None, None) => {
                if let Some(default) = &default {
                    self.meanings.push(Meaning { field, value: (kind.show)(default), place: Place::Nowhere });
                }
                return default;
            }
        };
        self.places.insert(field.clone(), place.clone());
        match value {
            Ok(value) => {
                self.meanings.push(Meaning { field, value: format::message(&(kind.show)(&value)), place });
                Some(value)
            }
            Err(given) => {
                let given = if kind.secret { "the given value".into() } else { given };
                self.problem(place, &field, format!("{given} is not allowed: use {}", kind.allowed));
                default
            }
        }
    }

    /// Returns the text that a variable or flag gives for `field`, until the setting is read.
    pub(super) fn override_mut(&mut self, field: &str) -> Option<&mut String> {
        self.overrides.get_mut(field).map(|given| &mut given.text)
    }

    /// Records a warning about a secret, which must not quote the secret.
    pub(super) fn suspect_secret(&mut self, warning: String) {
        self.suspect_secrets.push(warning);
    }

    pub(super) fn suspect_secret_count(&self) -> usize {
        self.suspect_secrets.len()
    }

    /// Records a problem if the file has the section `name`, which the other settings rule out.
    pub(super) fn forbid(&mut self, parent: &Section<'a>, name: &str, message: &str) {
        let field = self.child(parent, name).name;
        if let Some((_, place)) = self.find(parent, name) {
            self.problem(place, &field, message.to_owned());
        }
    }

    /// Returns true if the file has the setting or section `name` in `parent`.
    pub(super) fn has(&self, parent: &Section<'a>, name: &str) -> bool {
        self.find(parent, name).is_some()
    }

    /// Returns true if the file, the environment or a flag has given a value for `field`, valid or not.
    pub(super) fn is_given(&self, field: &str) -> bool {
        self.places.contains_key(field)
    }

    /// Records a problem with `field`, located where the setting or its nearest enclosing section was given.
    pub fn fault(&mut self, field: &str, message: String) {
        let mut name = field;
        loop {
            if let Some(place) = self.places.get(name) {
                let place = place.clone();
                return self.problem(place, field, message);
            }
            match name.rsplit_once('.') {
                Some((parent, _)) => name = parent,
                None => return self.problem(Place::Nowhere, field, message),
            }
        }
    }

    /// Lets [`Reader::fault`] find the source position of a setting in `section` under the name `{alias}.{setting}`
    /// too.
    pub fn alias(&mut self, section: &Section<'a>, alias: &str) {
        let prefix = format!("{}.", section.name);
        let inner = self.places.iter().filter_map(|(name, place)| Some((name.strip_prefix(&prefix)?, place)));
        let mut found: Vec<(String, Place)> =
            inner.map(|(name, place)| (format!("{alias}.{name}"), place.clone())).collect();
        found.push((alias.to_owned(), section.place.clone()));
        self.places.extend(found);
    }

    /// Checks for unknown settings and finishes. Returns the effective values and warnings, or all problems.
    pub fn finish(mut self, root: &Section<'a>) -> Result<(Vec<Meaning>, Vec<String>), ConfigError> {
        if let Some(table) = root.table {
            self.unknown(table, "", "");
        }
        let mut warnings = std::mem::take(&mut self.suspect_secrets);
        for (field, given) in std::mem::take(&mut self.overrides) {
            let hint = self.suggest(&field, "").map(|hint| format!("; did you mean {hint}?")).unwrap_or_default();
            match given.place {
                // Only a warning: container platforms set such variables to announce services.
                Place::Environment(variable) => {
                    if !CLI_VARIABLES.contains(&&variable[ENVIRONMENT_PREFIX.len()..]) {
                        warnings.push(format!("environment variable {variable} is not a setting{hint}"));
                    }
                }
                place => self.problem(place, &field, format!("there is no such setting{hint}")),
            }
        }
        if self.problems.is_empty() {
            return Ok((self.meanings, warnings));
        }
        let mut problems = self.problems;
        problems.sort_by_key(|problem| match problem.place {
            Place::File { line, column } => (0, line, column),
            Place::Nowhere => (1, 0, 0),
            Place::Environment(_) => (2, 0, 0),
            Place::Flag => (3, 0, 0),
        });
        problems.dedup();
        Err(ConfigError { origin: self.origin, problems })
    }

    /// Returns the names of all settings and sections requested so far, without list indices.
    pub fn known(&self) -> &[String] {
        &self.known
    }

    /// Returns true if no problem has been recorded so far.
    pub fn is_fine(&self) -> bool {
        self.problems.is_empty()
    }

    fn unknown(&mut self, table: &'a DeTable<'a>, name: &str, schema: &str) {
        for (key, value) in table {
            let field = joined(name, key.get_ref());
            let inner = joined(schema, key.get_ref());
            let prefix = format!("{inner}.");
            let is_section = self.known.iter().any(|known| known.starts_with(&prefix));
            if !is_section && !self.known.contains(&inner) {
                let hint = self.suggest(&inner, schema).map(|hint| format!("; did you mean {hint}?"));
                let allowed = || format!("; valid names: {}", self.names_in(schema).join(", "));
                let message = format!("there is no such setting{}", hint.unwrap_or_else(allowed));
                self.problem(self.place(key.span()), &field, message);
                continue;
            }
            match value.get_ref() {
                DeValue::Table(table) if is_section => self.unknown(table, &field, &inner),
                DeValue::Array(array) if is_section => {
                    for (at, item) in array.iter().enumerate() {
                        if let Some(table) = item.get_ref().as_table() {
                            self.unknown(table, &format!("{field}[{}]", at + 1), &inner);
                        }
                    }
                }
                _ => {}
            }
        }
    }

    /// Suggests a known setting for the unknown `field`: one with a similar spelling, else one with the same last
    /// component, else one with a similar prefix in the same section.
    fn suggest(&self, field: &str, schema: &str) -> Option<String> {
        let like = |known: &&String| strsim::damerau_levenshtein(known, field) <= 1 + field.len() / 6;
        let near = self.known.iter().filter(like).min_by_key(|known| strsim::damerau_levenshtein(known, field));
        let last = field.rsplit('.').next().unwrap_or(field);
        let elsewhere = || self.known.iter().find(|known| known.rsplit('.').next() == Some(last));
        let beginning = || {
            let inside = self
                .known
                .iter()
                .filter(|known| joined(schema, "") == known[..joined(schema, "").len().min(known.len())]);
            inside
                .min_by(|a, b| strsim::jaro_winkler(b, field).total_cmp(&strsim::jaro_winkler(a, field)))
                .filter(|known| strsim::jaro_winkler(known, field) > 0.9)
        };
        near.or_else(elsewhere).or_else(beginning).cloned()
    }

    fn names_in(&self, schema: &str) -> Vec<&str> {
        let prefix = joined(schema, "");
        let mut names: Vec<&str> = self
            .known
            .iter()
            .filter_map(|known| known.strip_prefix(&prefix))
            .map(|rest| rest.split('.').next().unwrap_or(rest))
            .collect();
        names.dedup();
        names
    }

    fn child(&mut self, section: &Section<'a>, name: &str) -> Section<'a> {
        let schema = joined(&section.schema, name);
        if !self.known.contains(&schema) {
            self.known.push(schema.clone());
        }
        let name = joined(&section.name, name);
        Section { name, schema, table: None, place: section.place.clone() }
    }

    fn find(&self, section: &Section<'a>, name: &str) -> Option<(&'a DeValue<'a>, Place)> {
        let (key, value) = section.table?.iter().find(|(key, _)| key.get_ref() == name)?;
        Some((value.get_ref(), self.place(key.span())))
    }

    fn problem(&mut self, place: Place, field: &str, message: String) {
        self.problems.push(Problem { place, field: field.to_owned(), message });
    }

    fn place(&self, span: Range<usize>) -> Place {
        place_in(self.text, span.start)
    }
}

/// Converts the byte offset `at` to a line and column, counted from 1. Columns count characters.
pub fn place_in(text: &str, at: usize) -> Place {
    let mut at = at.min(text.len());
    while !text.is_char_boundary(at) {
        at -= 1;
    }
    let before = &text[..at];
    let line_start = before.rfind('\n').map_or(0, |end| end + 1);
    Place::File { line: before.matches('\n').count() + 1, column: before[line_start..].chars().count() + 1 }
}

fn joined(section: &str, name: &str) -> String {
    if section.is_empty() { name.to_owned() } else { format!("{section}.{name}") }
}

/// Formats a value for an error message: scalars truncated to 60 characters, other values by their type.
fn shown(value: &DeValue) -> String {
    let cut = |text: &str| match text.char_indices().nth(60) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    };
    match value {
        DeValue::String(text) if has_secret(text) => "the given value".into(),
        DeValue::String(text) => format!("\"{}\"", cut(&text.escape_debug().to_string())),
        DeValue::Integer(number) => cut(&number.to_string()),
        DeValue::Float(number) => cut(&number.to_string()),
        DeValue::Boolean(is) => is.to_string(),
        DeValue::Datetime(_) => "a date".into(),
        DeValue::Array(_) => "this list".into(),
        DeValue::Table(_) => "a section".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_count_lines_and_characters_from_one() {
        let text = "a = 1\nbéé = 2\n";
        assert_eq!(place_in(text, 0), Place::File { line: 1, column: 1 });
        assert_eq!(place_in(text, text.find('2').unwrap()), Place::File { line: 2, column: 7 });
        assert_eq!(place_in(text, 9_999), Place::File { line: 3, column: 1 });
    }
}
