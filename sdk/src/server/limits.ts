// Token checks. These equal the Rust client's limits.
export const TOKEN_BYTES_MAX = 2_048;
export const PROOF_BYTES_MAX = 8_192;
export const JTI_BYTES_MAX = 256;
export const EXPIRY_LEEWAY_S = 60;
/** How long sessions are accepted without contact to a node. */
export const FAIL_STATIC_MS = 24 * 3_600_000;
/** How long after the last contact the key set counts as current. */
export const KEYS_CURRENT_MS = 30_000;
export const NONCE_TTL_MS = 300_000;
/** The shortest life of a nonce while the replay cache is full. */
export const NONCE_TTL_MS_MIN = 10_000;
/** How far the clock of another process may be ahead. */
export const NONCE_SKEW_MS_MAX = 5_000;
/** How far the clock of nonces may be from the node's before it is set. Smaller differences are network delay. */
export const NONCE_CLOCK_TOLERANCE_MS = 1_000;
/** The largest step of that clock after which no expired proof can be used again. */
export const NONCE_CLOCK_STEP_MS_MAX = 60_000;
export const NONCE_KEY_BYTES_MIN = 32;
export const PROOFS_MAX = 1_000_000;
/** Active devices whose token and key are not read again for each request. Up to twice as many are kept. */
export const CACHED_DEVICES = 16_384;
export const CACHED_HEADER_BYTES_MAX = 512;
export const RETRY_AFTER_S = 1;
/** The longest URL that a refusal quotes. */
export const QUOTED_URL_CHARS_MAX = 200;
export const QUOTED_METHOD_CHARS_MAX = 16;
/** Anyone can cause the refusal of a WebSocket, so at most one is reported in this time. */
export const SOCKET_REPORT_INTERVAL_MS = 60_000;
/** How much is kept of what a client sends before the app listens, and of what the app sends before the check. */
export const SOCKET_EARLY_MESSAGES_MAX = 64;
export const SOCKET_EARLY_BYTES_MAX = 64 * 1024;
/** The deadline of the app's `isFirstUse`. */
export const FIRST_USE_TIMEOUT_MS = 2_000;

// Responses.
/** How long after its headers a response may outlast its session. */
export const RESPONSE_GRACE_MS = 1_000;
/** How long after its arrival an upload, or a GET request without a response, may outlast its session. */
export const LONG_POLL_GRACE_MS = 5_000;

// The backend API.
/** Requests of one kind that a process has in flight. Further calls wait for their turn. */
export const CONCURRENT_CALLS_MAX = 32;
export const CONNECT_TIMEOUT_MS = 3_000;
/** Silence after which a stream moves to the next node. A stream has a checkpoint about once a second. */
export const STREAM_IDLE_MS = 5_000;
/** Age of a node's revocations at which another node is tried. */
export const SYNC_AGE_MS_MAX = 5_000;
/** Longest stay at a node that lacks some shard's revocations. The stay doubles, because every node may lack them. */
export const STALE_STAY_MS_MAX = 64 * SYNC_AGE_MS_MAX;
/** A stream that has lasted this long resets the delay before the next. */
export const STABLE_STREAM_MS = 1_000;
export const RECONNECT_MS_MIN = 100;
export const RECONNECT_MS_MAX = 2_000;
/** Longest line of a stream, reply to a call, or webhook body. */
export const MESSAGE_BYTES_MAX = 1024 * 1024;
/** How long after the start checks wait for the first revocations, before they answer UNDETERMINED. */
export const STARTUP_WAIT_MS = 2_000;
/** A process that has not run for this long counts as paused. */
export const PAUSE_MS_MIN = 2_000;
/** How long after a pause checks wait for the missed revocations, before the cluster counts as down. */
export const CATCH_UP_MS_MAX = 10_000;
/** The rest of that wait once every node has failed. The network may return later than the process. */
export const CATCH_UP_RETRY_MS = 2_000;
export const WEBHOOK_SECRET_BYTES_MIN = 24;

// WebSockets.
export const SOCKET_PROOF_TIMEOUT_MS = 10_000;
export const SOCKET_PROOF_BYTES_MAX = 16 * 1024;

/** How long the hooks for Auth.js wait for the OpenID Connect provider. */
export const PROVIDER_TIMEOUT_MS = 5_000;
