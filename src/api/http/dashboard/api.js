// Calls the node that served this page. Requests for other nodes pass through it with `?via=`.

/**
 * @typedef {{name: string, up: boolean, connected: boolean}} Peer
 * @typedef {{name: string, fault: string | Record<string, {us?: number}>}} PeerFault
 * @typedef {object} Status
 * @property {number} uptime_ms
 * @property {number} partitions_owned
 * @property {number} hints
 * @property {Record<string, number>} hints_for
 * @property {Record<string, number>} peer_lag
 * @property {number} behind
 * @property {number} unheard
 * @property {{running: boolean, partitions: number, partitions_done: number, findings: number}} scrub
 * @property {{under_way: number, permille: number, waiting: number}} sync
 * @property {{answers: Record<string, number>, took: number[]}} requests
 * @property {string | null} fenced
 * @property {{network: PeerFault[], bandwidth?: {name: string}[], slow_disk?: object | null} | null} faults
 * @property {Peer[]} peers
 * @property {Record<string, number>} counters
 */
/**
 * @typedef {{name: string, zone: string, status: Status | null, error: string | null}} Member
 * @typedef {object} Cluster
 * @property {string} node
 * @property {string} cluster
 * @property {number} layout
 * @property {number} replicas
 * @property {number} partitions
 * @property {boolean} data_api
 * @property {Member[]} members
 * @property {number[][]} [ring]
 */
/**
 * @typedef {object} Receipt
 * @property {string | null} coordinator
 * @property {number} needed
 * @property {{node: string, stand_in_for: string | null}[]} acks
 * @property {string[]} missing
 * @property {string[]} disagreed
 * @property {boolean} degraded
 * @property {number} took_us
 * @property {number} [position]
 * @property {number} [age_ms]
 * @property {string} [session]
 */
/** @typedef {{status: number, code?: string, detail: string, outcome?: string, receipt?: Receipt}} Problem */

const WAIT_MS = 6000;

/** The password is kept only in memory, until the page is closed. */
let authorization = "";

export class ApiError extends Error {
  /** @param {Problem} problem */
  constructor(problem) {
    super(problem.detail);
    this.problem = problem;
  }
}

/** @param {unknown} error @returns {Problem} */
export const problemOf = (error) => (error instanceof ApiError ? error.problem : { status: 0, detail: String(error) });

/** @param {string} user @param {string} password */
export function setCredentials(user, password) {
  authorization = `Basic ${btoa(String.fromCharCode(...new TextEncoder().encode(`${user}:${password}`)))}`;
}

/**
 * Sends a GET, or a POST if there is a body, and returns the JSON response.
 * @template T
 * @param {string} path @param {Record<string, string>} query @param {object} [body] @param {Record<string, string>} [headers]
 * @returns {Promise<T>}
 */
export async function call(path, query, body, headers = {}) {
  let response, json;
  try {
    response = await fetch(`${path}?${new URLSearchParams(query)}`, {
      method: body ? "POST" : "GET",
      body: body && JSON.stringify(body),
      headers: authorization ? { ...headers, authorization } : headers,
      // This also keeps the browser from opening its own password dialog on every refresh.
      credentials: "omit",
      signal: AbortSignal.timeout(WAIT_MS),
    });
    json = await response.json();
  } catch {
    throw new ApiError({ status: 0, detail: "the node that serves this page did not answer", outcome: body && "unknown" });
  }
  if (!response.ok) throw new ApiError({ ...json, status: response.status, detail: json.detail ?? json.reason });
  return json;
}
