// Everything here cleans up when its test ends.
export * from './browser.js';
export * from './client.js';
export * from './devices.js';
export * from './processes.js';
export * from './servers.js';
