//! Arguments of the subcommands for sorted sets.

use std::ops::Bound;

use bytes::Bytes;
use clap::{Args, Subcommand};

use super::keys::MembersArgs;
use super::{RequestArgs, bytes};
use crate::data::sorted::{Range, parse_score};

const ZADD_HELP: &str = "\
Examples:
  tidewater zadd scores 12.5 ada -3 bob
  tidewater zadd scores -- -inf eve";

const ZRANGE_HELP: &str = "\
Examples:
  tidewater zrange scores --reverse --limit 10   the ten highest scores
  tidewater zrange scores --min 5 --max '(10'    scores from 5 to below 10";

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum SortedVerb {
    /// Add members to a sorted set, or replace their scores
    #[command(after_help = ZADD_HELP, display_order = 22)]
    Zadd {
        #[arg(value_name = "KEY", value_parser = bytes())]
        key: Bytes,
        /// Alternating scores and members
        #[arg(value_name = "SCORE MEMBER", value_parser = bytes(), required = true, allow_negative_numbers = true)]
        pairs: Vec<Bytes>,
        #[command(flatten)]
        request: RequestArgs,
    },
    /// Add to the score of a member
    #[command(display_order = 22)]
    Zincrby {
        #[arg(value_name = "KEY", value_parser = bytes())]
        key: Bytes,
        #[arg(value_name = "BY", value_parser = score, allow_negative_numbers = true)]
        by: f64,
        #[arg(value_name = "MEMBER", value_parser = bytes())]
        member: Bytes,
        #[command(flatten)]
        request: RequestArgs,
    },
    /// Remove members from a sorted set
    #[command(display_order = 22)]
    Zrem(MembersArgs),
    /// Show the score of a member (exit code 4 if it is missing)
    #[command(display_order = 22)]
    Zscore {
        #[arg(value_name = "KEY", value_parser = bytes())]
        key: Bytes,
        #[arg(value_name = "MEMBER", value_parser = bytes())]
        member: Bytes,
        #[command(flatten)]
        request: RequestArgs,
    },
    /// Show the rank of a member, counted from 0 (exit code 4 if it is missing)
    #[command(display_order = 22)]
    Zrank {
        #[arg(value_name = "KEY", value_parser = bytes())]
        key: Bytes,
        #[arg(value_name = "MEMBER", value_parser = bytes())]
        member: Bytes,
        /// Count from the highest score
        #[arg(long)]
        reverse: bool,
        #[command(flatten)]
        request: RequestArgs,
    },
    /// Show members of a sorted set with their scores (exit code 4 if there are none)
    #[command(after_help = ZRANGE_HELP, display_order = 22)]
    Zrange {
        #[arg(value_name = "KEY", value_parser = bytes())]
        key: Bytes,
        #[command(flatten)]
        bounds: ScoreBounds,
        /// Start with the highest score
        #[arg(long)]
        reverse: bool,
        /// Skip this many members
        #[arg(long, value_name = "COUNT", default_value_t = 0)]
        offset: u64,
        /// Show at most this many members [default: all; a reply holds up to 100,000]
        #[arg(long, value_name = "COUNT")]
        limit: Option<u64>,
        #[command(flatten)]
        request: RequestArgs,
    },
    /// Count the members of a sorted set
    #[command(visible_alias = "zcard", display_order = 22)]
    Zcount {
        #[arg(value_name = "KEY", value_parser = bytes())]
        key: Bytes,
        #[command(flatten)]
        bounds: ScoreBounds,
        #[command(flatten)]
        request: RequestArgs,
    },
}

#[derive(Args, Debug)]
pub(in crate::cli) struct ScoreBounds {
    /// The lowest score; a leading ( excludes it
    #[arg(long, value_name = "SCORE", value_parser = bound, allow_hyphen_values = true)]
    min: Option<Bound<f64>>,
    /// The highest score; a leading ( excludes it
    #[arg(long, value_name = "SCORE", value_parser = bound, allow_hyphen_values = true)]
    max: Option<Bound<f64>>,
}

impl ScoreBounds {
    pub(in crate::cli) fn range(&self) -> Range {
        match (self.min, self.max) {
            (None, None) => Range::ALL,
            (min, max) => Range::Score(min.unwrap_or(Bound::Unbounded), max.unwrap_or(Bound::Unbounded)),
        }
    }
}

pub(in crate::cli) fn score(text: &str) -> Result<f64, String> {
    parse_score(text.as_bytes())
        .ok_or_else(|| format!("'{}' is not a score: use a number, inf or -inf", text.escape_debug()))
}

fn bound(text: &str) -> Result<Bound<f64>, String> {
    match text.strip_prefix('(') {
        Some(rest) => score(rest).map(Bound::Excluded),
        None => score(text).map(Bound::Included),
    }
}
