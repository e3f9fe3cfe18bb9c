//! Changes the log filter while the node runs. Like the logger itself, the filter belongs to the whole process.

use std::sync::Mutex;

use super::lock;

/// The longest filter that can be set at run time.
const FILTER_BYTES_MAX: usize = 1 << 10;

/// Validates a filter and applies it to the logger, or returns the reason why the filter is invalid.
type Apply = Box<dyn Fn(&str) -> Result<(), String> + Send>;

static FILTER: Mutex<Option<(String, Apply)>> = Mutex::new(None);

/// Registers the logger, which has started with the filter `initial`.
pub(crate) fn install(initial: String, apply: Apply) {
    *lock(&FILTER) = Some((initial, apply));
}

/// Returns the filter in use, or `None` if the process has no logger of Tidewater's.
pub(crate) fn current() -> Option<String> {
    lock(&FILTER).as_ref().map(|(filter, _)| filter.clone())
}

/// Replaces the filter. `source` names the origin of the change in the log.
pub(crate) fn set(filter: &str, source: &str) -> Result<(), String> {
    if filter.is_empty() || filter.len() > FILTER_BYTES_MAX {
        return Err(format!("a filter has 1 to {FILTER_BYTES_MAX} bytes"));
    }
    let mut installed = lock(&FILTER);
    let (current, apply) = installed.as_mut().ok_or("the program that embeds this node has its own logger")?;
    if current != filter {
        apply(filter)?;
        tracing::warn!(from = current.as_str(), to = filter, source, "the log filter has changed");
        *current = filter.to_owned();
    }
    Ok(())
}
