//! Splits and decodes the parts of a URL.

use percent_encoding::percent_decode_str;

/// Returns the names and the undecoded values in a query string.
pub(super) fn parameters(query: &str) -> impl Iterator<Item = (&str, &str)> {
    query.split('&').filter(|pair| !pair.is_empty()).map(|pair| pair.split_once('=').unwrap_or((pair, "")))
}

/// Decodes `%xx` escapes. Fails with the position of a stray `%`, which would otherwise give one key two spellings.
pub(super) fn decode(text: &str) -> Result<Vec<u8>, usize> {
    let is_escape = |at: usize| text[at + 1..].bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    let stray = text.match_indices('%').map(|(at, _)| at).find(|at| !is_escape(*at));
    stray.map_or_else(|| Ok(percent_decode_str(text).collect()), Err)
}
