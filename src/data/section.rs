//! Sections: the runs of a key's reserved fields that are read in the order of their names.
//!
//! A list is one section, and a stream has several. The list index keeps the order and the length of each.
//!
//! ```text
//! field name = RESERVED | section | name
//! section    = 'l'                                       a list's elements
//!            | 't' 'e', 't' 'h' or 't' 'g'               a stream's entries, head or groups
//!            | 't' 'p' or 't' 'c' | length u32 | group   a group's pending entries or consumers
//! ```

use std::borrow::Cow;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::path::{Component, Path};
use super::types::RESERVED;

/// The common start of the names in a section. No section is a prefix of another.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct Section(Cow<'static, [u8]>);

impl Default for Section {
    fn default() -> Self {
        Self::LIST
    }
}

impl Section {
    pub const LIST: Self = Self(Cow::Borrowed(b"l"));
    pub const ENTRIES: Self = Self(Cow::Borrowed(b"te"));
    /// Its only row has the empty name.
    pub const HEAD: Self = Self(Cow::Borrowed(b"th"));
    pub const GROUPS: Self = Self(Cow::Borrowed(b"tg"));

    pub fn pending(group: &[u8]) -> Self {
        Self::of_group(b"tp", group)
    }

    pub fn consumers(group: &[u8]) -> Self {
        Self::of_group(b"tc", group)
    }

    fn of_group(code: &[u8], group: &[u8]) -> Self {
        Self([code, &(group.len() as u32).to_be_bytes()[..], group].concat().into())
    }

    /// Splits a field name into its section and its name there. Returns `None` for a field outside lists and streams.
    pub fn split(field: &[u8]) -> Option<(Self, &[u8])> {
        let (section, name) = Self::split_bytes(field)?;
        let section = match section {
            b"l" => Self::LIST,
            b"te" => Self::ENTRIES,
            b"th" => Self::HEAD,
            b"tg" => Self::GROUPS,
            _ => Self(section.to_vec().into()),
        };
        Some((section, name))
    }

    /// Like [`Self::split`], without copying a group's name.
    pub fn split_bytes(field: &[u8]) -> Option<(&[u8], &[u8])> {
        let rest = field.strip_prefix(RESERVED)?;
        rest.split_at_checked(match rest {
            [b'l', ..] => 1,
            [b't', b'e' | b'h' | b'g', ..] => 2,
            [b't', _, group @ ..] => 6 + u32::from_be_bytes(*group.first_chunk()?) as usize,
            _ => return None,
        })
    }

    /// Returns the group whose pending entries or consumers this section holds.
    pub fn group(&self) -> Option<&[u8]> {
        self.0.get(6..)
    }

    /// Returns true for groups and consumers. Every delivery rewrites their rows, so the index has no hash or copy of them.
    pub fn indexes_only_names(&self) -> bool {
        matches!(self.as_bytes(), [b't', b'g' | b'c', ..])
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    pub fn field(&self, name: &[u8]) -> Bytes {
        [RESERVED, self.as_bytes(), name].concat().into()
    }

    pub fn path(&self, name: &[u8]) -> Path {
        Path::new(Component::Field, self.field(name))
    }

    /// Returns the name of the row at `path`, if that row is in this section.
    pub fn name_at(&self, path: &Path) -> Option<Bytes> {
        let is_own = path.component == Component::Field && path.member.strip_prefix(RESERVED)?.starts_with(&self.0);
        is_own.then(|| path.member.slice(RESERVED.len() + self.0.len()..))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_belongs_to_one_section() {
        let all =
            [Section::LIST, Section::ENTRIES, Section::pending(b"a"), Section::pending(b"ab"), Section::consumers(b"")];
        for section in &all {
            let path = section.path(b"bc");
            assert_eq!(Section::split(&path.member), Some((section.clone(), &b"bc"[..])));
            assert_eq!(all.iter().filter_map(|other| other.name_at(&path)).count(), 1);
        }
    }
}
