// Decides when a checked socket's messages reach the app, which may await other work before it listens.
import { EventEmitter } from 'node:events';
import { SOCKET_EARLY_BYTES_MAX, SOCKET_EARLY_MESSAGES_MAX } from './limits.js';

/** Keeps the first messages until the socket has a listener. Returns a function that drops all messages for good. */
export function gateMessages(socket: object): () => void {
  if (!(socket instanceof EventEmitter)) return () => {};
  const emit = socket.emit.bind(socket);
  const early: unknown[][] = [];
  let earlyBytes = 0;
  let state: 'waiting' | 'open' | 'shut' = 'waiting';
  const open = () => {
    if (state === 'waiting' && socket.listenerCount('message') > 0) state = 'open';
    while (state === 'open' && early.length > 0) emit('message', ...early.shift()!);
  };
  socket.on('newListener', (event) => event === 'message' && queueMicrotask(open));
  socket.emit = (event: string | symbol, ...args: unknown[]) => {
    if (event !== 'message') return emit(event, ...args);
    open();
    if (state !== 'waiting') return state === 'open' && emit(event, ...args);
    // An app that only sends never listens.
    earlyBytes += (args[0] as { byteLength?: number }).byteLength ?? Infinity;
    if (early.length < SOCKET_EARLY_MESSAGES_MAX && earlyBytes <= SOCKET_EARLY_BYTES_MAX) early.push(args);
    return false;
  };
  return () => (state = 'shut');
}
