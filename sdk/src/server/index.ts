/**
 * Kindred for an app's backend in Node. It checks requests and WebSockets, receives events and takes access away. Start
 * at {@link createKindredServer}.
 *
 * @module @kindred/sdk/server
 */

// checks/ decides without I/O, by the rules of the Rust client, and backend/ talks to the nodes.
export { type ErrorReason, KindredError } from '../errors.js';
export { type AuthJsHooks, authJsHooks, type AuthJsOptions } from './auth-js.js';
export type { AccountChange, AccountSessions, EndedSessions, ListedSession } from './backend/accounts.js';
export type { CancelRecoveryRequest, ListedRecovery, SignOutAllRequest, SignOutRequest } from './backend/accounts.js';
export type { EndSessionsRequest, SetNameRequest } from './backend/accounts.js';
export type * from './backend/event-types.js';
export type { EventStream, EventStreamOptions } from './backend/events.js';
export type { Role, Session } from './checks/verdict.js';
export { createKindredServer, type KindredServer } from './kindred-server.js';
export type { FetchHandler, Middleware } from './middleware.js';
export type { ServerOptions } from './options.js';
export type { IsFirstUse } from './shared-replay.js';
export type { ServerSocket } from './sockets.js';
export type { SessionWatch } from './watches.js';
export { verifyWebhook, type WebhookBody, WebhookError, type WebhookHandler, type WebhookHeaders } from './webhooks.js';
