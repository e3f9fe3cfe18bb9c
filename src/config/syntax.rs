//! Parsers for the value formats that settings and command-line flags share.

use std::net::IpAddr;
use std::time::Duration;

/// Parses a duration such as `250us`, `500ms`, `2s`, `1m`, `12h` or `7d`. `0` needs no unit.
pub fn duration(text: &str) -> Result<Duration, String> {
    let wrong =
        || format!("'{text}' is not a time: use a whole number with a unit, as 250us, 500ms, 2s, 1m, 12h or 7d");
    if text == "0" {
        return Ok(Duration::ZERO);
    }
    let digits = text.find(|letter: char| !letter.is_ascii_digit()).ok_or_else(wrong)?;
    let number: u64 = text[..digits].parse().map_err(|_| wrong())?;
    let unit_us: u64 = match &text[digits..] {
        "us" => 1,
        "ms" => 1_000,
        "s" => 1_000_000,
        "m" => 60_000_000,
        "h" => 3_600_000_000,
        "d" => 86_400_000_000,
        _ => return Err(wrong()),
    };
    let total_us = number.checked_mul(unit_us).ok_or_else(|| format!("'{text}' is too long a time"))?;
    Ok(Duration::from_micros(total_us))
}

/// Validates `host:port`, `1.2.3.4:port` or `[::1]:port` and returns it unchanged.
pub fn host_port(text: &str) -> Result<String, String> {
    let wrong =
        || format!("'{text}' is not an address: use host:port, as n1.example.net:9001, 10.0.0.1:9001 or [::1]:9001");
    let (host, port) = text.rsplit_once(':').ok_or_else(wrong)?;
    let port: u16 = port.parse().map_err(|_| wrong())?;
    let bare = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    let fine = match bare {
        Some(address) => matches!(address.parse(), Ok(IpAddr::V6(_))),
        None => {
            !host.is_empty()
                && host.len() <= 253
                && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_'))
        }
    };
    if !fine || port == 0 {
        return Err(wrong());
    }
    Ok(text.to_owned())
}
