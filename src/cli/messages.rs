//! Makes the command line's messages safe to show: they quote arguments, file names and the replies of servers.
//!
//! The macros here replace the standard ones throughout `cli`, so that no message can skip the escaping.

use clap::builder::StyledStr;
use clap::error::ContextValue;

use crate::admin::format::message;
use crate::net::secret::has_secret;

macro_rules! eprint {
    ($($argument:tt)*) => { std::eprint!("{}", $crate::admin::format::message(&format!($($argument)*))) };
}

macro_rules! eprintln {
    ($($argument:tt)*) => { eprint!("{}\n", format_args!($($argument)*)) };
}

/// Prints an error of the argument parser and exits. The parser itself would quote a rejected argument verbatim.
pub(super) fn exit_with(error: clap::Error) -> ! {
    let original = error.render().ansi().to_string();
    let mut text = original.clone();
    for (_, value) in error.context() {
        if let ContextValue::String(value) = value {
            text = text.replace(value, &if has_secret(value) { "(hidden)".to_owned() } else { message(value) });
        }
    }
    if text == original {
        error.exit();
    }
    eprint!("{}", StyledStr::from(text));
    std::process::exit(error.exit_code())
}
