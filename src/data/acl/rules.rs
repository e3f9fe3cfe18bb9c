//! The rules of `ACL SETUSER`: parses them, applies them to a user, and describes a user in the same syntax.

use std::fmt;

use bytes::Bytes;
use thiserror::Error;

use super::catalog::{ALWAYS_ALLOWED, Selection};
use super::commands::CommandRules;
use super::password::{Fingerprint, Salt, Secret};
use super::user::{ALL_CATEGORIES, Patterns, User};
use super::{Category, keyword, printable};

/// Maximum number of rules in one change.
const RULES_MAX: usize = 256;
/// Maximum number of passwords of one user. One `ACL SETUSER` may give at most twice this many passwords to add or
/// remove, because each costs a slow hash. Removals by fingerprint do not count.
const PASSWORDS_MAX: usize = 8;
const PASSWORD_BYTES_MAX: usize = 512;
const PATTERN_BYTES_MAX: usize = 256;
/// One user's limits: the number of patterns of each kind (read, write, channel), and the bytes of all its patterns.
const PATTERNS_MAX: usize = 64;
const ALL_PATTERNS_BYTES_MAX: usize = 8 << 10;

/// One rule. Neither `Debug` nor `Display` shows a password.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Rule {
    Enable(bool),
    AddPassword(Secret),
    RemovePassword(Secret),
    RemoveFingerprint(Fingerprint),
    NoPassword,
    ResetPasswords,
    Keys {
        pattern: Bytes,
        read: bool,
        write: bool,
    },
    ResetKeys,
    Channels(Bytes),
    ResetChannels,
    /// Grants or removes one category, or all of them if `category` is `None`.
    Category {
        category: Option<Category>,
        is_granted: bool,
    },
    /// Grants or removes single commands.
    Commands {
        selection: Selection,
        is_granted: bool,
    },
    Reset,
    /// A rule of Redis without effect: Tidewater has no selectors, and `RESTORE` checks every payload.
    NotApplicable(&'static str),
}

/// The reason why rules were rejected. The text never contains a rule, which could be a mistyped password.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub(crate) enum RuleError {
    #[error("Syntax error")]
    Syntax,
    #[error("unknown category: ACL CAT lists the categories")]
    UnknownCategory,
    #[error("unknown command or subcommand: ACL CAT with a category lists the commands")]
    UnknownCommand,
    #[error("AUTH, HELLO, QUIT, RESET, TW.ID and TW.WITH are always allowed")]
    AlwaysAllowed,
    #[error("selectors are not supported: use %R~ and %W~ patterns, or a second user")]
    Selector,
    #[error("a password has 1 to {PASSWORD_BYTES_MAX} bytes")]
    PasswordLength,
    #[error("a password hash is a SHA-256 of 64 hexadecimal digits; `!` also takes the 16 digits from ACL GETUSER")]
    BadHash,
    #[error("the user has no such password; remove those of resp.passwords with `resetpass`")]
    NoSuchPassword,
    #[error("a pattern has 1 to {PATTERN_BYTES_MAX} bytes, and no spaces or control characters")]
    BadPattern,
    #[error("a user can have at most {PASSWORDS_MAX} passwords")]
    TooManyPasswords,
    #[error("a user can have at most {PATTERNS_MAX} patterns of each kind, of {ALL_PATTERNS_BYTES_MAX} bytes in all")]
    TooManyPatterns,
    #[error("one change can have at most {RULES_MAX} rules")]
    TooManyRules,
}

impl Rule {
    /// Parses one rule.
    pub(crate) fn parse(rule: &[u8]) -> Result<Self, RuleError> {
        match rule {
            [b'>', password @ ..] => secret(password).map(Self::AddPassword),
            [b'<', password @ ..] => secret(password).map(Self::RemovePassword),
            [b'#', digits @ ..] => unhex(digits).map(|hash| Self::AddPassword(Secret(hash))),
            [b'!', digits @ ..] if digits.len() == 16 => unhex(digits).map(Self::RemoveFingerprint),
            [b'!', digits @ ..] => unhex(digits).map(|hash| Self::RemovePassword(Secret(hash))),
            [b'~', text @ ..] => Ok(Self::Keys { pattern: pattern(text)?, read: true, write: true }),
            [b'%', rest @ ..] => {
                let tilde = rest.iter().position(|byte| *byte == b'~').ok_or(RuleError::Syntax)?;
                let (read, write) = match keyword(&rest[..tilde]).as_str() {
                    "r" => (true, false),
                    "w" => (false, true),
                    "rw" | "wr" => (true, true),
                    _ => return Err(RuleError::Syntax),
                };
                Ok(Self::Keys { pattern: pattern(&rest[tilde + 1..])?, read, write })
            }
            [b'&', text @ ..] => pattern(text).map(Self::Channels),
            [sign @ (b'+' | b'-'), b'@', name @ ..] => {
                let name = keyword(name);
                let category = Category::ALL.into_iter().find(|category| category.name() == name);
                if category.is_none() && name != "all" {
                    let selection = Selection::group(&name).ok_or(RuleError::UnknownCategory)?;
                    return Ok(Self::Commands { selection, is_granted: *sign == b'+' });
                }
                Ok(Self::Category { category, is_granted: *sign == b'+' })
            }
            [b'-', name @ ..] if ALWAYS_ALLOWED.contains(&keyword(name).as_str()) => Err(RuleError::AlwaysAllowed),
            [sign @ (b'+' | b'-'), name @ ..] => {
                let selection = Selection::command(&keyword(name)).ok_or(RuleError::UnknownCommand)?;
                Ok(Self::Commands { selection, is_granted: *sign == b'+' })
            }
            [b'(', ..] => Err(RuleError::Selector),
            word => match keyword(word).as_str() {
                "on" => Ok(Self::Enable(true)),
                "off" => Ok(Self::Enable(false)),
                "nopass" => Ok(Self::NoPassword),
                "resetpass" => Ok(Self::ResetPasswords),
                "allkeys" => Self::parse(b"~*"),
                "resetkeys" => Ok(Self::ResetKeys),
                "allchannels" => Self::parse(b"&*"),
                "resetchannels" => Ok(Self::ResetChannels),
                "allcommands" => Self::parse(b"+@all"),
                "nocommands" => Self::parse(b"-@all"),
                "reset" => Ok(Self::Reset),
                "sanitize-payload" => Ok(Self::NotApplicable("sanitize-payload")),
                "skip-sanitize-payload" => Ok(Self::NotApplicable("skip-sanitize-payload")),
                "clearselectors" => Ok(Self::NotApplicable("clearselectors")),
                _ => Err(RuleError::Syntax),
            },
        }
    }

    fn apply(&self, user: &mut User) -> Result<(), RuleError> {
        match self {
            Self::Enable(is_enabled) => user.is_enabled = *is_enabled,
            Self::AddPassword(secret) => {
                user.passwords.insert(user.salt.hash(secret));
                user.needs_no_password = false;
            }
            Self::RemovePassword(secret) => {
                if !user.passwords.remove(&user.salt.hash(secret)) {
                    return Err(RuleError::NoSuchPassword);
                }
            }
            Self::RemoveFingerprint(fingerprint) => {
                let found = user.passwords.iter().copied().find(|hash| hash.fingerprint() == *fingerprint);
                user.passwords.remove(&found.ok_or(RuleError::NoSuchPassword)?);
            }
            Self::NoPassword | Self::ResetPasswords => {
                user.passwords.clear();
                user.needs_no_password = *self == Self::NoPassword;
                user.accepts_configured = user.needs_no_password;
            }
            Self::Keys { pattern, read, write } => {
                if *read {
                    user.readable.add(pattern);
                }
                if *write {
                    user.writable.add(pattern);
                }
            }
            Self::ResetKeys => (user.readable, user.writable) = (Patterns::default(), Patterns::default()),
            Self::Channels(pattern) => user.channels.add(pattern),
            Self::ResetChannels => user.channels = Patterns::default(),
            Self::Category { category, is_granted } => {
                let bits = category.map_or(ALL_CATEGORIES, |category| category as u8);
                user.categories = if *is_granted { user.categories | bits } else { user.categories & !bits };
                match category {
                    Some(category) => user.commands.yield_to(*category, *is_granted),
                    None => user.commands = CommandRules::default(),
                }
            }
            &Self::Commands { selection, is_granted } => {
                if selection.includes_admin() {
                    let bit = Category::Admin as u8;
                    user.categories = if is_granted { user.categories | bit } else { user.categories & !bit };
                }
                user.commands.set(selection, is_granted);
            }
            Self::Reset => *user = User { exists: true, salt: user.salt, logouts: user.logouts, ..User::default() },
            Self::NotApplicable(_) => {}
        }
        Ok(())
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Enable(is_enabled) => out.write_str(if *is_enabled { "on" } else { "off" }),
            Self::AddPassword(_) => out.write_str(">(password)"),
            Self::RemovePassword(_) | Self::RemoveFingerprint(_) => out.write_str("<(password)"),
            Self::NoPassword => out.write_str("nopass"),
            Self::ResetPasswords => out.write_str("resetpass"),
            Self::Keys { pattern, read, write } => {
                let prefix = match (read, write) {
                    (true, true) => "",
                    (true, false) => "%R",
                    (false, _) => "%W",
                };
                write!(out, "{prefix}~{}", pattern_text(pattern))
            }
            Self::ResetKeys => out.write_str("resetkeys"),
            Self::Channels(pattern) => write!(out, "&{}", pattern_text(pattern)),
            Self::ResetChannels => out.write_str("resetchannels"),
            Self::Category { category, is_granted } => {
                write!(out, "{}@{}", if *is_granted { '+' } else { '-' }, category.map_or("all", Category::name))
            }
            Self::Commands { selection, is_granted } => {
                let sign = if *is_granted { '+' } else { '-' };
                match selection {
                    Selection::Group(group) => write!(out, "{sign}@{group}"),
                    Selection::Name(name) => write!(out, "{sign}{name}"),
                }
            }
            Self::Reset => out.write_str("reset"),
            Self::NotApplicable(word) => out.write_str(word),
        }
    }
}

/// Returns `before` with `rules` applied in order. A user that does not exist starts disabled and without rights.
/// `salt` is used if the user has no password yet. This is slow if a rule contains a password, which must be hashed.
pub(crate) fn apply(before: &User, rules: &[Rule], salt: Salt) -> Result<User, RuleError> {
    if rules.len() > RULES_MAX {
        return Err(RuleError::TooManyRules);
    }
    let is_slow = |rule: &&Rule| matches!(rule, Rule::AddPassword(_) | Rule::RemovePassword(_));
    if rules.iter().filter(is_slow).count() > 2 * PASSWORDS_MAX {
        return Err(RuleError::TooManyPasswords);
    }
    let salt = if before.passwords.is_empty() { salt } else { before.salt };
    let mut user = User { exists: true, salt, ..before.clone() };
    rules.iter().try_for_each(|rule| rule.apply(&mut user))?;
    if user.passwords.len() > PASSWORDS_MAX {
        return Err(RuleError::TooManyPasswords);
    }
    let kinds = [&user.readable, &user.writable, &user.channels];
    let pattern_bytes: usize = kinds.into_iter().flat_map(Patterns::iter).map(Bytes::len).sum();
    if pattern_bytes > ALL_PATTERNS_BYTES_MAX || kinds.into_iter().any(|kind| kind.iter().count() > PATTERNS_MAX) {
        return Err(RuleError::TooManyPatterns);
    }
    if ends_logins(before, rules, &user) {
        user.logouts = user.logouts.saturating_add(1);
    }
    Ok(user)
}

/// Returns true if `rules`, which turn `before` into `after`, end the user's logins. `off` always does, even if `on`
/// follows. `reset` does unless later rules restore every way to log in, so that tools can repeat a user's definition.
fn ends_logins(before: &User, rules: &[Rule], after: &User) -> bool {
    let loses_a_login = (before.is_enabled && !after.is_enabled)
        || (before.needs_no_password && !after.needs_no_password)
        || (before.accepts_configured && !after.accepts_configured)
        || !before.passwords.is_subset(&after.passwords);
    rules.contains(&Rule::Enable(false)) || (rules.contains(&Rule::Reset) && loses_a_login)
}

/// Joins rules with spaces.
pub(crate) fn describe<'a>(rules: impl IntoIterator<Item = &'a Rule>) -> String {
    rules.into_iter().map(Rule::to_string).collect::<Vec<_>>().join(" ")
}

impl User {
    /// Returns the rules that grant this user's key patterns.
    pub(crate) fn key_rules(&self) -> Vec<Rule> {
        let rule = |pattern: &Bytes, read, write| Rule::Keys { pattern: pattern.clone(), read, write };
        let readable = self.readable.iter().map(|pattern| rule(pattern, true, self.writable.contains(pattern)));
        let write_only = self.writable.iter().filter(|pattern| !self.readable.contains(pattern));
        readable.chain(write_only.map(|pattern| rule(pattern, false, true))).collect()
    }

    /// Returns the rules that grant this user's channel patterns.
    pub(crate) fn channel_rules(&self) -> Vec<Rule> {
        self.channels.iter().cloned().map(Rule::Channels).collect()
    }

    /// Returns the rules that grant this user's categories, followed by its rules for single commands.
    pub(crate) fn category_rules(&self) -> Vec<Rule> {
        let has_all = self.categories == ALL_CATEGORIES;
        let granted = Category::ALL.into_iter().filter(|category| !has_all && self.has(*category));
        let granted = granted.map(|category| Rule::Category { category: Some(category), is_granted: true });
        let commands = [true, false].into_iter().flat_map(|is_granted| {
            let selections = self.commands.selections(is_granted, self.has(Category::Admin));
            selections.into_iter().map(move |selection| Rule::Commands { selection, is_granted })
        });
        std::iter::once(Rule::Category { category: None, is_granted: has_all }).chain(granted).chain(commands).collect()
    }
}

fn secret(password: &[u8]) -> Result<Secret, RuleError> {
    (1..=PASSWORD_BYTES_MAX).contains(&password.len()).then(|| Secret::of(password)).ok_or(RuleError::PasswordLength)
}

fn unhex<const N: usize>(digits: &[u8]) -> Result<[u8; N], RuleError> {
    let mut bytes = [0; N];
    hex::decode_to_slice(digits, &mut bytes).map_err(|_| RuleError::BadHash)?;
    Ok(bytes)
}

fn pattern(text: &[u8]) -> Result<Bytes, RuleError> {
    let is_valid = (1..=PATTERN_BYTES_MAX).contains(&text.len())
        && !text.iter().any(|byte| *byte == b' ' || byte.is_ascii_control());
    is_valid.then(|| Bytes::copy_from_slice(text)).ok_or(RuleError::BadPattern)
}

fn pattern_text(pattern: &[u8]) -> String {
    std::str::from_utf8(pattern).map_or_else(|_| printable(pattern, PATTERN_BYTES_MAX), str::to_owned)
}
