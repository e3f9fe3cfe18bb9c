//! The types that a setting can have, each with its parser, its formatter and a description of the allowed values.

use std::fmt;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use toml::de::DeValue;

use super::syntax;
use crate::data::choices::check_fallback;
use crate::data::consistency::Level;
use crate::net::fingerprint::Fingerprint;

/// Maximum length of `tls.refused`. With more stolen certificates than this, replace the authority.
const FINGERPRINTS_MAX: usize = 1_000;

/// Maximum length of `join`.
const SEEDS_MAX: usize = 64;

/// The largest share of the memory, in percent. With more, the buffers that come on top of it would not fit.
const SHARE_MAX: u64 = 60;

/// A setting's value before it is parsed.
#[derive(Clone, Copy)]
pub enum Raw<'a> {
    /// A typed value from the TOML file.
    Toml(&'a DeValue<'a>),
    /// Text from an environment variable or `--set`.
    Typed(&'a str),
}

/// The type of a setting: its parser, its formatter and a description of the allowed values.
pub struct Kind<T> {
    pub(super) read: Box<dyn Fn(Raw) -> Option<T>>,
    pub(super) show: Box<dyn Fn(&T) -> String>,
    /// Completes the phrase "use ..." in error messages.
    pub(super) allowed: String,
    pub(super) secret: bool,
}

impl<T> Kind<T> {
    /// Creates a kind whose values may appear in error messages.
    fn new(read: impl Fn(Raw) -> Option<T> + 'static, show: impl Fn(&T) -> String + 'static, allowed: &str) -> Self {
        Self { read: Box::new(read), show: Box::new(show), allowed: allowed.to_owned(), secret: false }
    }
}

impl Raw<'_> {
    pub(super) fn text(&self) -> Option<&str> {
        match self {
            Raw::Typed(text) => Some(text),
            Raw::Toml(value) => value.as_str(),
        }
    }

    /// Reads a list of strings: a TOML array, or comma-separated text from the environment or `--set`.
    pub(super) fn texts(&self) -> Option<Vec<String>> {
        match self {
            Raw::Typed(text) => Some(text.split(',').filter(|part| !part.is_empty()).map(str::to_owned).collect()),
            Raw::Toml(value) => {
                value.as_array()?.iter().map(|item| item.get_ref().as_str().map(str::to_owned)).collect()
            }
        }
    }

    fn whole(&self) -> Option<u64> {
        match self {
            Raw::Typed(text) => text.parse().ok(),
            Raw::Toml(value) => {
                let number = value.as_integer()?;
                u64::from_str_radix(number.as_str(), number.radix()).ok()
            }
        }
    }
}

/// An integer in the range `least..=most`.
pub fn whole<T: TryFrom<u64> + fmt::Display + 'static>(least: u64, most: u64) -> Kind<T> {
    let read = move |raw: Raw| T::try_from(raw.whole().filter(|number| (least..=most).contains(number))?).ok();
    Kind::new(read, T::to_string, &format!("a whole number from {least} to {most}"))
}

/// A size in bytes, written as `"8MiB"` or as an integer.
pub fn size(least: u64, most: u64) -> Kind<u64> {
    let read = move |raw: Raw| {
        let bytes = match raw.whole() {
            Some(bytes) => Some(bytes),
            None => parse_size(raw.text()?),
        };
        bytes.filter(|bytes| (least..=most).contains(bytes))
    };
    let allowed = format!(
        "a size from {} to {}, as \"512KiB\", \"8MiB\", \"1GiB\" or a number of bytes",
        show_size(&least),
        show_size(&most)
    );
    Kind::new(read, show_size, &allowed)
}

/// A size, or a share of the memory that `limit_bytes` finds, written as `"33%"`. A share is rounded down to whole MiB.
pub(super) fn size_or_share(least: u64, most: u64, limit_bytes: fn() -> Option<u64>) -> Kind<u64> {
    let Kind { read, show, allowed, .. } = size(least, most);
    let read = move |raw: Raw| match raw.text().and_then(|text| text.strip_suffix('%')) {
        Some(percent) => {
            let percent: u64 = percent.trim_end().parse().ok().filter(|percent| (1..=SHARE_MAX).contains(percent))?;
            Some((((limit_bytes()? >> 20) * percent / 100) << 20).clamp(least, most))
        }
        None => read(raw),
    };
    Kind::new(read, show, &format!("{allowed}, or a share of the machine's memory from \"1%\" to \"{SHARE_MAX}%\""))
}

/// A duration in whole milliseconds, written as `"250ms"`, `"2s"` or `"10m"`.
pub fn time_ms(least: u64, most: u64) -> Kind<u64> {
    let read = move |raw: Raw| {
        let time = syntax::duration(raw.text()?).ok()?;
        let time_ms = u64::try_from(time.as_millis()).ok()?;
        let is_whole = time.as_micros() % 1_000 == 0;
        (is_whole && (least..=most).contains(&time_ms)).then_some(time_ms)
    };
    let allowed = format!("a time from {} to {}, as \"250ms\", \"2s\" or \"10m\"", show_time(&least), show_time(&most));
    Kind::new(read, show_time, &allowed)
}

/// A value of `kind`, or `auto`, which is read as `None`.
pub(super) fn or_auto<T: 'static>(kind: Kind<T>) -> Kind<Option<T>> {
    let Kind { read, show, allowed, .. } = kind;
    let read = move |raw: Raw| if raw.text() == Some("auto") { Some(None) } else { read(raw).map(Some) };
    let show = move |value: &Option<T>| value.as_ref().map_or_else(|| "auto".to_owned(), &show);
    Kind::new(read, show, &format!("{allowed}, or \"auto\""))
}

/// `true` or `false`.
pub fn switch() -> Kind<bool> {
    let read = |raw: Raw| match raw {
        Raw::Typed(text) => text.parse().ok(),
        Raw::Toml(value) => value.as_bool(),
    };
    Kind::new(read, bool::to_string, "true or false")
}

/// A name that can appear in a certificate: 1 to 63 letters, digits, `-` and `_`, starting and ending with a letter or
/// digit.
pub fn name() -> Kind<String> {
    let fine = |text: &str| {
        let ends = [text.bytes().next(), text.bytes().next_back()];
        text.len() <= 63
            && ends.iter().all(|end| end.is_some_and(|byte| byte.is_ascii_alphanumeric()))
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_')
    };
    text_kind(fine, "a name of 1 to 63 letters, digits, - and _ that starts and ends with a letter or digit")
}

/// A `host:port` address that other machines connect to.
pub fn address() -> Kind<String> {
    let fine = |text: &str| syntax::host_port(text).is_ok();
    text_kind(fine, "host:port, as \"n1.example.net:9001\", \"10.0.0.1:9001\" or \"[::1]:9001\"")
}

/// An advertised address that defaults to the listen address. The empty text stands for that default.
pub(super) fn advertised() -> Kind<String> {
    let show = |text: &String| if text.is_empty() { "(the listen address)".to_owned() } else { text.clone() };
    Kind { show: Box::new(show), ..address() }
}

/// One `host:port` address or a list of them.
pub(super) fn addresses() -> Kind<Vec<String>> {
    let read = |raw: Raw| {
        let list = raw.texts().or_else(|| Some(vec![raw.text()?.to_owned()]))?;
        (list.len() <= SEEDS_MAX && list.iter().all(|text| syntax::host_port(text).is_ok())).then_some(list)
    };
    let allowed = format!("host:port, as \"n1.example.net:9001\", or a list of at most {SEEDS_MAX} such addresses");
    Kind::new(read, |list| show_list(list), &allowed)
}

/// A list of DNS names.
pub(super) fn host_names() -> Kind<Vec<String>> {
    let is_name = |text: &String| {
        (1..=253).contains(&text.len())
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
    };
    let read = move |raw: Raw| raw.texts().filter(|list| list.len() <= 64 && list.iter().all(is_name));
    Kind::new(read, |list| show_list(list), "a list of at most 64 host names without ports, as [\"kv.example.net\"]")
}

/// A local IP address and port to listen on.
pub fn listen() -> Kind<SocketAddr> {
    let allowed = "an address of this machine and a port, as \"0.0.0.0:9001\", \"127.0.0.1:9001\" or \"[::]:9001\"";
    let read = |raw: Raw| raw.text()?.parse().ok().filter(|address: &SocketAddr| address.port() != 0);
    Kind::new(read, SocketAddr::to_string, allowed)
}

/// A consistency level.
pub fn level() -> Kind<Level> {
    let allowed = "one, two, three, quorum, all, local-quorum, each-quorum, any (to write) or a number";
    Kind::new(|raw| level_of(&raw), Level::to_string, allowed)
}

/// A fallback level for a cluster with `replicas` owners, or `none`.
pub(super) fn fallback_level(replicas: u8) -> Kind<Option<Level>> {
    let read = move |raw: Raw| match raw.text() {
        Some("none") => Some(None),
        _ => level_of(&raw).filter(|level| check_fallback(*level, replicas).is_ok()).map(Some),
    };
    let show = |level: &Option<Level>| level.map_or("none".into(), |level| level.to_string());
    Kind::new(read, show, "none, any, one, quorum, local-quorum or a number up to the number of replicas")
}

/// A consistency level, or `none`.
pub fn level_or_none() -> Kind<Option<Level>> {
    let read = |raw: Raw| if raw.text() == Some("none") { Some(None) } else { level_of(&raw).map(Some) };
    let show = |level: &Option<Level>| level.map_or("none".into(), |level| level.to_string());
    Kind::new(read, show, "none, one, two, three, quorum, all or a number")
}

fn level_of(raw: &Raw) -> Option<Level> {
    match raw.whole() {
        Some(count) => u8::try_from(count).ok().filter(|count| *count > 0).map(Level::Count),
        None => raw.text()?.parse().ok(),
    }
}

/// A path. A relative path in the file starts at `base`; one from the environment or `--set` starts at the working
/// directory.
pub fn path(base: &Path) -> Kind<PathBuf> {
    let base = base.to_owned();
    let read = move |raw: Raw| {
        let text = raw.text().filter(|text| !text.is_empty() && !text.contains('\0'))?;
        Some(match raw {
            Raw::Toml(_) => base.join(text),
            Raw::Typed(_) => PathBuf::from(text),
        })
    };
    Kind::new(read, |path| path.display().to_string(), "a path")
}

/// A list of passwords.
pub fn passwords() -> Kind<Vec<String>> {
    let fine = |text: &String| (1..=512).contains(&text.len());
    let read = move |raw: Raw| raw.texts().filter(|list| list.len() <= 16 && list.iter().all(fine));
    Kind {
        read: Box::new(read),
        show: Box::new(|list: &Vec<String>| format!("({} given)", list.len())),
        allowed: "a list of at most 16 strings of 1 to 512 bytes, as [\"one\", \"two\"]".into(),
        secret: true,
    }
}

/// A list of certificate fingerprints.
pub fn fingerprints() -> Kind<Vec<Fingerprint>> {
    let read = |raw: Raw| {
        let texts = raw.texts().filter(|texts| texts.len() <= FINGERPRINTS_MAX)?;
        texts.iter().map(|text| Fingerprint::parse(text)).collect()
    };
    Kind {
        read: Box::new(read),
        show: Box::new(|list: &Vec<Fingerprint>| format!("({} given)", list.len())),
        allowed: format!(
            "a list of fingerprints of certificates (SHA-256, 64 hexadecimal digits each, as `tidewater tls show` prints them), at most \
             {FINGERPRINTS_MAX}"
        ),
        secret: false,
    }
}

/// A string for which `fine` returns true. `allowed` describes such strings in errors.
pub fn text_kind(fine: impl Fn(&str) -> bool + 'static, allowed: &str) -> Kind<String> {
    Kind::new(move |raw| raw.text().filter(|text| fine(text)).map(str::to_owned), String::clone, allowed)
}

const UNITS: [(&str, u64); 5] = [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10), ("B", 1)];

fn parse_size(text: &str) -> Option<u64> {
    let (unit, factor) = UNITS.iter().find(|(unit, _)| text.ends_with(unit))?;
    let number: u64 = text[..text.len() - unit.len()].trim_end().parse().ok()?;
    number.checked_mul(*factor)
}

fn show_list(list: &[String]) -> String {
    if list.is_empty() { "(0 given)".to_owned() } else { list.join(",") }
}

fn show_size(bytes: &u64) -> String {
    match UNITS.iter().find(|(_, factor)| *bytes >= *factor && bytes.is_multiple_of(*factor)) {
        Some((unit, factor)) => format!("{}{unit}", bytes / factor),
        None => format!("{bytes}B"),
    }
}

fn show_time(time_ms: &u64) -> String {
    let units = [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000)];
    match units.iter().find(|(_, factor)| *time_ms > 0 && time_ms.is_multiple_of(*factor)) {
        Some((unit, factor)) => format!("{}{unit}", time_ms / factor),
        None => format!("{time_ms}ms"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_follows_the_memory_limit() {
        let read =
            |text, limit| (size_or_share(32 << 20, 1 << 42, limit).read)(Raw::Typed(text)).map(|bytes| bytes >> 20);
        assert_eq!(
            ["33%", "50 %", "1GiB"].map(|text| read(text, || Some(12 << 30))),
            [Some(4_055), Some(6_144), Some(1_024)]
        );
        assert_eq!(["0%", "61%", "%", "1.5%", "-3%"].map(|text| read(text, || Some(12 << 30))), [None; 5]);
        assert_eq!(
            [read("1%", || Some(256 << 20)), read("33%", || None), read("1GiB", || None)],
            [Some(32), None, Some(1_024)]
        );
    }

    #[test]
    fn sizes_and_times_round_trip() {
        for text in ["1B", "1000B", "32KiB", "8MiB", "1GiB", "3TiB", "1025KiB"] {
            assert_eq!(show_size(&parse_size(text).expect(text)), text);
        }
        for text in ["", "MiB", "8MB", "8 M", "-1B", "99999999TiB", "1.5GiB"] {
            assert_eq!(parse_size(text), None, "{text}");
        }
        for (time_ms, text) in [(0, "0ms"), (250, "250ms"), (2_000, "2s"), (90_000, "90s"), (600_000, "10m")] {
            assert_eq!(show_time(&time_ms), text);
        }
    }
}
