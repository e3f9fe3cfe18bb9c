//! `POST /v1/batch`: several operations in one request. A batch is not a transaction.
//!
//! Operations on one key run in order, and different keys run concurrently. After an operation has failed, the later
//! ones on its key are skipped. Otherwise a retry of the batch would reorder the writes: it would apply the failed
//! write, but drop the later ones as duplicates.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use axum::http::StatusCode;
use axum::response::Response;
use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::action::{Action, ValidAction};
use super::call::Call;
use super::output::Output;
use super::problem::Problem;
use crate::data::op::RequestError;

const OPERATIONS_MAX: usize = 1_000;
/// The most keys of one batch that have an operation in flight.
const KEYS_IN_FLIGHT_MAX: usize = 16;
/// Once a batch's results use this much memory (enough for about 16 MiB of stored data), its further reads and pops fail.
const RESULT_MEMORY_MAX: usize = 48 << 20;
/// The memory for the receipt or the error of one operation, including its JSON form.
const RECEIPT_BYTES: usize = 3 << 10;

/// Operations that run in order for each key.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Batch {
    #[schema(max_items = 1000)]
    operations: Vec<Action>,
}

/// The results of a batch, in the order of its operations.
#[derive(Serialize, ToSchema)]
pub(super) struct BatchResults {
    /// The number of operations that failed or were skipped.
    failed: usize,
    results: Vec<BatchResult>,
}

/// The result of one operation, or its error.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum BatchResult {
    Ok(Box<Output>),
    Error(Problem),
}

pub(super) async fn respond(call: &Call) -> Result<Response, Problem> {
    let Batch { operations } = call.json()?;
    if operations.len() > OPERATIONS_MAX {
        let count = operations.len();
        return Err(Problem::too_large(format!(
            "the batch has {count} operations; at most {OPERATIONS_MAX} are allowed"
        )));
    }
    call.check_consistency()?;
    call.charge.grow(operations.len() * RECEIPT_BYTES)?;
    let mut by_key: BTreeMap<Bytes, Vec<(usize, ValidAction)>> = BTreeMap::new();
    for (number, action) in operations.into_iter().enumerate() {
        let plan = action.plan().map_err(|problem| problem.in_operation(number))?;
        by_key.entry(plan.key.clone()).or_default().push((number, plan));
    }
    let result_memory = AtomicUsize::new(0);
    let (mut running, mut results) = (FuturesUnordered::new(), Vec::new());
    for plans in by_key.into_values() {
        if running.len() == KEYS_IN_FLIGHT_MAX {
            results.extend(running.next().await.unwrap_or_default());
        }
        running.push(run_in_order(call, plans, &result_memory));
    }
    while let Some(finished) = running.next().await {
        results.extend(finished);
    }
    results.sort_unstable_by_key(|(number, _)| *number);
    let results: Vec<BatchResult> = results.into_iter().map(|(_, result)| result).collect();
    let failed = results.iter().filter(|result| matches!(result, BatchResult::Error(_))).count();
    let mut response = call.respond_json(&BatchResults { failed, results });
    call.terms.write_header(response.headers_mut());
    Ok(response)
}

/// Runs the operations on one key, each given with its position in the batch.
async fn run_in_order(
    call: &Call,
    plans: Vec<(usize, ValidAction)>,
    result_memory: &AtomicUsize,
) -> Vec<(usize, BatchResult)> {
    let (mut results, mut failed) = (Vec::with_capacity(plans.len()), None);
    for (number, plan) in plans {
        let result = match failed {
            Some(failed) => {
                let detail = format!("skipped because operation {failed} on the same key failed");
                Err(Problem::new(StatusCode::FAILED_DEPENDENCY, "SKIPPED", detail))
            }
            None if plan.op.is_read() || plan.pops => read(call, plan, number, result_memory).await,
            None => plan.run(call, number).await,
        };
        let result = match result {
            Ok(output) => BatchResult::Ok(Box::new(output)),
            Err(problem) => {
                failed.get_or_insert(number);
                problem.count(&call.api.node);
                BatchResult::Error(problem.reworded(&call.api.node))
            }
        };
        results.push((number, result));
    }
    results
}

/// Runs an operation that returns stored data.
async fn read(call: &Call, plan: ValidAction, number: usize, result_memory: &AtomicUsize) -> Result<Output, Problem> {
    let too_large = || Problem::too_large("the results of this batch exceed 16 MiB: read this key in another request");
    let wait = Duration::from_micros(call.time_left_us()?);
    let _slot = tokio::time::timeout(wait, call.api.batch_reads.acquire())
        .await
        .map_err(|_| RequestError::overloaded("too many reads of batches are in flight"))?;
    if result_memory.load(Relaxed) >= RESULT_MEMORY_MAX {
        return Err(too_large());
    }
    let pops = plan.pops;
    let output = plan.run(call, number).await?;
    if result_memory.fetch_add(output.memory_bytes(), Relaxed) >= RESULT_MEMORY_MAX && !pops {
        return Err(too_large().with_receipt(output.receipt().clone()));
    }
    Ok(output)
}
