export const SECOND_MS = 1_000;
export const MINUTE_MS = 60 * SECOND_MS;
export const HOUR_MS = 60 * MINUTE_MS;
export const DAY_MS = 24 * HOUR_MS;

/** Leaves room for the browser's name in the 128 bytes of a device name. */
export const CLIENT_NAME_BYTES_MAX = 64;
/** Of a record that an anonymous request creates. */
export const PENDING_BYTES_MAX = 16_384;
export const CLAIMS_BYTES_MAX = 16_384;
/** Holds an ID token with the largest claims. */
export const FORM_BYTES_MAX = 2 * CLAIMS_BYTES_MAX;
/** Of each kind. A further one removes the oldest. */
export const TOKENS_PER_LOGIN_MAX = 200;
export const KEYS_MAX = 16;

/** Device codes that one address may get wrong in each window. */
export const GUESSES_MAX = 20;
export const GUESS_WINDOW_MS = 15 * MINUTE_MS;

/** For a call to Kindred, the database or the claims hook. */
export const CALL_TIMEOUT_MS = 5 * SECOND_MS;
/** How long a refresh waits for Kindred, and then for the hook, before it uses what is stored. */
export const REFRESH_WAIT_MS = SECOND_MS;
/** How long a rotated refresh token still works, for a second tab or a retry after a lost reply. */
export const ROTATION_GRACE_MS = 30 * SECOND_MS;
export const STARTUP_WAIT_MS = 3 * SECOND_MS;
export const DRAIN_MS = 10 * SECOND_MS;

export const POLL_MS = SECOND_MS;
export const BATCH_MAX = 16;
/** When another instance may repeat a task that was taken and not finished. A repeat is harmless. */
export const LEASE_MS = 10 * SECOND_MS;
export const RETRY_MS_MAX = MINUTE_MS;
/** How often a login is compared with its account, in case that its event was lost. */
export const REVIEW_INTERVAL_MS = HOUR_MS;
/** How long an ended login is remembered, and its back-channel logout retried. */
export const RETENTION_MS = 7 * DAY_MS;
/** Lets the cluster end a session first, so that its tombstone says SESSION_EXPIRED. */
export const EXPIRY_GRACE_MS = 10 * SECOND_MS;
/** How long a new key is published before it signs, so that clients' caches have it. */
export const KEY_LEAD_MS = HOUR_MS;
